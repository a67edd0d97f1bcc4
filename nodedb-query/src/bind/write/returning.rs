//! RETURNING: columns of the written row, and of what it was joined with.

use std::sync::Arc;

use nodedb_bridge::plan::OutputColumn;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::rel::{ColumnId, Scan};
use nodedb_planner::plan::{Projection, Returning};
use nodedb_types::{DataType, Failure, Result};
use sqlparser::ast;

use crate::bind::name::Scope;
use crate::bind::{Binder, registry};

impl Binder<'_> {
    #[allow(clippy::type_complexity)]
    pub(super) fn returning(
        &mut self,
        items: Option<&[ast::SelectItem]>,
        scope: Scope,
        scan: &Scan,
    ) -> Result<(Option<Arc<Returning>>, Vec<ResultColumn>)> {
        let Some(items) = items else {
            return Ok((None, Vec::new()));
        };
        let joined = self.joined_columns(&scope);
        self.levels.scopes.push(scope);
        let list = self.select_list(items);
        self.levels.scopes.pop();
        let mut output: Vec<usize> = Vec::new();
        let mut columns = Vec::new();
        let mut expressions = Vec::new();
        let list = list?;
        let has_calls = list.iter().any(|(_, e)| e.calls_routine());
        let mut read = Vec::new();
        for (name, e) in list {
            let e = registry::as_name(self, e)?;
            let new = e
                .columns()
                .into_iter()
                .filter(|column| !read.contains(column));
            read.extend(new.collect::<Vec<_>>());
            if e.has_subquery() || e.is_volatile() && !has_calls {
                return Err(Failure::unsupported(
                    "a subquery or volatile function in RETURNING",
                ));
            }
            if read
                .iter()
                .any(|(id, _)| scan.row_identity().any(|(own, _)| own == *id))
            {
                return Err(Failure::unsupported("ctid or tableoid in RETURNING"));
            }
            let mut searches = self.statement.extras.values().flatten();
            if let Some(search) = searches.find(|x| read.iter().any(|(id, _)| *id == x.column)) {
                let name = search.function.name;
                return Err(Failure::unsupported(format!("{name} in RETURNING")));
            }
            columns.push(ResultColumn {
                name,
                data_type: e.data_type(),
                shown_as: None,
                source: Default::default(),
            });
            expressions.push(positioned(e, &mut |id| {
                // Columns of what it is joined with are read behind the row.
                let column = scan.position(id).or_else(|| {
                    let at = joined.iter().position(|(other, _)| *other == id)?;
                    Some(scan.columns.len() + at)
                })?;
                Some(output.iter().position(|c| *c == column).unwrap_or_else(|| {
                    output.push(column);
                    output.len() - 1
                }))
            })?);
        }
        let projection = Projection::new(columns.clone(), expressions);
        let (projection, calls) = match has_calls {
            true => (
                Projection::of_input(read.iter().map(|(_, t)| *t)),
                Some(projection),
            ),
            false => (projection, None),
        };
        let returning = Returning {
            output: output.into_iter().map(OutputColumn::Column).collect(),
            projection: Arc::new(projection),
            calls,
        };
        Ok((Some(Arc::new(returning)), columns))
    }

    /// Returns the columns of the relations that a write's target is joined with. The target is the first relation in
    /// `scope`.
    pub(super) fn joined_columns(&self, scope: &Scope) -> Vec<(ColumnId, DataType)> {
        let columns = scope.relations.iter().skip(1).flat_map(|r| &r.columns);
        let columns = columns.filter(|c| !self.statement.columns.merged_values.contains_key(&c.id));
        columns.map(|c| (c.id, c.data_type)).collect()
    }
}
