//! Reads range partitions one after another for `ORDER BY key LIMIT n`, and stops when it has the rows.
//!
//! Each partition gets a copy of the sort and of the limit. An append starts an input only when the earlier ones are
//! exhausted, so a limit above the partitions in their order never opens those that it does not need. This matters most
//! for cold partitions.
//!
//! The plan follows the tree of partitions. Where that gives no order, as beside a default partition or at a level with
//! another key, the first rows of the parts are sorted again.

use std::collections::HashMap;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::partition::{Child, Level, Partitions};
use nodedb_expr::rel::{Rel, SetKind, SortKey};
use nodedb_types::{CollectionId, DataType, Value, budget};

use super::branches::{first_rows, renaming};
use super::{for_trees, project};
use crate::access::partitions::Branches;
use crate::relational::graph::{Columns, Graph, column, substituted, visible};
use crate::relational::{OPERATORS_MAX, rows_read};

/// The most operators that a partition takes besides the copies of those above the union.
const OPERATORS_PER_BRANCH: usize = 9;

/// Rewrites each sort with a limit whose first key is a range partition key. Conditions must have been pushed down.
pub(in crate::relational) fn read_partitions_in_order(graph: &mut Graph) {
    for_trees(graph, visit);
}

fn visit(graph: &mut Graph, rel: &mut Rel) {
    if let Rel::Limit {
        input,
        limit: Some(limit),
        offset,
    } = rel
        && let Some(rows) = rows_read(limit, offset.as_ref())
        && let Rel::Sort { input: below, keys } = &**input
        && let Some(ordered) = ordered(graph, below, keys, rows)
    {
        **input = ordered;
        return;
    }
    for input in rel.inputs_mut() {
        visit(graph, input);
    }
}

/// Returns a relation that begins with the first `rows` rows of `rel` in the order `keys`, or `None` if the partitions
/// give no part of that order.
fn ordered(graph: &mut Graph, rel: &Rel, keys: &[SortKey], rows: i64) -> Option<Rel> {
    let found = Branches::ordered_by(rel, keys.first()?.expr.as_column()?)?;
    let operators = found.leaves.len() * (found.above.len() + OPERATORS_PER_BRANCH);
    if operators > OPERATORS_MAX || keys.iter().any(|key| key.expr.is_volatile()) {
        return None;
    }
    let mut builder = Builder {
        graph,
        tree: found.tree,
        key_name: found.column,
        columns: visible(rel),
        keys,
        rows,
        branches: HashMap::new(),
    };
    for (table, branch) in &found.leaves {
        budget::tick();
        let own = builder.copy_above(&found, branch);
        builder.branches.insert(*table, own);
    }
    let all = builder.level(&found.tree.root)?;
    let expressions = renaming(&builder.columns, &all.columns());
    Some(project(all, expressions))
}

/// Builds relations that have the sort's columns under new ids.
struct Builder<'a> {
    graph: &'a mut Graph,
    tree: &'a Partitions,
    /// The table's column that is the first sort key.
    key_name: &'a str,
    /// The input columns of the sort, which `keys` refer to.
    columns: Columns,
    keys: &'a [SortKey],
    rows: i64,
    /// The unsorted rows of each partition that remains after pruning.
    branches: HashMap<CollectionId, Rel>,
}

impl Builder<'_> {
    /// Puts copies of the operators between the union and the sort above one branch. Security barriers are kept.
    fn copy_above(&mut self, found: &Branches<'_>, branch: &Rel) -> Rel {
        let mut rel = branch.clone();
        let mut meaning = renaming(&found.columns.to_vec(), &branch.columns());
        for operator in found.above.iter().rev() {
            rel = match operator {
                Rel::Filter { predicate, .. } => Rel::Filter {
                    input: Box::new(rel),
                    predicate: substituted(predicate.clone(), &meaning),
                },
                Rel::Project { expressions, .. } => {
                    let own = self.graph.fresh_for(&operator.columns());
                    let values = expressions.iter().zip(&own);
                    let values =
                        values.map(|((_, e), (id, _))| (*id, substituted(e.clone(), &meaning)));
                    let projected = project(rel, values.collect());
                    meaning = renaming(&operator.columns(), &own);
                    projected
                }
                _ => rel.barrier(),
            };
        }
        let value =
            |own: &(ColumnId, DataType)| (self.graph.fresh(), substituted(column(own), &meaning));
        project(rel, self.columns.iter().map(value).collect())
    }

    /// The first rows of the partitions below a level, sorted. `None` if all of them are pruned.
    fn level(&mut self, level: &Level) -> Option<Rel> {
        let ranges = level.ranges_of(self.key_name);
        let mut parts = Vec::from_iter(level.children.iter().map(|child| match child {
            Child::Level(below) => self.level(below),
            Child::Leaf(at) => {
                let table = self.tree.leaves[*at].scan.collection.id;
                self.branches.remove(&table).map(|rows| self.sorted(rows))
            }
        }));
        let mut in_turn = Vec::from_iter(ranges.iter().filter_map(|at| parts[*at].take()));
        if self.keys[0].descending {
            in_turn.reverse();
        }
        let in_turn = self.append(in_turn).map(|all| Rel::Limit {
            input: Box::new(all),
            limit: Some(Expr::Constant(Value::Int8(self.rows), DataType::Int8)),
            offset: None,
        });
        let mut parts = Vec::from_iter(parts.into_iter().flatten().chain(in_turn));
        if parts.len() == 1 {
            return parts.pop();
        }
        self.append(parts).map(|all| self.sorted(all))
    }

    fn sorted(&self, rel: Rel) -> Rel {
        let meaning = renaming(&self.columns, &rel.columns());
        let keys = self.keys.iter().map(|key| SortKey {
            expr: substituted(key.expr.clone(), &meaning),
            ..*key
        });
        first_rows(rel, keys.collect(), self.rows)
    }

    /// The rows of `parts` in their order, as a balanced tree of unions.
    fn append(&mut self, mut parts: Vec<Rel>) -> Option<Rel> {
        if parts.len() < 2 {
            return parts.pop();
        }
        let later = parts.split_off(parts.len() / 2);
        Some(Rel::SetOperation {
            kind: SetKind::Union,
            all: true,
            left: Box::new(self.append(parts)?),
            right: Box::new(self.append(later)?),
            columns: self.graph.fresh_for(&self.columns),
        })
    }
}
