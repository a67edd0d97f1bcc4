//! `INTERSECT` and `EXCEPT`: the rows of both sides are appended, and equal rows are counted for each side.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::is_its_key;
use nodedb_expr::rel::Rel;
use nodedb_types::DataType;

use super::operators::{references, renaming};
use super::{Demand, Planned, Planner};
use crate::plan::small::{Needs, SetRule, Step};

impl Planner<'_> {
    pub(super) fn set_operation(
        &mut self,
        sides: [&Rel; 2],
        columns: &[(ColumnId, DataType)],
        rule: SetRule,
        mut demand: Demand,
    ) -> Option<Planned> {
        // A condition that tells equal values apart, such as 1.0 and 1.00, could remove a row from only one side.
        let above = demand.retain(|term| {
            let mut used = columns.iter().filter(|(id, _)| term.uses.contains(id));
            !term.has_subquery && used.all(|(_, data_type)| is_its_key(*data_type))
        });
        let side = self.fresh();
        let below = Demand {
            terms: demand.terms,
            ..Demand::of(columns.iter().map(|(id, _)| *id).chain([side]).collect())
        };
        let mut branches = Vec::new();
        for (rel, is_right) in sides.into_iter().zip([false, true]) {
            let mut list = renaming(rel, columns);
            list.push((side, Expr::bool(is_right)));
            branches.push(self.project(rel, &list, &below)?);
        }
        let rows = branches[0].rows;
        let step = Step::SetOperation {
            keys: references(columns),
            is_right: Expr::column(side, DataType::Bool),
            rule,
        };
        let planned = Planned::append(branches, Vec::new()).then(Needs::All, step);
        self.filter(Planned { rows, ..planned }, &above)
    }
}
