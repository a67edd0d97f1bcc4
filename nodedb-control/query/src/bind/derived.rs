//! What a value that is computed from a row and stored may depend on (C1).
//!
//! Generated columns hold such values, and so do the hidden columns of indexes and partition keys. A value must not depend
//! on the session, or on names that `ALTER TYPE` can change. It may depend on the body of a function: [`Derived`] shows when
//! a schema change has given it another meaning.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::record::{COMPOSITE_KEY, FIELD_AT, FIELDS_ARE_NULL};
use nodedb_expr::function::text_search::ENCODED_CONFIGURATION;
use nodedb_expr::function::user_type::DOMAIN_CHECK;
use nodedb_expr::text_search::configuration::UserConfiguration;
use nodedb_expr::volatility::Volatility;
use nodedb_types::datatype::Registry;
use nodedb_types::{Collection, CollectionId, DataType, Failure, Result, SqlState, Value, text};

use super::{Binder, define, partition};
use crate::context::BindContext;

/// The position and bound expression of each generated column of a table. This includes the hidden columns that store
/// the expressions of indexes and partition keys.
pub struct Derived(Vec<(usize, Expr)>);

impl Derived {
    pub fn of(table: &Arc<Collection>, context: &BindContext<'_>) -> Result<Derived> {
        let mut binder = Binder::new(context, &[]);
        let (_, relation) = define::scan_of(&mut binder, table)?;
        define::generated_of(&mut binder, table, &relation).map(Derived)
    }

    /// Leaves out the columns that call one of these routines, so that they count as changed afterwards.
    #[must_use]
    pub fn without_calls_of(mut self, routines: &[CollectionId]) -> Derived {
        self.0.retain(|(_, e)| !depends_on_bodies(e, routines));
        self
    }

    /// Returns the positions of the generated columns whose expression differs from the one in `before`.
    pub fn changed_since(&self, before: &Derived) -> Vec<usize> {
        let changed = self.0.iter().filter(|own| !before.0.contains(own));
        changed.map(|(at, _)| *at).collect()
    }

    /// Returns the positions of the generated columns that name a text search configuration, and of those that take their
    /// configuration from the row.
    pub fn using_configuration(&self, own: &UserConfiguration) -> [Vec<usize>; 2] {
        let forms = [
            Value::Bytea(own.encoded()),
            Registry::Configuration.value(own.oid()),
        ];
        let names_it = |e: &Expr| e.constant().is_some_and(|value| forms.contains(value));
        let looks_up = |e: &Expr| match e {
            Expr::Call { function, .. } => function.name == ENCODED_CONFIGURATION.name,
            Expr::Routine { arguments, .. } => arguments
                .iter()
                .any(|own| own.data_type() == Registry::Configuration.data_type()),
            _ => false,
        };
        let having = |test: &dyn Fn(&Expr) -> bool| {
            let found = self.0.iter().filter(|(_, e)| e.any(test));
            found.map(|(at, _)| *at).collect()
        };
        [having(&names_it), having(&looks_up)]
    }

    /// Returns the positions of the generated columns that apply `IS [NOT] NULL` to a value of the composite type
    /// `type_oid`, or that store a key with such a value. These look at every field, so adding or dropping a field can
    /// change their result.
    pub fn testing_all_fields(&self, type_oid: u32) -> Vec<usize> {
        let tests = |e: &Expr| {
            matches!(e, Expr::Call { function, arguments, .. }
                if function.name == FIELDS_ARE_NULL.name && arguments[0].data_type().user_oid() == Some(type_oid)
                    || function.name == COMPOSITE_KEY.name && contains_type(arguments[0].data_type(), type_oid))
        };
        let testing = self.0.iter().filter(|(_, e)| e.any(tests));
        testing.map(|(at, _)| *at).collect()
    }

    /// Returns the positions of the generated columns that read any of the given fields of a composite type. Comparing
    /// whole rows counts as reading their fields.
    pub fn reading_fields(&self, type_oid: u32, fields: &[usize]) -> Vec<usize> {
        let reads = |e: &Expr| match e {
            Expr::Call {
                function,
                arguments,
                ..
            } if function.name == FIELD_AT.name => {
                arguments[0].data_type().user_oid() == Some(type_oid)
                    && matches!(arguments[1].constant(), Some(Value::Int4(at)) if fields.contains(&(*at as usize)))
            }
            Expr::Compare(_, row, _) | Expr::Same(row, _) => {
                !fields.is_empty() && contains_type(row.data_type(), type_oid)
            }
            _ => false,
        };
        let reading = self.0.iter().filter(|(_, e)| e.any(reads));
        reading.map(|(at, _)| *at).collect()
    }
}

/// Identifies an expression that can reject a row: a CHECK constraint, a domain or a generated column. Stored rows
/// must keep passing it, or a dump of the table would not load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RowRule {
    /// A CHECK constraint. Holds its position in the table's list of CHECK constraints.
    Check(usize),
    /// The constraints of a column's domain type. Holds the column's position in the table.
    Domain(usize),
    /// The expression of a generated column. Holds the column's position in the table. Hidden columns count too.
    Generated(usize),
}

