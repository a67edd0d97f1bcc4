//! `EXPLAIN`: a plan as a tree of lines or as JSON, with what the cores reported after `ANALYZE`.

mod json;
mod markup;
mod names;
mod small;
mod tree;
mod walk;

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::plan::{
    Direction, Order, Output, ScanReport, SetExpr, SetQuery, SortedKeys, Source, SourceReport,
};
use nodedb_expr::array::{Shape, is_tile_index};
use nodedb_expr::catalog::Catalog;
use nodedb_planner::access::slice;
use nodedb_planner::plan::{GetPlan, Plan, SetPlan, WritePlan, WriteSource};
use nodedb_types::{Collection, Index, IndexId, Result};
use serde_json::{Value as Json, json};

use crate::{Outline, ScanRun};

/// The measurements from running a plan for `EXPLAIN ANALYZE`.
#[derive(Debug, Default, Clone)]
pub struct Analyzed {
    /// The number of rows that the statement returned or changed.
    pub rows: u64,
    /// The number of rows and index entries that the statement examined. `None` if the role must not see it.
    pub examined: Option<u64>,
    pub elapsed_ns: u64,
    /// The statistics of the plan's table scans, with one entry for each scan on each core.
    pub runs: Vec<ScanRun>,
}

/// Asks `EXPLAIN` to show the estimated rows of operators whose tables have samples.
#[derive(Clone, Copy)]
pub struct Estimates {
    /// The estimate for a plan that is a single set query.
    pub of_set_query: Option<f64>,
}

/// The output of `EXPLAIN` for a plan, both as text lines and as JSON nodes.
#[derive(Default)]
pub struct Explained {
    /// The lines of `EXPLAIN` output in the text format.
    pub lines: Vec<String>,
    /// The nodes in the same order, each with its depth.
    nodes: Vec<(usize, json::Members)>,
}

impl Explained {
    /// Appends the `EXPLAIN` output of a subplan that runs before the main statement, such as a write in `WITH`. It is
    /// shown indented under `title`. `kind` is its node type in the JSON format, such as `InitPlan`.
    pub fn add_part(&mut self, kind: &str, title: String, part: Explained) {
        self.add_node(0, kind, &title);
        self.lines.push(title);
        self.lines
            .extend(part.lines.into_iter().map(|line| format!("  {line}")));
        self.nodes.extend(
            part.nodes
                .into_iter()
                .map(|(depth, node)| (depth + 1, node)),
        );
    }

    /// Appends `rest`, the `EXPLAIN` output of the main statement. Call it after adding the subplans that run first, such
    /// as writes in a `WITH` clause.
    pub fn add(&mut self, rest: Explained) {
        self.lines.extend(rest.lines);
        self.nodes.extend(rest.nodes);
    }

    /// Appends the lines with the rows and the time of a whole statement.
    pub fn add_totals(&mut self, run: &Analyzed) {
        self.lines.push(format!("Rows: {}", run.rows));
        let examined = run.examined.map(|rows| format!("Rows Examined: {rows}"));
        self.lines.extend(examined);
        let elapsed_ms = run.elapsed_ns as f64 / 1e6;
        self.lines
            .push(format!("Execution Time: {elapsed_ms:.3} ms"));
    }

    fn add_node(&mut self, depth: usize, kind: &str, title: &str) {
        let members = [
            ("Node Type", kind.into()),
            ("Title", title.into()),
            ("Details", json!([])),
        ];
        let members = members.map(|(name, value)| (name.to_owned(), value));
        self.nodes.push((depth, members.into_iter().collect()));
    }

    /// Returns the output of `EXPLAIN (FORMAT JSON)` as text.
    pub fn json(self, analyzed: Option<&Analyzed>) -> String {
        format!("{:#}", json::document(self.nodes, analyzed))
    }

    /// Returns the document of [`Explained::json`] as XML.
    pub fn xml(self, analyzed: Option<&Analyzed>) -> String {
        markup::xml(&json::document(self.nodes, analyzed))
    }

    /// Returns the document of [`Explained::json`] as YAML.
    pub fn yaml(self, analyzed: Option<&Analyzed>) -> String {
        markup::yaml(&json::document(self.nodes, analyzed))
    }
}

