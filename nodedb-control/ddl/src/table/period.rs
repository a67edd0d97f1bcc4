//! Valid time: `PERIOD FOR` and `WITHOUT OVERLAPS` (SQL:2011).
//!
//! A period is two `NOT NULL` columns and a check that the first is before the second. A key with `WITHOUT OVERLAPS` is an
//! exclusion constraint over the range of the period. As a primary key, it has the period's start in place of the period.

use nodedb_sql::build::Sql;
use nodedb_sql::name::{fold, ident};
use nodedb_sql::sql;
use nodedb_sql::statement::index::Element;
use nodedb_sql::statement::table::{self, Constraint, ConstraintKind, CreateTable, Exclude};
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::datatype::table::range::Kind;
use nodedb_types::properties::Period;
use nodedb_types::{Collection, DataType, Failure, Result, SqlState};
use sqlparser::ast::Expr;

use super::{alter, columns, constraint, create};
use crate::change::DdlContext;

/// The function that makes a range of the two columns of a period. Fails with 42804 if they cannot be one.
fn range_function(table: &Collection, columns: [usize; 2]) -> Result<&'static str> {
    let [start, end] = columns.map(|at| table.columns[at].data_type);
    match start.unrounded() {
        _ if start != end || columns[0] == columns[1] => None,
        DataType::Date => Some("daterange"),
        DataType::Timestamp => Some("tsrange"),
        DataType::TimestampTz => Some("tstzrange"),
        _ => None,
    }
    .ok_or_else(|| {
        let message =
            "a period needs two columns of the same type, which is date, timestamp or timestamptz";
        Failure::new(SqlState::DatatypeMismatch, message)
    })
}

fn resolve(table: &Collection, written: &table::Period) -> Result<Period> {
    let [start, end] = written
        .columns
        .each_ref()
        .map(|name| columns::require(table, &fold(name)?));
    let period = Period {
        name: fold(&written.name)?,
        columns: [start?, end?],
    };
    range_function(table, period.columns)?;
    if table.column(&period.name).is_some() {
        return Err(Failure::new(
            SqlState::DuplicateColumn,
            format!("period \"{}\" has the name of a column", period.name),
        ));
    }
    Ok(period)
}

/// Runs `ALTER TABLE … ADD PERIOD`, which declares two columns as the start and the end of each row's time range. Fails
/// with 23514 if an existing row has a NULL in either column, or if its start is not before its end.
pub async fn add(ddl: &DdlContext, table: &Collection, written: &table::Period) -> Result<()> {
    create::refuse(table.properties.period.is_some(), "a second period")?;
    let (catalog, period, mut changed) = (ddl.catalog(), resolve(table, written)?, table.clone());
    create::refuse(
        period
            .columns
            .iter()
            .any(|at| table.columns[*at].is_generated),
        "a period of generated columns",
    )?;
    constraint::check_name_is_free(table, &catalog, &period.name)?;
    let [start, end] = period.columns.map(|at| Sql::name(&table.columns[at].name));
    let check =
        |condition: Sql| create::check_of(table, Some(&written.name), &condition.expr()?, &catalog);
    alter::holds(ddl, table, &check(sql!("({} < {}) IS TRUE", start, end))?).await?;
    changed.checks.push(check(sql!("{} < {}", start, end))?);
    period
        .columns
        .iter()
        .for_each(|at| changed.columns[*at].not_null = true);
    changed.properties.period = Some(period);
    ddl.replace(changed).await
}

/// Runs `DROP PERIOD`. The period's columns and the constraints on them are kept.
pub async fn remove(ddl: &DdlContext, table: &Collection, name: &str) -> Result<()> {
    let mut changed = table.clone();
    if changed
        .properties
        .period
        .take_if(|period| period.name == name)
        .is_none()
    {
        let message = format!(
            "period \"{name}\" of relation \"{}\" does not exist",
            table.name
        );
        return Err(Failure::new(SqlState::UndefinedObject, message));
    }
    changed.checks.retain(|check| check.name != name);
    ddl.replace(changed).await
}

