//! The values of columns such as `pg_attrdef.adbin`, and `pg_get_expr`, which prints them.
//!
//! PostgreSQL has a serialized tree there. Here the value only says where the expression is, such as
//! `{DEFAULT 16400 2}`. So no expression is printed until a query asks for it, and then in the layout that it asks for.

use nodedb_types::Value;
use nodedb_types::datatype::oid::object_of;

use super::Lookup;
use super::deparse::Layout;

/// The kind of place at which an expression is stored. Each says what the OID and the position mean.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Place {
    /// A table, and the position of a column.
    Default,
    /// A constraint.
    Check,
    /// An index.
    IndexKeys,
    IndexCondition,
    /// A partitioned table.
    PartitionKeys,
    /// A table, and the position of a policy.
    PolicyUsing,
    PolicyCheck,
    /// A domain.
    DomainDefault,
    /// A routine.
    ParameterDefaults,
    /// A publication, and the position of a member.
    RowFilter,
}

const WORDS: [(Place, &str); 10] = [
    (Place::Default, "DEFAULT"),
    (Place::Check, "CHECK"),
    (Place::IndexKeys, "INDEX_KEYS"),
    (Place::IndexCondition, "INDEX_CONDITION"),
    (Place::PartitionKeys, "PARTITION_KEYS"),
    (Place::PolicyUsing, "POLICY_USING"),
    (Place::PolicyCheck, "POLICY_CHECK"),
    (Place::DomainDefault, "DOMAIN_DEFAULT"),
    (Place::ParameterDefaults, "PARAMETER_DEFAULTS"),
    (Place::RowFilter, "ROW_FILTER"),
];

impl Place {
    /// Returns the value of a catalog column that refers to an expression, or NULL unless that `exists`.
    pub fn value(self, oid: i64, position: usize, exists: bool) -> Value {
        let word = WORDS
            .iter()
            .find(|(own, _)| *own == self)
            .filter(|_| exists);
        word.map(|(_, word)| format!("{{{word} {oid} {position}}}"))
            .into()
    }

    fn read(text: &str) -> Option<(Place, i64, usize)> {
        let mut parts = text.strip_prefix('{')?.strip_suffix('}')?.split(' ');
        let word = parts.next()?;
        let (place, _) = WORDS.into_iter().find(|(_, own)| *own == word)?;
        Some((
            place,
            parts.next()?.parse().ok()?,
            parts.next()?.parse().ok()?,
        ))
    }
}

impl Lookup {
    /// Implements `pg_get_expr`. A text that refers to no place, such as the bound of a partition, is SQL already.
    /// If it is a stored expression, it gets the schemas that the search path requires.
    pub(super) fn printed_tree(&self, tree: &str, is_pretty: bool) -> Option<String> {
        let Some((place, oid, position)) = Place::read(tree) else {
            return Some(self.snapshot.expression(tree));
        };
        let snapshot = &self.snapshot;
        let keys = |table: &nodedb_types::Collection, columns: &[usize]| {
            let all = columns.iter().filter_map(|at| table.columns.get(*at));
            let all = all.filter(|column| column.is_hidden);
            let all = all.map(|own| snapshot.printed_key(table, &own.name, is_pretty).expression);
            Some(all.collect::<Vec<_>>().join(", "))
        };
        match place {
            Place::Default => {
                let of_view = || Some(self.view(oid)?.as_table().into());
                let table = self.table(oid).cloned().or_else(of_view)?;
                snapshot.printed_default(&table, table.columns.get(position)?, is_pretty)
            }
            Place::Check => self.constraint(oid)?.condition(snapshot, is_pretty),
            Place::IndexKeys => {
                let listed = self.index(oid)?;
                let mut columns = listed.index.columns.clone();
                columns.retain(|at| listed.number(*at) == 0);
                keys(&listed.table, &columns)
            }
            Place::IndexCondition => {
                let listed = self.index(oid)?;
                let text = listed.index.condition.as_ref()?;
                Some(snapshot.printed_condition(&listed.table, text, is_pretty))
            }
            Place::PartitionKeys => {
                let table = self.table(oid)?;
                keys(table, table.partition_key())
            }
            Place::PolicyUsing | Place::PolicyCheck => {
                let table = self.table(oid)?;
                let policy = table.policies.all.get(position)?;
                let condition = match place {
                    Place::PolicyUsing => &policy.using,
                    _ => &policy.check,
                };
                Some(snapshot.printed_policy(table, condition.as_ref()?, is_pretty))
            }
            Place::RowFilter => super::publication::row_filter(snapshot, oid, position, is_pretty),
            Place::DomainDefault => {
                let own = snapshot
                    .catalog
                    .type_by_id(object_of(oid.try_into().ok()?)?)?;
                snapshot.printed_domain_default(own.as_domain()?, Layout::of(is_pretty))
            }
            Place::ParameterDefaults => {
                let parameters = snapshot.printed_routine(self.routine_of(oid)?).parameters;
                let defaults = parameters.into_iter().filter_map(|own| own.default);
                Some(defaults.collect::<Vec<_>>().join(", "))
            }
        }
    }
}