/// The bound expressions of a table's CHECK constraints, column domains and generated columns.
#[derive(Default, PartialEq)]
pub struct RowRules(Vec<(RowRule, Expr)>);

impl RowRules {
    pub fn of(table: &Arc<Collection>, context: &BindContext<'_>) -> Result<RowRules> {
        let mut binder = Binder::new(context, &[]);
        let (_, relation) = define::scan_of(&mut binder, table)?;
        let mut all = Vec::new();
        for (at, (name, e)) in define::checks_of(&mut binder, table, &relation)?
            .into_iter()
            .enumerate()
        {
            let rule = match table.checks.get(at) {
                Some(check) => check.is_valid.then_some(RowRule::Check(at)),
                None => table.column(&name).map(RowRule::Domain),
            };
            all.extend(rule.map(|rule| (rule, e)));
        }
        let generated = define::generated_of(&mut binder, table, &relation)?.into_iter();
        all.extend(generated.map(|(at, e)| (RowRule::Generated(at), e)));
        Ok(RowRules(all))
    }

    /// Leaves out the rules that call one of these routines, so that they count as changed afterwards.
    #[must_use]
    pub fn without_calls_of(mut self, routines: &[CollectionId]) -> RowRules {
        self.0.retain(|(_, e)| !depends_on_bodies(e, routines));
        self
    }

    /// Returns the table's rules that check a value against a domain and that a schema change has added or altered.
    /// `before` has the rules from before the schema change.
    pub fn with_other_domains(&self, before: &RowRules) -> Vec<RowRule> {
        let tests_domain = |e: &Expr| matches!(e, Expr::Call { function, .. } if function.name == DOMAIN_CHECK.name);
        let changed = self
            .0
            .iter()
            .filter(|own| own.1.any(tests_domain) && !before.0.contains(own));
        changed.map(|(rule, _)| *rule).collect()
    }

    /// Returns the table's CHECK constraints whose bound expression a schema change has altered. `before` has the rules
    /// from before the schema change.
    pub fn with_other_conditions(&self, before: &RowRules) -> Vec<RowRule> {
        let changed = self.0.iter().filter(|own| !before.0.contains(own));
        let rules = changed.map(|(rule, _)| *rule);
        rules
            .filter(|rule| matches!(rule, RowRule::Check(_)))
            .collect()
    }

    /// Returns the table's constraints whose result can depend on the enum labels or the attributes of the type `type_oid`.
    pub fn depending_on(&self, type_oid: u32) -> Vec<RowRule> {
        let is_row = |e: &Expr| matches!(e.data_type().element_or_self(), DataType::Record(_));
        let depends = |(rule, e): &&(RowRule, Expr)| {
            !matches!(rule, RowRule::Generated(_))
                && e.any(|part| contains_type(part.data_type(), type_oid))
                && e.any(|part| is_row(part) || !is_fixed(part))
        };
        self.0
            .iter()
            .filter(depends)
            .map(|(rule, _)| *rule)
            .collect()
    }
}

/// Whether an expression calls one of these routines, and only immutable ones. A constraint with other calls may read
/// tables, so the stored rows need not satisfy it any more.
fn depends_on_bodies(e: &Expr, routines: &[CollectionId]) -> bool {
    let called = e.routines();
    called.iter().any(|own| routines.contains(&own.id))
        && called.iter().all(|own| own.is_immutable())
}

/// Returns the rules of a table that call routines, each with the positions of the columns that it reads.
pub fn calling_rules(
    table: &Arc<Collection>,
    context: &BindContext<'_>,
) -> Result<Vec<(RowRule, BTreeSet<usize>)>> {
    // Each new binder gives the columns of its first table the same ids.
    let (scan, _) = define::scan_of(&mut Binder::new(context, &[]), table)?;
    let all = RowRules::of(table, context)?.0.into_iter();
    let calling = all.filter(|(_, e)| e.calls_routine());
    Ok(calling
        .map(|(rule, e)| (rule, define::read_by(&e, &scan)))
        .collect())
}

/// Fails with 42P17 if the condition of a partial index calls a routine that is not immutable.
pub fn check_predicate(
    table: &Arc<Collection>,
    condition: &str,
    context: &BindContext<'_>,
) -> Result<()> {
    let mut binder = Binder::new(context, &[]);
    let (_, relation) = define::scan_of(&mut binder, table)?;
    let called = define::over(&mut binder, table, &relation, condition)?.routines();
    if called.iter().all(|own| own.is_immutable()) {
        return Ok(());
    }
    let message = "functions in index predicate must be marked IMMUTABLE";
    Err(Failure::new(SqlState::InvalidObjectDefinition, message))
}

