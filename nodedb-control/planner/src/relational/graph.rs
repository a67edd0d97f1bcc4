//! The plan as a graph: a tree, and beside it the parts that several of its operators read.
//!
//! [`Rel::Shared`] reads a part under column ids of its own. A part is computed once and may read
//! other parts; there are no cycles.

use std::collections::{BTreeMap, BTreeSet};

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{JoinKind, Rel, Scan, Subquery};
use nodedb_types::{DataType, Value, budget};

use super::domain::Domains;

pub type Columns = Vec<(ColumnId, DataType)>;

/// A set of columns, as a map from column id to type.
pub(crate) type Named = BTreeMap<ColumnId, DataType>;

/// Ids that the planner gives lie above those of the binder.
const FIRST_ID: u32 = 1 << 30;

#[derive(Debug)]
pub struct Graph {
    pub root: Rel,
    pub parts: Vec<Part>,
    pub(super) domains: Domains,
    /// Whether [`Graph::prepare_execution`] was called.
    pub(super) is_executing: bool,
    /// The shared subplans that hold the outer values for [`super::guards`].
    pub(super) guard_domains: BTreeSet<usize>,
    /// The columns of the right side of each anti join that computes an `EXCEPT`.
    pub(super) subtracted: BTreeSet<ColumnId>,
    next: u32,
}

/// A shared subplan. It is computed once, and several operators read its rows.
#[derive(Debug)]
pub struct Part {
    pub rel: Rel,
    /// The columns that this shared subplan passes to its readers. Its query tree, `self.rel`, may produce more.
    pub columns: Columns,
    /// The cached row estimate of the shared subplan, set once its plan is final. Without the cache, estimation could take
    /// `2^n` steps for `n` subplans, if each reads the previous one twice.
    pub(super) rows: Option<f64>,
}

impl Graph {
    pub fn new(root: Rel) -> Graph {
        Graph {
            root,
            parts: Vec::new(),
            domains: Domains::default(),
            is_executing: false,
            guard_domains: BTreeSet::new(),
            subtracted: BTreeSet::new(),
            next: FIRST_ID,
        }
    }

    /// Creates an empty plan whose new column ids follow `next`.
    pub(super) fn numbered_from(next: u32) -> Graph {
        Graph {
            next,
            ..Graph::new(one_row())
        }
    }

    /// Allocates a new, unique column id.
    pub(super) fn fresh(&mut self) -> ColumnId {
        self.next += 1;
        ColumnId(self.next)
    }

    pub(super) fn fresh_for(&mut self, columns: &Columns) -> Columns {
        columns.iter().map(|(_, t)| (self.fresh(), *t)).collect()
    }

    /// Adds a relation to the plan as a shared subplan, with all its visible columns. Returns the subplan's number.
    pub(super) fn share(&mut self, rel: Rel) -> usize {
        let (columns, rows) = (visible(&rel), None);
        self.parts.push(Part { rel, columns, rows });
        self.parts.len() - 1
    }

    /// Adds a relation to the plan as a shared subplan, and caches its row estimate. Its conditions and joins must already
    /// be in their final place. Returns the subplan's number.
    pub(super) fn share_planned(&mut self, rel: Rel) -> usize {
        let rows = self.size(&rel);
        let part = self.share(rel);
        self.parts[part].rows = Some(rows);
        part
    }

    /// Returns an operator that reads the shared subplan `part`, using the subplan's own column ids. Two such operators
    /// have the same ids, so they must not be inputs of the same operator.
    pub(super) fn read(&self, part: usize) -> Rel {
        Rel::Shared {
            part,
            columns: self.parts[part].columns.clone(),
        }
    }

