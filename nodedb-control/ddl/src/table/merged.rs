//! Merges the constraints of one table or column definition that would get the same index, as PostgreSQL does.
//!
//! The primary key stays, or else the first of them. If it has no name, it takes that of a constraint which is left out.
//! What `LIKE` copies is not merged.

use std::collections::BTreeMap;

use nodedb_sql::name::fold;
use nodedb_sql::print;
use nodedb_sql::statement::table::{
    ColumnClause, ColumnDefinition, Constraint, ConstraintKind, CreateTable,
};
use nodedb_types::{Result, budget};
use sqlparser::ast::Ident;

/// What makes the indexes of two constraints the same. Their storage parameters do not count.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    columns: Vec<String>,
    /// The text of an exclusion constraint.
    exclusion: Option<String>,
    included: Vec<String>,
    timing: u8,
    nulls_are_equal: bool,
    is_without_overlaps: bool,
}

fn shape(constraint: &Constraint) -> Result<Option<Shape>> {
    let folded = |names: &[Ident]| names.iter().map(fold).collect::<Result<Vec<_>>>();
    let (columns, exclusion) = match &constraint.kind {
        ConstraintKind::PrimaryKey(names) | ConstraintKind::Unique(names) => (folded(names)?, None),
        kind @ ConstraintKind::Exclude(_) => {
            let plain = Constraint::new(None, kind.clone());
            (Vec::new(), Some(print::text(&plain)))
        }
        _ => return Ok(None),
    };
    let attributes = &constraint.attributes;
    Ok(Some(Shape {
        columns,
        exclusion,
        included: folded(&attributes.included)?,
        timing: attributes.timing as u8,
        nulls_are_equal: attributes.nulls_are_equal,
        is_without_overlaps: attributes.is_without_overlaps,
    }))
}

fn is_primary(constraint: &Constraint) -> bool {
    constraint.attributes.is_primary || matches!(constraint.kind, ConstraintKind::PrimaryKey(_))
}

/// Merges the constraints among the clauses of `columns` and in `of_table`.
fn merge(mut columns: Vec<&mut Vec<ColumnClause>>, of_table: &mut Vec<Constraint>) -> Result<()> {
    let clauses = columns.iter_mut().flat_map(|own| own.iter_mut());
    let mut all = Vec::from_iter(clauses.filter_map(|clause| match clause {
        ColumnClause::Constraint(own) => Some(own),
        _ => None,
    }));
    all.extend(of_table.iter_mut());
    let mut order = Vec::from_iter(0..all.len());
    order.sort_by_key(|at| !is_primary(all[*at]));
    let (mut firsts, mut stays) = (BTreeMap::new(), vec![true; all.len()]);
    for at in budget::ticking(order) {
        let Some(shape) = shape(all[at])? else {
            continue;
        };
        let first = *firsts.entry(shape).or_insert(at);
        // A second primary key is an error.
        if first != at && !is_primary(all[at]) {
            stays[at] = false;
            let name = all[at].name.take();
            all[first].name = all[first].name.take().or(name);
        }
    }
    let mut stays = stays.into_iter();
    for clauses in columns {
        clauses.retain(|own| {
            !matches!(own, ColumnClause::Constraint(_)) || stays.next().unwrap_or(true)
        });
    }
    of_table.retain(|_| stays.next().unwrap_or(true));
    Ok(())
}

/// Merges the constraints of a `CREATE TABLE`.
pub(crate) fn in_table(table: &mut CreateTable) -> Result<()> {
    let own = table.columns.iter_mut().map(|column| &mut column.clauses);
    let inherited = table.partition_of.iter_mut().flat_map(|of| &mut of.columns);
    let typed = table.of_type.iter_mut().flat_map(|of| &mut of.columns);
    let others = inherited.chain(typed).map(|(_, clauses)| clauses);
    merge(own.chain(others).collect(), &mut table.constraints)
}

/// Returns the column of an `ADD COLUMN` with its constraints merged.
pub(super) fn of_column(written: &ColumnDefinition) -> Result<ColumnDefinition> {
    let mut column = written.clone();
    budget::scope(|| merge(vec![&mut column.clauses], &mut Vec::new()))?;
    Ok(column)
}