/// Builds the output of `EXPLAIN`, or of `EXPLAIN ANALYZE` if the plan was run. `outline` describes the plan's relational
/// part (see [`Plan::into_relational`]), and is `None` if that part needs no plan.
///
/// Fails, as running the plan would, if a scan cannot be turned into a request to the cores.
pub fn explain(
    plan: &Plan,
    outline: Option<&Outline>,
    catalog: &dyn Catalog,
    analyzed: Option<&Analyzed>,
    estimates: Option<Estimates>,
) -> Result<Explained> {
    let mut lines = Lines {
        shown: Explained::default(),
        outline,
        analyzed,
        estimates,
        catalog,
    };
    lines.plan(plan, 0)?;
    if let Some(run) = analyzed {
        lines.shown.add_totals(run);
    }
    Ok(lines.shown)
}

struct Lines<'a> {
    shown: Explained,
    outline: Option<&'a Outline>,
    analyzed: Option<&'a Analyzed>,
    estimates: Option<Estimates>,
    catalog: &'a dyn Catalog,
}

impl Lines<'_> {
    /// A node of the tree, as PostgreSQL indents it.
    fn node(&mut self, depth: usize, text: String) {
        self.titled(depth, &text, &text);
    }

    /// A node whose title says more than its kind.
    fn named(&mut self, depth: usize, kind: &str, rest: impl std::fmt::Display) {
        self.titled(depth, kind, &format!("{kind} {rest}"));
    }

    fn titled(&mut self, depth: usize, kind: &str, title: &str) {
        self.shown.add_node(depth, kind, title);
        self.shown.lines.push(match depth {
            0 => title.to_owned(),
            _ => format!("{}->  {title}", " ".repeat(depth * 6 - 4)),
        });
    }

    /// A node that works on a table.
    fn on_table(&mut self, depth: usize, kind: &str, table: &Collection, alias: Option<&str>) {
        let own: &str = &table.name;
        match alias.filter(|alias| *alias != own) {
            Some(alias) => self.named(depth, kind, format!("on {} {alias}", table.name)),
            None => self.named(depth, kind, format!("on {}", table.name)),
        }
        self.member("Relation Name", own);
        self.member("Schema", table.name.schema());
        self.member("Alias", alias.unwrap_or(own));
        self.member("Table Engine", table.engine.name());
    }

    /// A member of the last node in JSON.
    fn member(&mut self, name: &str, value: impl Into<Json>) {
        if let Some((_, node)) = self.shown.nodes.last_mut() {
            node.insert(name.to_owned(), value.into());
        }
    }

    /// A property of the node above it.
    fn detail(&mut self, depth: usize, text: String) {
        self.line(depth, &text);
        let node = self.shown.nodes.last_mut();
        if let Some(Json::Array(details)) = node.and_then(|(_, node)| node.get_mut("Details")) {
            details.push(text.into());
        }
    }

    /// Adds a property line to the text output only. It is for properties that have their own members in the JSON output.
    fn line(&mut self, depth: usize, text: &str) {
        let indent = " ".repeat(depth * 6 + 2);
        self.shown.lines.push(format!("{indent}{text}"));
    }

    /// Shows the estimate of the last node, beside the rows that the cores have found in `runs` if they looked for all.
    fn estimate(&mut self, rows: Option<f64>, runs: &[&ScanRun], depth: usize) {
        let Some(rows) = self.estimates.and(rows).map(|rows| rows.round() as u64) else {
            return;
        };
        self.member("Plan Rows", rows);
        let found = |run: &&ScanRun| {
            let (limit, fetched) = (
                run.query.as_ref().and_then(|query| query.limit),
                run.report.rows_fetched,
            );
            let is_complete =
                run.report.rows_from_index == 0 && limit.is_some_and(|limit| fetched < limit);
            run.report.set_rows.or(is_complete.then_some(fetched))
        };
        let mut line = format!("Estimated Rows: {rows}");
        if let Some(actual) = runs
            .iter()
            .map(found)
            .sum::<Option<u64>>()
            .filter(|_| !runs.is_empty())
        {
            self.member("Actual Rows", actual);
            line += &format!(" (actual {actual})");
        }
        self.line(depth, &line);
    }

    fn plan(&mut self, plan: &Plan, depth: usize) -> Result<()> {
        match plan {
            Plan::Get(get) => self.get(get, depth),
            Plan::Set(set) => self.set(set, depth),
            Plan::Cached(plan) => return self.plan(&plan.plan_again()?, depth),
            Plan::Relational(_) => match self.outline {
                Some(outline) => return self.relational(outline, depth),
                None => self.node(depth, "Result".to_owned()),
            },
            Plan::Write(write) => return self.write(write, depth),
            Plan::Lock(lock) => {
                self.node(depth, "LockRows".to_owned());
                return self.plan(&lock.read(lock.limit)?, depth + 1);
            }
        }
        Ok(())
    }

    fn get(&mut self, plan: &GetPlan, depth: usize) {
        self.on_table(depth, "Get", &plan.collection, None);
        self.detail(depth, format!("Keys: {}", plan.get.keys.len()));
        if let Some(filter) = &plan.get.filter {
            self.detail(depth, format!("Filter: {filter:?}"));
        }
    }

    fn write(&mut self, plan: &WritePlan, depth: usize) -> Result<()> {
        self.on_table(
            depth,
            &format!("{:?}", plan.command),
            &plan.collection,
            None,
        );
        match &plan.source {
            WriteSource::Keyed(rows) => self.detail(depth, format!("Keys: {}", rows.len())),
            WriteSource::Read { read, .. } => self.plan(read, depth + 1)?,
            WriteSource::Ready { .. } => {}
            WriteSource::Partitions(write) => {
                write
                    .plans
                    .iter()
                    .try_for_each(|own| self.write(own, depth + 1))?;
                for input in write
                    .updated
                    .iter()
                    .map(|(_, input)| input)
                    .chain(&write.inserted)
                {
                    if let nodedb_planner::plan::trigger::Input::Read(read) = input {
                        self.plan(read, depth + 1)?;
                    }
                }
            }
            WriteSource::RowByRow(rows) => {
                self.detail(depth, "Row by row, for triggers".to_owned());
                if let nodedb_planner::plan::trigger::Input::Read(read) = &rows.input {
                    self.plan(read, depth + 1)?;
                }
            }
        }
        Ok(())
    }

    fn set(&mut self, plan: &SetPlan, depth: usize) {
        let what = match plan.query.output {
            Output::Count => "Count",
            Output::Groups(_) => "Partial Aggregate",
            Output::Rows(_) | Output::SortKeys => "Set Query",
        };
        self.on_table(depth, what, &plan.collection, None);
        self.limits(plan.limit, plan.offset, depth);
        // What a write read was read by its own rules, and was not watched.
        let watched = self.analyzed.filter(|run| !run.runs.is_empty());
        let runs: Option<Vec<&ScanRun>> = watched.map(|run| run.runs.iter().collect());
        let rows = self.estimates.and_then(|own| own.of_set_query);
        self.estimate(rows, runs.as_deref().unwrap_or_default(), depth);
        self.query(&plan.collection, &plan.query, runs.as_deref(), depth);
    }

    fn limits(&mut self, limit: Option<u64>, offset: u64, depth: usize) {
        if let Some(limit) = limit {
            self.detail(depth, format!("Limit: {limit}"));
            self.member("Limit", limit);
        }
        if offset > 0 {
            self.detail(depth, format!("Offset: {offset}"));
            self.member("Offset", offset);
        }
    }

    /// How a set query is answered, and what each core did for it where it was run.
    fn query(
        &mut self,
        collection: &Collection,
        query: &SetQuery,
        runs: Option<&[&ScanRun]>,
        depth: usize,
    ) {
        let indexes = self.catalog.indexes_of(collection);
        let name_of = |id| index_name(&indexes, id);
        let shown = |id: IndexId, op: &IndexOp| {
            let found = indexes.iter().find(|i| i.id == id);
            if found.is_some_and(|index| is_tile_index(collection, index))
                && let Some(tiles) = Shape::of(collection).and_then(|shape| slice::show(&shape, op))
            {
                return tiles;
            }
            let columns = found.iter().flat_map(|i| &i.columns);
            let columns = columns.map(|c| &*collection.columns[*c].name);
            op.show(&columns.collect::<Vec<_>>())
        };
        if let Some(order) = order_of(query, &name_of, &shown) {
            self.detail(depth, format!("Order: {order}"));
        }
        if let Order::Rank(spec) = &query.order {
            let ranking = json!({"By": spec.rank.show(), "Engine": "rows"});
            self.member("Ranking", by_index(ranking, &indexes, spec.index));
        }
        self.detail(depth, format!("Set: {}", set_of(&query.set)));
        self.member("Set", json::set(&query.set));
        let key = Vec::from_iter(
            collection
                .key
                .iter()
                .map(|at| &*collection.columns[*at].name),
        );
        let of_keys =
            |op: &nodedb_bridge::op::ordered::Op| IndexOp::Ordered(op.clone()).show(key.as_slice());
        let mut sources = Vec::new();
        for (i, source) in query.sources.iter().enumerate() {
            let (condition, by, index) = match source {
                Source::Index { index, op } => (shown(*index, op), name_of(*index), Some(*index)),
                Source::Keys(op) => (of_keys(op), "keys".to_owned(), None),
                Source::KeyList(list) => {
                    let all = || format!("({})", collection.names_of(&collection.key));
                    (list.op().map_or_else(all, of_keys), "keys".to_owned(), None)
                }
                Source::RowIds(_) => ("ctid".to_owned(), "row ids".to_owned(), None),
                Source::Expression(e) => (format!("{e:?}"), "rows".to_owned(), None),
            };
            let mut line = format!("Source {}: {condition} by {by}", i + 1);
            let members = json!({"Source": i + 1, "Condition": condition, "Engine": by});
            let mut members = by_index(members, &indexes, index);
            if let Some(runs) = runs {
                let total = total_of(i, runs);
                json::measured(&mut members, &total);
                if source.sorted_keys().iter().any(SortedKeys::is_bitmap) {
                    line.push_str(", as a roaring bitmap");
                }
                let keys =
                    keys_sent(source, i, runs).inspect(|keys| members["Keys"] = (*keys).into());
                let keys = keys.map_or_else(String::new, |keys| format!("keys={keys} "));
                line.push_str(&format!(
                    " ({keys}rows={} blocks={})",
                    total.rows, total.blocks
                ));
            }
            self.line(depth, &line);
            sources.push(members);
        }
        self.member("Sources", sources);
        self.cores(runs.unwrap_or_default(), depth);
    }

    /// What each core did. A scan that ran several times, as in a recursion, has the sums.
    fn cores(&mut self, runs: &[&ScanRun], depth: usize) {
        let mut cores: BTreeMap<u16, (ScanReport, usize)> = BTreeMap::new();
        for ScanRun { report, .. } in runs {
            let add = |(sum, loops): &mut (ScanReport, usize)| {
                sum.set_rows = sum.set_rows.zip(report.set_rows).map(|(a, b)| a + b);
                sum.rows_fetched += report.rows_fetched;
                sum.rows_from_index += report.rows_from_index;
                sum.rows_examined += report.rows_examined;
                sum.cpu_ns += report.cpu_ns;
                for (sum, source) in sum.sources.iter_mut().zip(&report.sources) {
                    sum.add(source);
                }
                *loops += 1;
            };
            let entry = cores.entry(report.core).and_modify(add);
            entry.or_insert_with(|| (report.clone(), 1));
        }
        for (report, loops) in cores.values() {
            self.core(report, *loops, depth);
        }
        if let Some((_, node)) = self.shown.nodes.last_mut().filter(|_| !cores.is_empty()) {
            json::cores(node, &cores);
        }
    }

    fn core(&mut self, report: &ScanReport, loops: usize, depth: usize) {
        let mut line = format!("Core {}:", report.core);
        if let Some(rows) = report.set_rows {
            let reused = if report.is_set_reused {
                " (reused)"
            } else {
                ""
            };
            line.push_str(&format!(" set of {rows} rows{reused},"));
        }
        if let Some(ranking) = &report.ranking {
            line.push_str(&format!(" {ranking},"));
        }
        if loops > 1 {
            line.push_str(&format!(" loops={loops}"));
        }
        if report.rows_from_index > 0 {
            line.push_str(&format!(" index_only={}", report.rows_from_index));
        }
        line.push_str(&format!(
            " fetched={} examined={} cpu={:.3} ms",
            report.rows_fetched,
            report.rows_examined,
            report.cpu_ns as f64 / 1e6
        ));
        self.line(depth, &line);
    }
}