    /// Whether the shared subplan at position `part` reads the rows of the previous iteration (the working table) of the
    /// `WITH RECURSIVE` query named `recursion`. Reading them through another subplan counts too.
    pub fn reads_working(&self, part: usize, recursion: &str) -> bool {
        let mut is_seen = vec![false; self.parts.len()];
        let mut pending = vec![&self.parts[part].rel];
        while let Some(rel) = pending.pop() {
            match rel {
                Rel::Working { name, .. } if name == recursion => return true,
                Rel::Shared { part, .. } if !is_seen[*part] => {
                    is_seen[*part] = true;
                    pending.push(&self.parts[*part].rel);
                }
                other => pending.extend(other.inputs()),
            }
        }
        false
    }

    /// Whether a join of this kind and with this right side is one of the semi joins that [`super::guards`] adds.
    pub(super) fn is_guard(&self, kind: JoinKind, right: &Rel) -> bool {
        kind == JoinKind::Semi
            && matches!(right, Rel::Shared { part, .. } if self.guard_domains.contains(part))
    }

    /// Whether a join with these conditions computes an `EXCEPT`.
    pub(super) fn is_except(&self, on: &[Expr]) -> bool {
        let mut columns = on.iter().flat_map(Expr::columns);
        columns.any(|(id, _)| self.subtracted.contains(&id))
    }

    /// Returns the inputs that the result of an operator depends on. The right side of a guard ([`super::guards`]) is not
    /// one of them: it may as well have the values for all rows of an enclosing query.
    pub(super) fn deciding_inputs<'r>(&self, rel: &'r Rel) -> Vec<&'r Rel> {
        match rel {
            Rel::Join {
                kind, left, right, ..
            } if self.is_guard(*kind, right) => vec![left],
            other => other.inputs(),
        }
    }

    /// Returns the outer references of a relation: the columns that it uses but does not produce.
    pub(super) fn free(&self, rel: &Rel) -> Named {
        self.free_with(rel, &mut BTreeMap::new())
    }

    /// `of_parts` has the outer references of the shared subplans that were visited, so that each is visited once.
    fn free_with(&self, rel: &Rel, of_parts: &mut BTreeMap<usize, Named>) -> Named {
        budget::tick();
        if let Rel::Shared { part, .. } = rel {
            if let Some(known) = of_parts.get(part) {
                return known.clone();
            }
            let all = self.free_with(&self.parts[*part].rel, of_parts);
            of_parts.insert(*part, all.clone());
            return all;
        }
        let mut all = Named::new();
        for input in self.deciding_inputs(rel) {
            all.extend(self.free_with(input, of_parts));
        }
        for e in rel.expressions() {
            self.used(e, &mut all);
        }
        for input in rel.inputs() {
            for (id, _) in visible(input) {
                all.remove(&id);
            }
        }
        all
    }

    /// Adds the columns that an expression refers to, those inside its subqueries included.
    pub(super) fn used(&self, e: &Expr, all: &mut Named) {
        e.visit(&mut |part| match part {
            Expr::Column { id, data_type, .. } => {
                all.insert(*id, *data_type);
            }
            Expr::Subquery(subquery) => all.extend(self.free(&subquery.rel)),
            _ => {}
        });
    }
}

/// Returns the columns of `rel` that its parent operator may refer to. Unlike [`Rel::columns`], this includes a scan's
/// hidden columns: those that identify a row, and those that an index computes, such as a search score.
pub fn visible(rel: &Rel) -> Columns {
    match rel {
        Rel::Scan(scan) => scan.visible(),
        Rel::Filter { input, .. } | Rel::Sort { input, .. } | Rel::Limit { input, .. } => {
            visible(input)
        }
        Rel::Join {
            kind: JoinKind::Semi | JoinKind::Anti,
            left,
            ..
        } => visible(left),
        Rel::Join { left, right, .. } => {
            let mut all = visible(left);
            all.extend(visible(right));
            all
        }
        Rel::Mark { left, column, .. } => {
            let mut all = visible(left);
            all.push((*column, DataType::Bool));
            all
        }
        Rel::Window { input, calls } => {
            let mut all = visible(input);
            all.extend(calls.iter().map(|(id, w)| (*id, w.returns)));
            all
        }
        Rel::Expand { input, calls } => {
            let mut all = visible(input);
            all.extend(calls.iter().map(|(id, c)| (*id, c.returns)));
            all
        }
        other => other.columns(),
    }
}