/// Whether the constraints, the generated columns or the partition keys of a table call a routine.
pub(super) fn has_calling_rules(table: &Arc<Collection>, context: &BindContext<'_>) -> bool {
    let bind = |binder: &mut Binder<'_>| -> Result<bool> {
        let (scan, relation) = define::scan_of(binder, table)?;
        define::checks_of(binder, table, &relation)?;
        define::generated_of(binder, table, &relation)?;
        partition::constraint(binder, table, &scan.columns)?;
        Ok(binder.statement.calls.routines)
    };
    Binder::new(context, &[]).of_row(true, bind).unwrap_or(true)
}

/// Whether values of a type have values of the type with this OID in them, or are such values.
fn contains_type(of: DataType, type_oid: u32) -> bool {
    match of.element_or_self() {
        of if of.user_oid() == Some(type_oid) => true,
        DataType::Record(row) => {
            let fields = row.fields().unwrap_or_default();
            fields
                .iter()
                .any(|field| contains_type(field.data_type, type_oid))
        }
        _ => false,
    }
}

/// Whether this expression node always returns the same result for equal operands, in every session and after any `ALTER
/// TYPE`.
pub(super) fn is_fixed(e: &Expr) -> bool {
    match e {
        Expr::Volatile { .. } | Expr::Access { .. } => false,
        Expr::Routine { callee, .. } => callee.routine.is_immutable(),
        Expr::Call {
            function,
            arguments,
            returns,
        } => {
            let name = function.name;
            // These write their arguments out.
            let writes = ["||", "concat", "concat_ws", "format"].contains(&name);
            let is_text_fixed = |e: &Expr| is_cast_fixed(e.data_type(), DataType::Text(None));
            let takes_names = arguments.iter().any(|e| e.data_type().needs_definition());
            let shows_names = takes_names && is_written(*returns) && name != FIELD_AT.name;
            let reads_names = returns.needs_definition()
                && (name.starts_with("enum_")
                    || name.contains("populate_record")
                    || name == "session_row");
            function.volatility == Volatility::Immutable
                && !shows_names
                && !reads_names
                && (!writes || !is_written(*returns) || arguments.iter().all(is_text_fixed))
        }
        Expr::Cast { operand, to, .. } => is_cast_fixed(operand.data_type(), *to),
        _ => true,
    }
}

/// Whether values of a type can hold the text of other values.
fn is_written(of: DataType) -> bool {
    let of = of.element_or_self();
    of.is_string() || of == DataType::Jsonb || of.is_json()
}

/// Whether a cast always gives the same. In PostgreSQL the text of a day or a moment depends on settings, and what such a
/// text means, too. The text of an enum or a row depends on the definition of its type.
fn is_cast_fixed(from: DataType, to: DataType) -> bool {
    let is_text = DataType::is_string;
    let depends = |t| {
        matches!(
            t,
            DataType::Date | DataType::Timestamp | DataType::TimestampTz | DataType::Interval
        )
    };
    let (from, to) = (from.element_or_self(), to.element_or_self());
    if let (DataType::Record(from), DataType::Record(to)) = (from, to) {
        let [from, to] = [from, to].map(|of| of.fields().unwrap_or_default());
        let mut pairs = from.iter().zip(to.iter());
        return pairs.all(|(from, to)| is_cast_fixed(from.data_type, to.data_type));
    }
    match (is_text(from), is_text(to)) {
        _ if from.needs_definition() != to.needs_definition() => false,
        (true, false) => !depends(to),
        (false, true) => !depends(from),
        _ => true,
    }
}

/// Whether an expression over a document table looks up `field` in the `document` column. Such a lookup stops finding the
/// field once the field becomes a column.
pub fn seeks_in_document(
    table: &Arc<Collection>,
    expression: &str,
    field: &str,
    context: &BindContext<'_>,
) -> Result<bool> {
    let mut binder = Binder::new(context, &[]);
    let (_, relation) = define::scan_of(&mut binder, table)?;
    let bound = define::over(&mut binder, table, &relation, expression)?;
    let seeks = |document: ColumnId| bound.any(|e| seeks(e, document, field));
    Ok(relation.document.is_some_and(seeks))
}

/// Whether a node has the document as an operand, beside a key, a path or a pattern with the field's name.
fn seeks(e: &Expr, document: ColumnId, field: &str) -> bool {
    let mut operands = e.children();
    let (Some(first), Some(second)) = (operands.next(), operands.next()) else {
        return false;
    };
    let names_it = |e: &Expr| {
        let mut written = String::new();
        if let Some(value) = e.constant().filter(|value| !value.is_null()) {
            text::format(value, &mut written);
        }
        let mut words =
            written.split(|c: char| !c.is_alphanumeric() && !field.contains(c) && c != '_');
        words.any(|word| word == field)
    };
    [(first, second), (second, first)]
        .iter()
        .any(|(own, other)| own.as_column() == Some(document) && other.any(names_it))
}
