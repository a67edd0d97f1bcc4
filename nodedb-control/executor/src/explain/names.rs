//! The names of columns in the output of `EXPLAIN`.

use std::collections::BTreeMap;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::walk::Walk;
use nodedb_expr::rel::{
    AggregateCall, AggregateKind, Rel, Scan, SetCall, SetCallKind, SortKey, WindowCall, WindowKind,
};
use nodedb_planner::plan::small::{Node, Step};
use nodedb_planner::relational::Graph;

/// Longest name in characters; the rest of a computed column's expression is left out.
const NAME_LENGTH_MAX: usize = 60;

/// The display names of all columns of a plan. A computed column is named by its expression.
#[derive(Default)]
pub(super) struct Names {
    columns: BTreeMap<ColumnId, String>,
    /// Parts of the graph whose columns have names.
    parts: Vec<bool>,
    marks: usize,
}

impl Names {
    pub(super) fn of(graph: &Graph) -> Names {
        let mut names = Names {
            parts: vec![false; graph.parts.len()],
            ..Names::default()
        };
        names.add(graph, &graph.root);
        names
    }

    pub(super) fn of_small(plan: &Node) -> Names {
        let mut names = Names::default();
        names.add_small(plan);
        names
    }

    pub(super) fn keys(&self, keys: &[SortKey]) -> String {
        let shown = keys.iter().map(|key| {
            let direction = if key.descending { " DESC" } else { "" };
            format!("{}{direction}", self.show(&key.expr))
        });
        shown.collect::<Vec<_>>().join(", ")
    }

    pub(super) fn show(&self, e: &Expr) -> String {
        e.display(&|id| self.get(id))
    }