/// The sums of the source at a position over all runs, with its step on the core that has most rows.
fn total_of(at: usize, runs: &[&ScanRun]) -> SourceReport {
    let largest = runs.iter().max_by_key(|run| run.report.table_rows);
    let own = largest.and_then(|run| run.report.sources.get(at));
    let mut total = SourceReport {
        step: own.map_or(at + 1, |own| own.step),
        ..SourceReport::default()
    };
    for source in runs.iter().filter_map(|run| run.report.sources.get(at)) {
        total.add(source);
    }
    total
}

/// An object with the name and the method of the index that answers, if there is one.
fn by_index(mut object: Json, indexes: &[Arc<Index>], id: Option<IndexId>) -> Json {
    if let Some(index) = indexes.iter().find(|index| Some(index.id) == id) {
        object["Engine"] = index.method.to_string().into();
        object["Index Name"] = index.name.to_string().into();
    }
    object
}

/// The keys that the source at a position carried to the cores, in all runs of its scan.
fn keys_sent(source: &Source, at: usize, runs: &[&ScanRun]) -> Option<usize> {
    source.sorted_keys().first()?;
    let core = runs.first()?.report.core;
    let of_run = |run: &&ScanRun| match &run.query {
        Some(query) => query.sources.get(at).map_or(0, Source::key_count),
        None => source.key_count(),
    };
    let of_core = runs.iter().filter(|run| run.report.core == core);
    Some(of_core.map(of_run).sum())
}

