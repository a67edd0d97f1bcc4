//! `EXPLAIN`: a plan as a tree of lines, with what the cores reported after `ANALYZE`.

mod names;
mod tree;
mod walk;

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::plan::{
    Direction, Order, Output, ScanReport, SetExpr, SetQuery, SortedKeys, Source,
};
use nodedb_types::{Collection, Index, IndexId, Result};

use crate::array::{Shape, is_tile_index};
use crate::catalog::Catalog;
use crate::plan::{GetPlan, Plan, SetPlan, WritePlan, WriteSource};
use crate::rules::slice;
use crate::{Outline, ScanRun};

/// What a run of the plan has shown.
#[derive(Debug, Default, Clone)]
pub struct Analyzed {
    /// Rows that the statement gave or changed.
    pub rows: u64,
    pub elapsed_ns: u64,
    /// What each core did for each scan.
    pub runs: Vec<ScanRun>,
}

/// The lines of `EXPLAIN`, or of `EXPLAIN ANALYZE` when the plan was run. `outline`: of its
/// relational part, see [`Plan::into_relational`]; `None` where that needs no plan.
///
/// Fails where running the plan would, for a scan that the cores cannot be asked for.
pub fn explain(
    plan: &Plan,
    outline: Option<&Outline>,
    catalog: &dyn Catalog,
    analyzed: Option<&Analyzed>,
) -> Result<Vec<String>> {
    let mut lines = Lines {
        lines: Vec::new(),
        outline,
        analyzed,
        catalog,
    };
    lines.plan(plan, 0)?;
    if let Some(run) = analyzed {
        lines.lines.push(format!("Rows: {}", run.rows));
        lines.lines.push(format!(
            "Execution Time: {:.3} ms",
            run.elapsed_ns as f64 / 1e6
        ));
    }
    Ok(lines.lines)
}

struct Lines<'a> {
    lines: Vec<String>,
    outline: Option<&'a Outline>,
    analyzed: Option<&'a Analyzed>,
    catalog: &'a dyn Catalog,
}

impl Lines<'_> {
    /// A node of the tree, as PostgreSQL indents it.
    fn node(&mut self, depth: usize, text: String) {
        self.lines.push(match depth {
            0 => text,
            _ => format!("{}->  {text}", " ".repeat(depth * 6 - 4)),
        });
    }

    /// A property of the node above it.
    fn detail(&mut self, depth: usize, text: String) {
        self.lines
            .push(format!("{}{text}", " ".repeat(depth * 6 + 2)));
    }

    fn plan(&mut self, plan: &Plan, depth: usize) -> Result<()> {
        match plan {
            Plan::Get(get) => self.get(get, depth),
            Plan::Set(set) => self.set(set, depth),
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
        self.node(depth, format!("Get on {}", plan.collection.name));
        self.detail(depth, format!("Keys: {}", plan.get.keys.len()));
        if let Some(filter) = &plan.get.filter {
            self.detail(depth, format!("Filter: {filter:?}"));
        }
    }

    fn write(&mut self, plan: &WritePlan, depth: usize) -> Result<()> {
        self.node(
            depth,
            format!("{:?} on {}", plan.command, plan.collection.name),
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
                    if let crate::plan::trigger::Input::Read(read) = input {
                        self.plan(read, depth + 1)?;
                    }
                }
            }
            WriteSource::RowByRow(rows) => {
                self.detail(depth, "Row by row, for triggers".to_owned());
                if let crate::plan::trigger::Input::Read(read) = &rows.input {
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
            Output::Rows(_) => "Set Query",
        };
        self.node(depth, format!("{what} on {}", plan.collection.name));
        self.limits(plan.limit, plan.offset, depth);
        // What a write read was read by its own rules, and was not watched.
        let watched = self.analyzed.filter(|run| !run.runs.is_empty());
        let runs: Option<Vec<&ScanRun>> = watched.map(|run| run.runs.iter().collect());
        self.query(&plan.collection, &plan.query, runs.as_deref(), depth);
    }

    fn limits(&mut self, limit: Option<u64>, offset: u64, depth: usize) {
        if let Some(limit) = limit {
            self.detail(depth, format!("Limit: {limit}"));
        }
        if offset > 0 {
            self.detail(depth, format!("Offset: {offset}"));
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
        // What was looked at would tell how many rows policies hide.
        let who = self.catalog.who();
        let runs = runs.filter(|_| !collection.policies.hold_for(&collection.access, &who));
        let indexes = self.catalog.indexes(collection.id);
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
        self.detail(depth, format!("Set: {}", set_of(&query.set)));
        let key = collection.key.first();
        let key = key.map(|key| &*collection.columns[*key].name);
        let by_keys = |op: &nodedb_bridge::op::ordered::Op| {
            let shown = IndexOp::Ordered(op.clone()).show(key.as_slice());
            format!("{shown} by keys")
        };
        for (i, source) in query.sources.iter().enumerate() {
            let mut line = match source {
                Source::Index { index, op } => {
                    format!("{} by {}", shown(*index, op), name_of(*index))
                }
                Source::Keys(op) => by_keys(op),
                Source::KeyList(list) => match list.op() {
                    Some(op) => by_keys(op),
                    None => format!("({}) by keys", collection.names_of(&collection.key)),
                },
                Source::Expression(e) => format!("{e:?} by rows"),
            };
            if let Some(runs) = runs {
                let of = |r: &ScanReport| r.sources.get(i).map_or((0, 0), |s| (s.rows, s.blocks));
                let total = runs.iter().map(|run| of(&run.report));
                let (rows, blocks) = total.fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1));
                if source.sorted_keys().iter().any(SortedKeys::is_bitmap) {
                    line.push_str(", as a roaring bitmap");
                }
                let keys = keys_sent(source, i, runs);
                let keys = keys.map_or_else(String::new, |keys| format!("keys={keys} "));
                line.push_str(&format!(" ({keys}rows={rows} blocks={blocks})"));
            }
            self.detail(depth, format!("Source {}: {line}", i + 1));
        }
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
                *loops += 1;
            };
            let entry = cores.entry(report.core).and_modify(add);
            entry.or_insert_with(|| (report.clone(), 1));
        }
        for (report, loops) in cores.values() {
            self.core(report, *loops, depth);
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
        self.detail(depth, line);
    }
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
            ..
        } => {
            let within = within
                .as_ref()
                .map(|op| format!(" within {}", shown(*index, op)));
            let within = within.unwrap_or_default();
            format!("{}, {}{within}", name_of(*index), word(direction))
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
