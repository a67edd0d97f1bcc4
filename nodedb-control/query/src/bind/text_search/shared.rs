//! Text searches above a CTE that is computed once for several references.
//!
//! Each reference has a copy of the CTE's query, and any of them may be the one that runs. So a search through one
//! reference is added to all, as a further column of the CTE.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{ColumnId, Rel};
use nodedb_planner::relational::Columns;
use nodedb_types::{Failure, Result};

use super::Search;
use crate::bind::Binder;

/// The searches of a CTE, and its references so far.
#[derive(Default)]
pub(super) struct Cte {
    /// Each search, with the positions of the columns that it reads.
    searches: Vec<(Search, Vec<usize>)>,
    /// The columns of each reference, followed by those of the searches.
    references: Vec<Columns>,
}

impl Cte {
    /// Makes the query of a reference return the searches too.
    pub(super) fn widen(&self, query: &mut Rel) {
        let own = query.columns();
        if let Some(all) = self
            .references
            .iter()
            .find(|all| all.len() > own.len() && all.starts_with(&own))
        {
            *query = Rel::Project {
                input: Box::new(query.clone()),
                expressions: all
                    .iter()
                    .map(|(id, of)| (*id, Expr::column(*id, *of)))
                    .collect(),
            };
        }
    }
}

fn entry<'b>(binder: &'b mut Binder<'_>, cte: u32) -> &'b mut Cte {
    binder.statement.searches.shared.entry(cte).or_default()
}

/// Records the `query` of a new reference to the CTE `name`, and adds the earlier searches to it.
pub(in crate::bind) fn note_reference(
    binder: &mut Binder<'_>,
    cte: u32,
    name: &str,
    query: &Rel,
) -> Result<()> {
    binder.statement.searches.note_derived(query);
    let known = entry(binder, cte);
    let (reference, searches) = (known.references.len(), known.searches.len());
    known.references.push(query.columns());
    (0..searches).try_for_each(|search| add(binder, cte, name, reference, search))
}

/// Adds a search of the columns `read` to all references of the CTEs that return these.
pub(super) fn note_search(
    binder: &mut Binder<'_>,
    search: &Search,
    name: &str,
    read: &[ColumnId],
) -> Result<()> {
    let positions = |columns: &Columns| -> Option<Vec<usize>> {
        read.iter()
            .map(|id| columns.iter().position(|own| own.0 == *id))
            .collect()
    };
    for cte in Vec::from_iter(binder.statement.searches.shared.keys().copied()) {
        let known = entry(binder, cte);
        let found = known
            .references
            .iter()
            .find_map(positions)
            .map(|at| (search.clone(), at));
        let Some(new) = found.filter(|new| !known.searches.contains(new)) else {
            continue;
        };
        if search.is_deferred {
            let what = format!(
                "{} with a computed query above a CTE that is computed once",
                search.function.name
            );
            return Err(
                Failure::unsupported(what).with_hint("Declare the CTE as NOT MATERIALIZED.")
            );
        }
        let (references, at) = (known.references.len(), known.searches.len());
        known.searches.push(new);
        (0..references).try_for_each(|reference| add(binder, cte, name, reference, at))?;
    }
    Ok(())
}

/// Adds one of a CTE's searches to one of its references. Both are given by position.
fn add(
    binder: &mut Binder<'_>,
    cte: u32,
    name: &str,
    reference: usize,
    search: usize,
) -> Result<()> {
    binder.count_expression()?;
    let known = entry(binder, cte);
    let (search, positions) = known.searches[search].clone();
    let shown = Vec::from_iter(
        positions
            .iter()
            .map(|at| known.references[reference][*at].0),
    );
    let column = (search.of_derived(binder, name, &shown)?, search.returns);
    let columns = &mut entry(binder, cte).references[reference];
    if !columns.contains(&column) {
        columns.push(column);
    }
    Ok(())
}