    pub(super) fn show_all<'e>(&self, list: impl IntoIterator<Item = &'e Expr>) -> String {
        let shown: Vec<String> = list.into_iter().map(|e| self.show(e)).collect();
        shown.join(", ")
    }

    pub(super) fn get(&self, id: ColumnId) -> String {
        let found = self.columns.get(&id);
        found.map_or_else(|| format!("{id:?}"), String::clone)
    }

    fn set(&mut self, id: ColumnId, name: String) {
        let name = match name.char_indices().nth(NAME_LENGTH_MAX) {
            Some((end, _)) => format!("{}…", &name[..end]),
            None => name,
        };
        self.columns.insert(id, name);
    }

    fn set_all<'e>(&mut self, list: impl IntoIterator<Item = &'e (ColumnId, Expr)>) {
        for (id, e) in list {
            self.set(*id, self.show(e));
        }
    }

    fn add(&mut self, graph: &Graph, rel: &Rel) {
        for input in rel.inputs() {
            self.add(graph, input);
        }
        match rel {
            Rel::Scan(scan) => self.scan(scan),
            Rel::Virtual { table, columns } => {
                for (id, column) in columns.iter().zip(table.table.columns()) {
                    self.set(*id, column.name);
                }
            }
            Rel::Project { expressions, .. } => self.set_all(expressions),
            Rel::Aggregate {
                keys, aggregates, ..
            } => {
                self.set_all(keys);
                for (id, call) in aggregates {
                    self.set(*id, self.aggregate(call));
                }
            }
            Rel::Window { calls, .. } => {
                for (id, call) in calls {
                    self.set(*id, self.window(call));
                }
            }
            Rel::Expand { calls, .. } => self.set_calls(calls),
            Rel::Algorithm { call, columns, .. } => {
                for ((id, _), (name, _)) in columns.iter().zip(call.columns()) {
                    self.set(*id, name);
                }
            }
            Rel::Series { column, .. } => self.set(*column, "generate_series".to_owned()),
            Rel::Mark { column, .. } => {
                self.marks += 1;
                self.set(*column, format!("mark {}", self.marks));
            }
            Rel::SetOperation { columns, left, .. } => {
                for ((id, _), (of_left, _)) in columns.iter().zip(left.columns()) {
                    self.set(*id, self.get(of_left));
                }
            }
            Rel::Shared { part, columns } => {
                if !std::mem::replace(&mut self.parts[*part], true) {
                    self.add(graph, &graph.parts[*part].rel);
                }
                for ((id, _), (own, _)) in columns.iter().zip(&graph.parts[*part].columns) {
                    self.set(*id, self.get(*own));
                }
            }
            Rel::Walk(walk) => self.walk(walk),
            Rel::Values { columns, .. } => self.number("", columns),
            Rel::Recursive { name, columns, .. } | Rel::Working { name, columns } => {
                self.number(&format!("{name}."), columns);
            }
            Rel::Filter { .. }
            | Rel::Join { .. }
            | Rel::Sort { .. }
            | Rel::Limit { .. }
            | Rel::Materialized { .. }
            | Rel::Distinct { .. } => {}
        }
    }

    fn add_small(&mut self, node: &Node) {
        node.inputs()
            .into_iter()
            .for_each(|input| self.add_small(input));
        match node {
            Node::Read(read) => self.scan(&read.scan),
            Node::Ranking(ranking) => {
                self.scan(&ranking.scan);
                let rows = ranking.query.rel.top_k().map(|(rows, _)| rows);
                if let Some(chain) = rows.and_then(nodedb_planner::access::chain_of) {
                    self.set_all(&chain.meaning);
                }
            }
            Node::Walk(node) => {
                self.walk(&node.walk);
                for id in node.lookups.iter().flat_map(|read| &read.plan.uses) {
                    self.set(*id, "a key of the frontier".to_owned());
                }
            }
            Node::Values { columns, .. } => self.number("", columns),
            Node::Recursive { name, columns, .. } => self.number(&format!("{name}."), columns),
            Node::Table(_, ids) | Node::Working(ids) => {
                for (number, id) in (1..).zip(ids) {
                    self.set(*id, format!("column{number}"));
                }
            }
            Node::Stage { step, .. } => self.add_step(step),
            Node::Append { .. }
            | Node::Limit { .. }
            | Node::Match(..)
            | Node::Materialized { .. } => {}
        }
    }

    fn add_step(&mut self, step: &Step) {
        match step {
            Step::Project(list) => self.set_all(list),
            Step::Subquery { column, .. } => {
                self.marks += 1;
                self.set(*column, format!("subquery {}", self.marks));
            }
            Step::Aggregate { keys, calls } => {
                self.set_all(keys);
                for (id, call) in calls {
                    self.set(*id, self.aggregate(call));
                }
            }
            Step::Window(calls) => {
                for (id, call) in calls {
                    self.set(*id, self.window(call));
                }
            }
            Step::Expand(calls) => self.set_calls(calls),
            Step::Filter(_)
            | Step::Join { .. }
            | Step::Sort(_)
            | Step::Distinct(_)
            | Step::SetOperation { .. } => {}
        }
    }

    fn walk(&mut self, walk: &Walk) {
        for end in &walk.ends {
            for (id, _) in &end.columns {
                self.set(*id, format!("the walk's key of ({})", end.name));
            }
        }
        self.number("walk.", &walk.arrays);
        self.set(walk.length, "walk.length".to_owned());
        self.set(walk.cost, "walk.cost".to_owned());
    }

    fn scan(&mut self, scan: &Scan) {
        for (id, column) in scan.columns.iter().zip(&scan.collection.columns) {
            self.set(*id, format!("{}.{}", scan.name, column.name));
        }
        for (id, what) in scan.identity.iter().zip(["row", "version", "shard", "key"]) {
            self.set(*id, format!("{}'s {what}", scan.name));
        }
        for extra in &scan.extras {
            let (function, query) = (extra.function.name, self.show(&extra.query));
            self.set(extra.column, format!("{function}({}, {query})", scan.name));
        }
    }

    fn set_calls(&mut self, calls: &[(ColumnId, SetCall)]) {
        for (at, (id, call)) in calls.iter().enumerate() {
            let name = match &call.kind {
                SetCallKind::Subplan(_) => {
                    self.set(*id, format!("search.column{}", at + 1));
                    continue;
                }
                SetCallKind::Routine(callee) => &*callee.routine.name,
                SetCallKind::Ordinality => "ordinality",
                SetCallKind::Series => "generate_series",
                SetCallKind::Function(function) | SetCallKind::Redacted(function) => function.name,
            };
            self.set(*id, format!("{name}({})", self.show_all(&call.arguments)));
        }
    }

    fn number(&mut self, before: &str, columns: &[(ColumnId, nodedb_types::DataType)]) {
        for (number, (id, _)) in (1..).zip(columns) {
            self.set(*id, format!("{before}column{number}"));
        }
    }

    fn aggregate(&self, call: &AggregateCall) -> String {
        let distinct = if call.distinct { "DISTINCT " } else { "" };
        let arguments = match call.kind {
            AggregateKind::CountStar => "*".to_owned(),
            _ => self.show_all(&call.arguments),
        };
        format!("{}({distinct}{arguments})", call.kind.definition().name)
    }

    fn window(&self, call: &WindowCall) -> String {
        let name = match call.kind {
            WindowKind::RowNumber => "row_number",
            WindowKind::Rank => "rank",
            WindowKind::DenseRank => "dense_rank",
            WindowKind::PercentRank => "percent_rank",
            WindowKind::CumeDist => "cume_dist",
            WindowKind::Ntile => "ntile",
            WindowKind::Lag => "lag",
            WindowKind::Lead => "lead",
            WindowKind::FirstValue => "first_value",
            WindowKind::LastValue => "last_value",
            WindowKind::NthValue => "nth_value",
            WindowKind::Cluster(how) => how.name(),
            WindowKind::MarginalRelevance => "mmr",
            WindowKind::Gather => "gather",
            WindowKind::Scatter => "scatter",
            WindowKind::Running => "running",
            WindowKind::Fusion => "rrf",
            WindowKind::Facet => "facet",
            WindowKind::Aggregate(kind) => kind.definition().name,
        };
        format!("{name}({}) OVER (…)", self.show_all(&call.arguments))
    }
}
