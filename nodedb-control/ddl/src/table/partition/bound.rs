//! Evaluates the bound of a new partition, and checks it against those that its table has.

use nodedb_expr::partition::{CollatedParts, key_types};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::arrow_map::value_at;
use nodedb_types::partition::{Bound, Limit, Strategy};
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState, Value, key};
use sqlparser::ast::Expr;

use super::invalid;
use crate::change::DdlContext;

/// Values that one query computes.
const VALUES_AT_A_TIME: usize = 500;

/// Evaluates the expressions in the bound of the new partition `name`, and returns the bound with their values. `parent`
/// must be locked.
pub(super) async fn evaluate(
    ddl: &DdlContext,
    parent: &Collection,
    name: &RelationName,
    written: &Bound<Expr>,
) -> Result<Bound<Vec<u8>>> {
    check_form(parent, written)?;
    let (types, mut casts) = (key_types(parent), Vec::new());
    let positions = written.try_map(|at, e| {
        // The bound would hold an OID, which a dump does not keep.
        if types[at].needs_names() {
            let what = format!("a partition bound of type {}", types[at].name());
            return Err(Failure::unsupported(what));
        }
        // A text that is too long is refused below, where a cast would cut it.
        let uncut = nodedb_expr::coercion::uncut(types[at]);
        casts.push((
            sql!("CAST({} AS {})", Sql::expression(e), Sql::data_type(&uncut)),
            types[at],
            uncut,
        ));
        Ok(casts.len() - 1)
    })?;
    let mut values = Vec::new();
    for part in casts.chunks(VALUES_AT_A_TIME) {
        ddl.worker().runtime.yield_now().await;
        ddl.context.deadline.check()?;
        let query = sql!(
            "SELECT {}",
            Sql::list(part.iter().map(|(cast, ..)| cast.clone()))
        );
        let run_as = ddl.validating(&parent.name);
        let row = run_as.first_row(&ddl.reader(), &query).await?;
        let row = row.ok_or_else(|| Failure::internal("an expression without a value"))?;
        for (column, (_, wanted, uncut)) in row.columns().iter().zip(part) {
            values.push(value_at(column, 0, &uncut.unrounded())?.coerce(wanted)?);
        }
    }
    let bound = encoded(&positions, &values)?;
    let catalog = ddl.catalog();
    let parts = CollatedParts::of(parent, |name| catalog.order_of(name));
    let compared = parts.bound(&bound)?.into_owned();
    if compared.ranges().iter().any(|(from, to)| from >= to) {
        return Err(invalid(format!(
            "empty range bound specified for partition \"{name}\""
        )));
    }
    for other in catalog.partitions(parent) {
        let theirs = other.bound().map(|own| parts.bound(own)).transpose()?;
        check_beside((&compared, name), (theirs.as_deref(), &other.name))?;
    }
    Ok(bound)
}

/// `positions`: the bound with positions in `values`.
fn encoded(positions: &Bound<usize>, values: &[Value]) -> Result<Bound<Vec<u8>>> {
    let mut positions = positions.clone();
    if let Bound::List(all) = &mut positions {
        all.iter_mut()
            .for_each(|item| *item = item.filter(|at| !values[*at].is_null()));
    }
    let mut bound = positions.try_map(|_, at| match &values[*at] {
        Value::Null => Err(invalid("cannot specify NULL in range bound")),
        value => key::of(value),
    })?;
    if let Bound::List(all) = &mut bound {
        let mut seen = std::collections::HashSet::new();
        all.retain(|item| seen.insert(item.clone()));
    }
    Ok(bound)
}

fn check_form(parent: &Collection, written: &Bound<Expr>) -> Result<()> {
    let refused = |message: &str| Err(Failure::new(SqlState::InvalidTableDefinition, message));
    let strategy = parent
        .properties
        .partitioning
        .as_ref()
        .map(|own| own.strategy);
    match written {
        Bound::Default if strategy == Some(Strategy::Hash) => {
            refused("a hash-partitioned table may not have a default partition")
        }
        Bound::Default => Ok(()),
        other if other.strategy() != strategy => {
            let name = strategy.map_or("", Strategy::name).to_lowercase();
            refused(&format!(
                "invalid bound specification for a {name} partition"
            ))
        }
        Bound::Hash { modulus: 0, .. } => {
            refused("modulus for hash partition must be an integer value greater than zero")
        }
        Bound::Hash { modulus, remainder } if remainder >= modulus => {
            refused("remainder for hash partition must be less than modulus")
        }
        Bound::Range(from, to)
            if [from, to]
                .iter()
                .any(|own| own.len() != parent.partition_key().len()) =>
        {
            refused("FROM and TO must specify exactly one value per partitioning column")
        }
        Bound::Range(from, to) => {
            let mut pairs = from.windows(2).chain(to.windows(2));
            if pairs.any(|pair| !matches!(pair[0], Limit::Value(_)) && pair[0] != pair[1]) {
                Err(Failure::new(
                    SqlState::DatatypeMismatch,
                    "every bound following MINVALUE or MAXVALUE must be the same",
                ))
            } else {
                Ok(())
            }
        }
        Bound::List(_) | Bound::Hash { .. } => Ok(()),
    }
}

fn check_beside(
    (bound, name): (&Bound<Vec<u8>>, &RelationName),
    (other, other_name): (Option<&Bound<Vec<u8>>>, &RelationName),
) -> Result<()> {
    match (bound, other) {
        (Bound::Default, Some(Bound::Default)) => Err(invalid(format!(
            "partition \"{name}\" conflicts with existing default partition \"{other_name}\""
        ))),
        (
            Bound::Hash { modulus, .. },
            Some(Bound::Hash {
                modulus: theirs, ..
            }),
        ) if modulus.max(theirs) % modulus.min(theirs) != 0 => Err(invalid(
            "every hash partition modulus must be a factor of the next larger modulus",
        )),
        (_, Some(theirs)) if bound.overlaps(theirs) => Err(invalid(format!(
            "partition \"{name}\" would overlap partition \"{other_name}\""
        ))),
        _ => Ok(()),
    }
}