/// Fails if a changed table definition breaks the table's period (`PERIOD FOR`), for example by removing its check
/// constraint or a `NOT NULL`.
pub(super) fn check(table: &Collection) -> Result<()> {
    let Some(period) = &table.properties.period else {
        return Ok(());
    };
    create::refuse(
        table.is_partitioned() || table.bound().is_some(),
        "a period in a partitioned table or a partition",
    )?;
    let has_columns = period.columns.iter().all(|at| table.columns[*at].not_null);
    if has_columns
        && table.checks.iter().any(|check| check.name == period.name)
        && range_function(table, period.columns).is_ok()
    {
        return Ok(());
    }
    let message = format!(
        "cannot change table \"{}\" in this way because period \"{}\" depends on it",
        table.name, period.name
    );
    Err(Failure::new(SqlState::DependentObjectsStillExist, message)
        .with_hint("Use DROP PERIOD FOR first."))
}

/// Replaces each `WITHOUT OVERLAPS` key in a `CREATE TABLE` with the constraints that implement it.
pub fn expand(create: &mut CreateTable, catalog: &Snapshot) -> Result<()> {
    if !create
        .constraints
        .iter()
        .any(|own| own.attributes.is_without_overlaps)
    {
        return Ok(());
    }
    let constraints = std::mem::take(&mut create.constraints);
    let mut table = create::collection(create, catalog)?;
    table.properties.period = create
        .period
        .as_ref()
        .map(|period| resolve(&table, period))
        .transpose()?;
    for constraint in constraints {
        create
            .constraints
            .extend(without_overlaps(&table, constraint)?);
    }
    Ok(())
}

/// Expands a `WITHOUT OVERLAPS` key into the constraints that implement it. Any other constraint is returned unchanged.
pub(super) fn without_overlaps(
    table: &Collection,
    constraint: Constraint,
) -> Result<Vec<Constraint>> {
    let (ConstraintKind::PrimaryKey(names) | ConstraintKind::Unique(names), true) =
        (&constraint.kind, constraint.attributes.is_without_overlaps)
    else {
        return Ok(vec![constraint]);
    };
    let Some((last, others)) = names.split_last().filter(|(_, others)| !others.is_empty()) else {
        return Err(Failure::new(
            SqlState::SyntaxError,
            "a constraint with WITHOUT OVERLAPS needs at least two columns",
        ));
    };
    let name = fold(last)?;
    let (in_key, range) = match table
        .properties
        .period
        .as_ref()
        .filter(|period| period.name == name)
    {
        Some(period) => {
            let [start, end] = period.columns.map(|at| &table.columns[at].name);
            let function = Sql::stored_name(range_function(table, period.columns)?);
            (
                ident(start),
                sql!("{}({}, {})", function, Sql::name(start), Sql::name(end)).expr()?,
            )
        }
        None if Kind::of_either(table.columns[columns::require(table, &name)?].data_type)
            .is_some() =>
        {
            (last.clone(), Expr::Identifier(last.clone()))
        }
        None => {
            return Err(Failure::new(
                SqlState::DatatypeMismatch,
                format!("\"{name}\" in WITHOUT OVERLAPS is neither a period nor a range"),
            ));
        }
    };
    let equal = others
        .iter()
        .map(|name| (Element::of(Expr::Identifier(name.clone())), "=".to_owned()));
    let elements = equal
        .chain([(Element::of(range), "&&".to_owned())])
        .collect();
    let mut exclusion = Constraint {
        kind: ConstraintKind::Exclude(Exclude {
            method: Some(ident("gist")),
            elements,
            condition: None,
        }),
        ..constraint.clone()
    };
    exclusion.attributes.is_without_overlaps = false;
    if matches!(constraint.kind, ConstraintKind::Unique(_)) {
        return Ok(vec![exclusion]);
    }
    let key = ConstraintKind::PrimaryKey(others.iter().cloned().chain([in_key]).collect());
    Ok(vec![Constraint::new(exclusion.name.take(), key), exclusion])
}
