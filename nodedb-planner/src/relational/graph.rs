//! The plan as a graph: a tree, and beside it the parts that several of its operators read.
//!
//! [`Rel::Shared`] reads a part under column ids of its own. A part is computed once and may read
//! other parts; there are no cycles.

use std::collections::BTreeMap;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{JoinKind, Rel};
use nodedb_types::{DataType, budget};

use super::domain::Domains;
use super::size::Sizes;

pub type Columns = Vec<(ColumnId, DataType)>;

/// Columns by id.
pub(crate) type Named = BTreeMap<ColumnId, DataType>;

/// Ids that the planner gives lie above those of the binder.
const FIRST_ID: u32 = 1 << 30;

#[derive(Debug)]
pub struct Graph {
    pub root: Rel,
    pub parts: Vec<Part>,
    pub(super) sizes: Sizes,
    pub(super) domains: Domains,
    next: u32,
}

/// Rows that several operators read.
#[derive(Debug)]
pub struct Part {
    pub rel: Rel,
    /// What it gives, each a column that `rel` shows.
    pub columns: Columns,
    /// Its estimate, once it is final. Without it, `n` parts that each read the one before twice would take `2^n` steps.
    pub(super) rows: Option<f64>,
}

impl Graph {
    pub fn new(root: Rel, sizes: Sizes) -> Graph {
        Graph {
            root,
            parts: Vec::new(),
            sizes,
            domains: Domains::default(),
            next: FIRST_ID,
        }
    }

    /// An id that no other column has.
    pub(super) fn fresh(&mut self) -> ColumnId {
        self.next += 1;
        ColumnId(self.next)
    }

    pub(super) fn fresh_for(&mut self, columns: &Columns) -> Columns {
        columns.iter().map(|(_, t)| (self.fresh(), *t)).collect()
    }

    /// Makes a relation a part, with all the columns that it shows. Gives its number.
    pub(super) fn share(&mut self, rel: Rel) -> usize {
        let (columns, rows) = (visible(&rel), None);
        self.parts.push(Part { rel, columns, rows });
        self.parts.len() - 1
    }

    /// The same for a relation whose conditions and joins are in their final place.
    pub(super) fn share_planned(&mut self, rel: Rel) -> usize {
        let rows = self.size(&rel);
        let part = self.share(rel);
        self.parts[part].rows = Some(rows);
        part
    }

    /// A reading of a part under the ids that the part itself uses. Two such readings must not meet
    /// in one operator.
    pub(super) fn read(&self, part: usize) -> Rel {
        Rel::Shared {
            part,
            columns: self.parts[part].columns.clone(),
        }
    }

    /// Whether a part reads the previous round of a recursion, directly or through other parts.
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

    /// Columns that a relation refers to and does not make: those of relations around it.
    pub(super) fn free(&self, rel: &Rel) -> Named {
        budget::tick();
        let mut all = Named::new();
        for input in rel.inputs() {
            all.extend(self.free(input));
        }
        if let Rel::Shared { part, .. } = rel {
            all.extend(self.free(&self.parts[*part].rel));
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

/// The columns that an operator above may refer to: more than [`Rel::columns`] where a scan tells of
/// its rows' identity and of what indexes know about them.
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

/// Columns as expressions.
pub(super) fn column((id, data_type): &(ColumnId, DataType)) -> Expr {
    Expr::column(*id, *data_type)
}

/// A projection's list that keeps columns.
pub(super) fn kept(columns: &Columns) -> Vec<(ColumnId, Expr)> {
    columns.iter().map(|c| (c.0, column(c))).collect()
}

/// One condition for each pair of columns: they are the same, NULL being like NULL.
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

/// The relation under conditions; itself when there are none.
pub(super) fn filter(input: Rel, conditions: Vec<Expr>) -> Rel {
    match conditions.is_empty() {
        true => input,
        false => Rel::Filter {
            input: Box::new(input),
            predicate: Expr::all(conditions),
        },
    }
}

/// The relation with more columns.
pub(super) fn extend(input: Rel, more: Vec<(ColumnId, Expr)>) -> Rel {
    let mut expressions = kept(&visible(&input));
    expressions.extend(more);
    Rel::Project {
        input: Box::new(input),
        expressions,
    }
}

/// One row without columns.
pub(super) fn one_row() -> Rel {
    Rel::Values {
        columns: Vec::new(),
        rows: vec![Vec::new()],
    }
}