/// An index and its method.
fn index_name(indexes: &[Arc<Index>], id: IndexId) -> String {
    let found = indexes.iter().find(|i| i.id == id);
    found.map_or_else(|| "?".to_owned(), |i| format!("{} ({})", i.name, i.method))
}

fn order_of(
    query: &SetQuery,
    name_of: &dyn Fn(IndexId) -> String,
    shown: &dyn Fn(IndexId, &IndexOp) -> String,
) -> Option<String> {
    let word = |direction: &Direction| match direction {
        Direction::Ascending => "ascending",
        Direction::Descending => "descending",
    };
    Some(match &query.order {
        Order::Any => return None,
        Order::Key(direction) => format!("key, {}", word(direction)),
        Order::Index {
            index,
            direction,
            within,
            ties,
            ..
        } => {
            let name = index.map_or_else(|| "key prefix".to_owned(), name_of);
            let mut text = format!("{name}, {}", word(direction));
            if let (Some(index), Some(op)) = (index, within) {
                text += &format!(" within {}", shown(*index, &IndexOp::Ordered(op.clone())));
            }
            if matches!(ties, nodedb_bridge::plan::Ties::By(columns) if !columns.is_empty()) {
                text += ", then an incremental sort";
            }
            text
        }
        Order::Rank(spec) => {
            let by = match spec.index {
                Some(index) => name_of(index),
                None => "the rows' column".to_owned(),
            };
            format!("{}, ranked by {by}", spec.rank.show())
        }
    })
}

fn set_of(set: &SetExpr) -> String {
    let list = |sets: &[SetExpr], word: &str| {
        let shown: Vec<String> = sets.iter().map(set_of).collect();
        format!("({})", shown.join(word))
    };
    match set {
        SetExpr::All => "all rows".to_owned(),
        SetExpr::Nothing => "no rows".to_owned(),
        SetExpr::Source(i) => format!("{}", i + 1),
        SetExpr::And(sets) => list(sets, " AND "),
        SetExpr::Or(sets) => list(sets, " OR "),
        SetExpr::Not(set) => format!("NOT {}", set_of(set)),
        SetExpr::IsUnknown(set) => format!("{} IS UNKNOWN", set_of(set)),
    }
}
