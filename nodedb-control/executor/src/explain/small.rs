//! The `EXPLAIN` lines of a plan of the small executor.

use nodedb_bridge::plan::Source;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_planner::access::plan_ranking;
use nodedb_planner::access::selectivity::sampled_rows;
use nodedb_planner::plan::small::{Needs, Node, Ranking, Read, Step};
use nodedb_planner::small::{Request, Requests};
use nodedb_types::Result;

use super::names::Names;
use super::{Lines, index_name};
use crate::{Outline, ScanRun};

/// Writes the lines of one plan.
struct Writer<'a, 'l> {
    lines: &'a mut Lines<'l>,
    given: &'a Given<'a>,
    names: Names,
    /// The numbers of the rankings that were shown.
    rankings: Vec<u32>,
}

pub(super) fn explain(
    lines: &mut Lines<'_>,
    outline: &Outline,
    plan: &Node,
    depth: usize,
) -> Result<()> {
    let given = &Given::new(&outline.parameters, &outline.environment);
    lines.node(depth, "Small Executor".to_owned());
    let names = Names::of_small(plan);
    Writer {
        lines,
        given,
        names,
        rankings: Vec::new(),
    }
    .node(plan, false, depth + 1)
}

impl Writer<'_, '_> {
    fn list<'e>(&mut self, depth: usize, what: &str, list: impl IntoIterator<Item = &'e Expr>) {
        let folded = list
            .into_iter()
            .map(|e| self.given.fold(e.clone()).unwrap_or_else(|_| e.clone()));
        let shown = self.names.show_all(&folded.collect::<Vec<_>>());
        if !shown.is_empty() {
            self.lines.detail(depth, format!("{what}: {shown}"));
        }
    }

    fn node(&mut self, node: &Node, mut has_goal: bool, depth: usize) -> Result<()> {
        match node {
            Node::Read(read) => self.read(read, has_goal, depth)?,
            Node::Ranking(ranking) => self.ranking(ranking, depth)?,
            Node::Walk(own) => {
                let is_known = own.ends.each_ref().map(|key| !key.is_empty());
                self.lines
                    .walk(&own.walk, is_known, &self.names, &own.wanted, depth);
                self.list(
                    depth,
                    "Key",
                    own.ends.iter().flatten().map(|key| &key.outer),
                );
                has_goal = false;
            }
            Node::Values { columns, rows } if columns.is_empty() && rows.len() == 1 => {
                self.lines.node(depth, "Result".to_owned())
            }
            Node::Values { rows, .. } => {
                self.lines
                    .named(depth, "Values", format!("({} rows)", rows.len()))
            }
            Node::Table(table, _) => self.lines.named(depth, "Rows", format!("of {table:?}")),
            Node::Materialized { .. } => {
                self.lines.node(depth, "Materialize".to_owned());
                has_goal = false;
            }
            Node::Working(_) => self.lines.node(depth, "Working Table".to_owned()),
            Node::Append { order, .. } if order.is_empty() => {
                self.lines.node(depth, "Append".to_owned())
            }
            Node::Append { order, .. } => {
                self.lines.node(depth, "Merge Append".to_owned());
                self.lines
                    .detail(depth, format!("Sort Key: {}", self.names.keys(order)));
            }
            Node::Recursive { name, .. } => {
                self.lines.named(depth, "Recursive", name);
                has_goal = false;
            }
            Node::Limit { limit, offset, .. } => {
                self.lines.node(depth, "Limit".to_owned());
                self.list(depth, "Limit", limit.as_deref());
                self.list(depth, "Offset", offset.as_deref());
                has_goal = limit.is_some();
            }
            Node::Match(_, keys) => {
                self.lines.node(depth, "Hash Lookup".to_owned());
                self.list(depth, "Key", keys.iter().map(|key| &key.inner));
                self.list(depth, "Value", keys.iter().map(|key| &key.outer));
                has_goal = false;
            }
            Node::Stage { input, needs, step } => {
                has_goal &= !matches!(needs, Needs::All);
                has_goal |= matches!(needs, Needs::Prefix(_));
                let Some(title) = title(step, needs) else {
                    return self.node(input, has_goal, depth);
                };
                self.lines.node(depth, title.to_owned());
                self.details(step, needs, depth);
                if let Step::Subquery { plan, .. } = &**step {
                    self.node(input, has_goal, depth + 1)?;
                    return self.node(&plan.node, true, depth + 1);
                }
            }
        }
        node.inputs()
            .into_iter()
            .try_for_each(|input| self.node(input, has_goal, depth + 1))
    }

    fn details(&mut self, step: &Step, needs: &Needs, depth: usize) {
        match step {
            Step::Filter(condition) => self.list(depth, "Condition", [condition]),
            Step::Subquery { column, guard, .. } => {
                self.lines
                    .detail(depth, format!("Gives: {}", self.names.get(*column)));
                self.list(depth, "Only If", guard);
            }
            Step::Sort(order) => self
                .lines
                .detail(depth, format!("Sort Key: {}", self.names.keys(order))),
            Step::Aggregate { keys, .. } => {
                self.list(depth, "Group Key", keys.iter().map(|(_, e)| e))
            }
            Step::Window(calls) => {
                for (id, _) in calls {
                    self.lines
                        .detail(depth, format!("Gives: {}", self.names.get(*id)));
                }
            }
            Step::Project(_)
            | Step::Join { .. }
            | Step::Distinct(_)
            | Step::SetOperation { .. }
            | Step::Expand(_) => {}
        }
        if let Needs::Runs(keys) = needs {
            self.list(depth, "Presorted Key", keys);
        }
    }

    fn ranking(&mut self, ranking: &Ranking, depth: usize) -> Result<()> {
        let scan = &ranking.scan;
        if let Some(at) = self
            .rankings
            .iter()
            .position(|known| *known == ranking.number)
        {
            self.lines
                .named(depth, "Rows", format!("of ranking {}", at + 1));
            return Ok(());
        }
        self.rankings.push(ranking.number);
        self.lines
            .on_table(depth, "Set Query", &scan.collection, Some(&*scan.name));
        if let Some(plan) = plan_ranking(ranking.query.clone(), self.given, &Default::default())? {
            let runs = self.lines.analyzed.into_iter().flat_map(|run| &run.runs);
            let runs = Vec::from_iter(runs.filter(|run| run.scan_id == Some(scan.id)));
            self.lines.limits(plan.limit, plan.offset, depth);
            self.lines.query(
                &scan.collection,
                &plan.query,
                (!runs.is_empty()).then_some(&runs[..]),
                depth,
            );
        }
        Ok(())
    }

    /// The requests that were sent hold values of the outer rows, which the role may not be allowed to read. So only the
    /// names of their indexes are shown.
    fn read(&mut self, read: &Read, has_goal: bool, depth: usize) -> Result<()> {
        let (table, alias) = (&read.scan.collection, Some(&*read.scan.name));
        let runs = self.lines.analyzed.into_iter().flat_map(|run| &run.runs);
        let runs: Vec<&ScanRun> = runs
            .filter(|run| run.scan_id == Some(read.scan.id))
            .collect();
        let mut query = None;
        if read.lookups.is_empty() {
            let fetch =
                Requests::new(read, self.given)?.fetch(Vec::new(), has_goal.then_some(1), 1)?;
            match fetch.map(|fetch| fetch.request) {
                Some(Request::Get(get)) => {
                    self.lines.on_table(depth, "Get", table, alias);
                    self.lines
                        .detail(depth, format!("Keys: {}", get.keys.len()));
                    if let Some(filter) = &get.filter {
                        self.lines.detail(depth, format!("Filter: {filter:?}"));
                    }
                }
                Some(Request::Query(planned)) => {
                    self.lines.on_table(depth, "Set Query", table, alias);
                    query = Some(planned);
                }
                None => {
                    self.lines.on_table(depth, "Set Query", table, alias);
                    self.lines.detail(depth, "Set: no rows".to_owned());
                }
            }
        } else {
            self.lines.on_table(depth, "Lookup", table, alias);
            let all = read.lookups.iter().map(|(e, _)| e).chain(&read.conditions);
            self.list(depth, "Condition", [&Expr::all(all.cloned().collect())]);
            if !read.order.is_empty() {
                self.lines
                    .detail(depth, format!("Sort Key: {}", self.names.keys(&read.order)));
            }
        }
        let all = read.lookups.iter().map(|(e, _)| e).chain(&read.conditions);
        let all = Vec::from_iter(all.filter_map(|e| self.given.fold(e.clone()).ok()));
        // The estimate of a lookup is for one outer row, and its requests are for many.
        let comparable = if read.lookups.is_empty() {
            &runs[..]
        } else {
            &[]
        };
        self.lines.estimate(
            sampled_rows(&read.scan, &all).filter(|_| !read.scan.hints.is_copied),
            comparable,
            depth,
        );
        let is_as_sent = read.optional.is_empty() && !runs.is_empty();
        if let Some(query) = &query {
            self.lines
                .query(table, query, is_as_sent.then_some(&runs[..]), depth);
        }
        if query.is_none() || !is_as_sent {
            let indexes = self.lines.catalog.indexes_of(table);
            let sent = runs.first().and_then(|run| run.query.as_ref());
            for source in sent.into_iter().flat_map(|query| &query.sources) {
                if let Source::Index { index, .. } = source {
                    self.lines
                        .detail(depth, format!("Index: {}", index_name(&indexes, *index)));
                }
            }
            self.lines.cores(&runs, depth);
        }
        Ok(())
    }
}

/// A projection says little, so it has no title and is not shown.
fn title(step: &Step, needs: &Needs) -> Option<&'static str> {
    Some(match step {
        Step::Project(_) => return None,
        Step::Filter(_) => "Filter",
        Step::Subquery { .. } => "SubPlan",
        Step::Join { is_left: false, .. } => "Nested Loop",
        Step::Join { is_left: true, .. } => "Nested Loop Left Join",
        Step::Sort(_) if matches!(needs, Needs::Runs(_)) => "Incremental Sort",
        Step::Sort(_) => "Sort",
        Step::Distinct(_) => "Unique",
        Step::SetOperation { rule, .. } => match (rule.is_except, rule.all) {
            (false, false) => "Intersect",
            (false, true) => "Intersect All",
            (true, false) => "Except",
            (true, true) => "Except All",
        },
        Step::Aggregate { .. } => "Aggregate",
        Step::Window(_) => "WindowAgg",
        Step::Expand(_) => "ProjectSet",
    })
}
