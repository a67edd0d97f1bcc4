//! The `EXPLAIN` lines of a relational plan: each operator, and the set query of each scan.

use nodedb_bridge::plan::{Order, Output};
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{JoinKind, Rel, Scan, SetKind};
use nodedb_planner::access::selectivity::sampled_rows;
use nodedb_planner::relational::{Wanted, of_inputs};
use nodedb_types::Result;

use super::names::Names;
use super::{Lines, index_name};
use crate::run::outline::{Asked, Planned, ScanOutline};
use crate::run::probe::ahead;
use crate::run::uses_tree;
use crate::{Outline, ScanRun};

struct Tree<'a> {
    outline: &'a Outline,
    plan: &'a Planned,
    names: Names,
    /// Parts that have been shown.
    parts: Vec<bool>,
}

impl Lines<'_> {
    pub(super) fn relational(&mut self, outline: &Outline, mut depth: usize) -> Result<()> {
        if let Some(plan) = outline.ran.get().unwrap_or(&outline.small) {
            return super::small::explain(self, outline, plan, depth);
        }
        if outline.small.is_some() {
            self.named(
                depth,
                "General Executor",
                "after the small executor gave up",
            );
            depth += 1;
        }
        for (number, plan) in (1..).zip(&outline.ahead) {
            self.named(depth, "InitPlan", number);
            self.planned(outline, plan, depth + 1)?;
        }
        self.planned(outline, &outline.query, depth)
    }

    fn planned(&mut self, outline: &Outline, plan: &Planned, depth: usize) -> Result<()> {
        let mut tree = Tree {
            outline,
            plan,
            names: Names::of(&plan.graph),
            parts: vec![false; plan.graph.parts.len()],
        };
        self.rel(&mut tree, &plan.graph.root, &plan.wanted, depth)
    }

    fn rel(&mut self, tree: &mut Tree, rel: &Rel, wanted: &Wanted, depth: usize) -> Result<()> {
        if matches!(rel, Rel::Limit { .. } | Rel::Aggregate { .. })
            && let Some((scan, scan_outline)) = tree.outline.whole(rel)?
        {
            let mut conditions = Vec::new();
            conditions_below(rel, &mut conditions);
            self.scan_outline(tree, scan, scan_outline, &conditions, depth);
            return Ok(());
        }
        let show = |e: &Expr| tree.names.show(e);
        match rel {
            Rel::Scan(scan) => {
                let scan_outline = tree.outline.scan_outline(scan, Vec::new(), wanted)?;
                self.scan_outline(tree, scan, scan_outline, &[], depth);
            }
            Rel::Filter { input, predicate } => {
                if let Rel::Scan(scan) = &**input {
                    let conditions = predicate.clone().conjuncts();
                    let scan_outline =
                        tree.outline
                            .scan_outline(scan, conditions.clone(), wanted)?;
                    self.scan_outline(tree, scan, scan_outline, &conditions, depth);
                    return Ok(());
                }
                self.node(depth, "Filter".to_owned());
                self.detail(depth, format!("Condition: {}", show(predicate)));
            }
            // A projection says little; its input is shown instead.
            Rel::Project { input, .. } => {
                return self.rel(tree, input, &of_inputs(rel, wanted)[0], depth);
            }
            Rel::Virtual { table, .. } => {
                let what = match table.table.pieces(&[]) {
                    Some(_) => "File",
                    None => "Catalog Table",
                };
                self.named(depth, what, format!("{table:?}"));
            }
            Rel::Values { columns, rows } if columns.is_empty() && rows.len() == 1 => {
                self.node(depth, "Result".to_owned());
            }
            Rel::Values { rows, .. } => {
                self.named(depth, "Values", format!("({} rows)", rows.len()))
            }
            Rel::Join { kind, on, left, .. } => {
                let is_cross = *on == Expr::bool(true);
                let what = match kind {
                    JoinKind::Inner if is_cross => "Cross Join",
                    JoinKind::Inner => "Inner Join",
                    JoinKind::Left => "Left Join",
                    JoinKind::Right => "Right Join",
                    JoinKind::Full => "Full Join",
                    JoinKind::Semi => "Semi Join",
                    JoinKind::Anti => "Anti Join",
                    JoinKind::Single => "Left Join (at most one match)",
                };
                self.node(depth, what.to_owned());
                if !is_cross {
                    self.detail(depth, format!("Condition: {}", show(on)));
                }
                self.join_method(depth, left, on);
                self.estimate(
                    has_sample(rel).then(|| tree.plan.graph.size(rel)),
                    &[],
                    depth,
                );
            }
            Rel::Mark {
                column,
                on,
                compare,
                ..
            } => {
                let compare = compare
                    .iter()
                    .map(|(op, l, r)| Expr::Compare(*op, Box::new(l.clone()), Box::new(r.clone())));
                let mut all = on.clone().conjuncts();
                all.retain(|e| *e != Expr::bool(true));
                all.extend(compare);
                self.node(depth, "Mark Join".to_owned());
                self.detail(depth, format!("Gives: {}", tree.names.get(*column)));
                if !all.is_empty() {
                    self.detail(depth, format!("Condition: {}", show(&Expr::all(all))));
                }
            }
            Rel::Aggregate { keys, .. } => {
                self.node(depth, "Aggregate".to_owned());
                if !keys.is_empty() {
                    let shown = tree.names.show_all(keys.iter().map(|(_, e)| e));
                    self.detail(depth, format!("Group Key: {shown}"));
                }
            }
            Rel::Window { calls, .. } => {
                self.node(depth, "WindowAgg".to_owned());
                for (id, _) in calls {
                    self.detail(depth, format!("Gives: {}", tree.names.get(*id)));
                }
            }
            Rel::Sort { keys, .. } => {
                self.node(depth, "Sort".to_owned());
                self.detail(depth, format!("Sort Key: {}", tree.names.keys(keys)));
            }
            Rel::Limit { limit, offset, .. } => {
                self.node(depth, "Limit".to_owned());
                for (what, e) in [("Limit", limit), ("Offset", offset)] {
                    if let Some(e) = e {
                        self.detail(depth, format!("{what}: {}", show(e)));
                    }
                }
            }
            Rel::Distinct { .. } => self.node(depth, "Unique".to_owned()),
            Rel::SetOperation { kind, all, .. } => {
                let what = match (kind, all) {
                    (SetKind::Union, true) => "Append".to_owned(),
                    (kind, true) => format!("{kind:?} All"),
                    (kind, false) => format!("{kind:?}"),
                };
                self.node(depth, what);
            }
            Rel::Recursive { name, .. } => self.named(depth, "Recursive", name),
            Rel::Working { name, .. } => self.named(depth, "Working Table", name),
            Rel::Walk(walk) => self.walk(walk, walk.seeded_ends(), &tree.names, wanted, depth),
            Rel::Expand { .. } => self.expansion(tree, rel, depth)?,
            Rel::Algorithm { call, .. } => {
                let (name, graph) = (call.algorithm.name, &call.graph);
                self.named(depth, "Graph Algorithm", format!("{name} on {graph}"));
            }
            Rel::Materialized { .. } => self.node(depth, "Materialize".to_owned()),
            Rel::Series { .. } => self.node(depth, "Function generate_series".to_owned()),
            Rel::Shared { part, .. } => {
                if std::mem::replace(&mut tree.parts[*part], true) {
                    self.named(depth, "Shared Rows", format!("{}, as above", part + 1));
                    return Ok(());
                }
                self.named(depth, "Shared Rows", part + 1);
                let plan = tree.plan;
                let (rel, wanted) = (&plan.graph.parts[*part].rel, &plan.parts[*part]);
                return self.rel(tree, rel, wanted, depth + 1);
            }
        }
        if let Some((scan, scan_outline)) = tree.outline.groups(rel, wanted)? {
            let mut conditions = Vec::new();
            conditions_below(rel, &mut conditions);
            self.scan_outline(tree, scan, scan_outline, &conditions, depth + 1);
            return Ok(());
        }
        for (input, wanted) in rel.inputs().into_iter().zip(&of_inputs(rel, wanted)) {
            self.rel(tree, input, wanted, depth + 1)?;
        }
        Ok(())
    }

    fn expansion(&mut self, tree: &Tree, rel: &Rel, depth: usize) -> Result<()> {
        let Some(outline) = rel.subplan().and_then(|plan| tree.outline.of_subplan(plan)) else {
            self.node(depth, "ProjectSet".to_owned());
            return Ok(());
        };
        self.node(depth, "Search for Each Row".to_owned());
        self.relational(outline, depth + 1)
    }

    fn join_method(&mut self, depth: usize, left: &Rel, on: &Expr) {
        let own = left.columns();
        if uses_tree(on, &|id| own.iter().any(|(known, _)| *known == id)) {
            self.detail(
                depth,
                "Pairs: from an R-tree of the smaller side".to_owned(),
            );
        }
    }

    /// What is asked of the cores, and what they did.
    fn scan_outline(
        &mut self,
        tree: &Tree,
        scan: &Scan,
        scan_outline: ScanOutline,
        conditions: &[Expr],
        depth: usize,
    ) {
        let table = &scan.collection;
        let mut runs: Vec<&ScanRun> = self
            .analyzed
            .iter()
            .flat_map(|run| &run.runs)
            .filter(|run| run.scan_id == Some(scan.id))
            .collect();
        runs.sort_by_key(|run| run.report.core);
        let what = match &scan_outline.asked {
            Asked::Query(query) if matches!(query.output, Output::Count) => "Count",
            Asked::Query(query) if matches!(query.output, Output::Groups(_)) => "Partial Aggregate",
            Asked::Query(_) => "Set Query",
            Asked::Keys(_) => "Get",
        };
        self.on_table(depth, what, table, Some(&scan.name));
        self.limits(scan_outline.limit, scan_outline.offset, depth);
        self.estimate(sampled_rows(scan, conditions), &runs, depth);
        if !scan_outline.rest.is_empty() {
            let rest = Expr::all(scan_outline.rest.clone());
            self.detail(depth, format!("Condition: {}", tree.names.show(&rest)));
        }
        // A value that is not known yet stands in the conditions as such. What was run knows it.
        let has_open = |e: &Expr| e.any(|part| ahead(part).is_some());
        let is_open = conditions.iter().any(has_open);
        match (
            runs.first().and_then(|run| run.query.clone()),
            scan_outline.asked,
        ) {
            (Some(query), _) => self.query(&scan.collection, &query, Some(&runs), depth),
            (None, Asked::Query(query))
                if !is_open && !scan_outline.is_guessed && runs.is_empty() =>
            {
                self.query(&scan.collection, &query, None, depth);
            }
            (None, asked) => {
                if let Asked::Query(query) = &asked
                    && let Order::Rank(spec) = &query.order
                    && let Some(index) = spec.index
                {
                    let indexes = self.catalog.indexes_of(&scan.collection);
                    let index = index_name(&indexes, index);
                    self.detail(depth, format!("Order: ranked by {index}"));
                }
                if let Asked::Keys(get) = &asked {
                    self.detail(depth, format!("Keys: {}", get.keys.len()));
                }
                if is_open {
                    let shown = tree.names.show(&Expr::all(conditions.to_vec()));
                    self.detail(depth, format!("Set: {shown}"));
                }
                self.cores(&runs, depth);
            }
        }
    }
}

/// Whether any table below an operator has a sample.
fn has_sample(rel: &Rel) -> bool {
    match rel {
        Rel::Scan(scan) => sampled_rows(scan, &[]).is_some(),
        other => other.inputs().into_iter().any(has_sample),
    }
}

/// The conditions of a chain of operators.
fn conditions_below(rel: &Rel, found: &mut Vec<Expr>) {
    if let Rel::Filter { predicate, .. } = rel {
        found.extend(predicate.clone().conjuncts());
    }
    for input in rel.inputs() {
        conditions_below(input, found);
    }
}