/// Returns the expression that refers to a column.
pub(super) fn column((id, data_type): &(ColumnId, DataType)) -> Expr {
    Expr::column(*id, *data_type)
}

/// Returns a projection list that passes `columns` through unchanged.
pub(super) fn kept(columns: &Columns) -> Vec<(ColumnId, Expr)> {
    columns.iter().map(|c| (c.0, column(c))).collect()
}

/// Returns one `IS NOT DISTINCT FROM` condition for each pair of a left and a right column.
pub(super) fn same(left: &Columns, right: &Columns) -> Vec<Expr> {
    let pairs = left.iter().zip(right);
    pairs
        .map(|(l, r)| Expr::Same(Box::new(column(l)), Box::new(column(r))))
        .collect()
}

pub(super) fn join(kind: JoinKind, left: Rel, right: Rel, on: Vec<Expr>) -> Rel {
    Rel::Join {
        kind,
        left: Box::new(left),
        right: Box::new(right),
        on: Expr::all(on),
    }
}

/// Puts a filter with `conditions` on top of `input`. Returns `input` unchanged if there are no conditions.
pub(super) fn filter(input: Rel, conditions: Vec<Expr>) -> Rel {
    if conditions.is_empty() {
        input
    } else {
        Rel::Filter {
            input: Box::new(input),
            predicate: Expr::all(conditions),
        }
    }
}

/// Puts a projection on top of `input` that keeps its columns and adds the computed columns `more`.
pub(super) fn extend(input: Rel, more: Vec<(ColumnId, Expr)>) -> Rel {
    let mut expressions = kept(&visible(&input));
    expressions.extend(more);
    Rel::Project {
        input: Box::new(input),
        expressions,
    }
}

/// Replaces each column that `meanings` lists with its expression there. Subqueries are not entered.
pub(super) fn substituted(e: Expr, meanings: &[(ColumnId, Expr)]) -> Expr {
    e.replace(&|part| match part {
        Expr::Column { id, .. } => {
            let found = meanings.iter().find(|(known, _)| known == id);
            found.map(|(_, e)| e.clone())
        }
        _ => None,
    })
}

/// Turns `e` into `CASE WHEN condition THEN e END`.
pub(super) fn only_if(condition: Expr, e: &mut Expr) {
    let data_type = e.data_type();
    let null = Expr::Constant(Value::Null, data_type);
    let value = std::mem::replace(e, null.clone());
    *e = Expr::Case {
        branches: vec![(condition, value)],
        otherwise: Box::new(null),
        data_type,
    };
}

/// Whether `test` is true for one of the scans of a query tree. Subqueries and shared subplans are not entered.
pub(super) fn any_scan(rel: &Rel, test: &dyn Fn(&Scan) -> bool) -> bool {
    match rel {
        Rel::Scan(scan) => test(scan),
        other => other
            .inputs()
            .into_iter()
            .any(|input| any_scan(input, test)),
    }
}

/// Calls `f` for each subquery in the expressions of one operator.
pub fn for_subqueries(rel: &mut Rel, f: &mut dyn FnMut(&mut Subquery)) {
    for slot in rel.expressions_mut() {
        if slot.has_subquery() {
            let taken = std::mem::replace(slot, Expr::bool(true));
            let Ok(done) = taken.transform::<!>(&mut |mut e| {
                if let Expr::Subquery(subquery) = &mut e {
                    f(subquery);
                }
                Ok(e)
            });
            *slot = done;
        }
    }
}

/// Returns a relation with one row and no columns.
pub(super) fn one_row() -> Rel {
    Rel::Values {
        columns: Vec::new(),
        rows: vec![Vec::new()],
    }
}
