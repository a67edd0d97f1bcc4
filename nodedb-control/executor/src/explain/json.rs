//! `EXPLAIN (FORMAT JSON)`: the nodes of the text form as a tree, with the sets of each scan as numbers.
//!
//! The outer shape and the style of names are PostgreSQL's. Times are milliseconds.

use std::collections::BTreeMap;

use nodedb_bridge::plan::{ScanReport, SetExpr, SourceReport};
use serde_json::{Map, Value as Json, json};

use super::Analyzed;

pub(super) type Members = Map<String, Json>;

/// Builds the JSON document of a plan. `nodes` are in the order of the text output, each with its depth. If there are
/// several roots, the last is the main plan, and the others, which run before it, become its first children.
pub(super) fn document(nodes: Vec<(usize, Members)>, analyzed: Option<&Analyzed>) -> Json {
    // From the last node to the first, so that all children of a node are finished before it.
    let mut finished: Vec<(usize, Json)> = Vec::new();
    for (depth, mut members) in nodes.into_iter().rev() {
        let mut children = Vec::new();
        while let Some((_, child)) = finished.pop_if(|(own, _)| *own > depth) {
            children.push(child);
        }
        members.insert("Plans".to_owned(), children.into());
        finished.push((depth, members.into()));
    }
    let mut roots = finished.into_iter().map(|(_, root)| root);
    let mut root = roots.next().unwrap_or_default();
    if let Some(children) = root["Plans"].as_array_mut() {
        children.splice(0..0, roots.rev());
    }
    let mut top = json!({ "Plan": root });
    if let Some(run) = analyzed {
        top["Rows"] = run.rows.into();
        if let Some(rows) = run.examined {
            top["Rows Examined"] = rows.into();
        }
        top["Execution Time"] = milliseconds(run.elapsed_ns);
    }
    json!([top])
}

fn milliseconds(ns: u64) -> Json {
    ((ns as f64 / 1e3).round() / 1e3).into()
}

pub(super) fn set(of: &SetExpr) -> Json {
    let all = |sets: &[SetExpr]| sets.iter().map(set).collect::<Vec<_>>();
    match of {
        SetExpr::All => "All".into(),
        SetExpr::Nothing => "Nothing".into(),
        SetExpr::Source(at) => (at + 1).into(),
        SetExpr::And(sets) => json!({ "And": all(sets) }),
        SetExpr::Or(sets) => json!({ "Or": all(sets) }),
        SetExpr::Not(inner) => json!({ "Not": set(inner) }),
        SetExpr::IsUnknown(inner) => json!({ "Is Unknown": set(inner) }),
    }
}

/// Adds the `EXPLAIN ANALYZE` measurements of one source (a predicate of a set query) to the source's JSON object.
pub(super) fn measured(source: &mut Json, report: &SourceReport) {
    source["Step"] = report.step.into();
    source["Rows"] = report.rows.into();
    source["Rows Kept"] = report.rows_kept.into();
    source["Blocks"] = report.blocks.into();
    source["CPU Time"] = milliseconds(report.cpu_ns);
}

/// Adds per-core statistics to a scan's node in the JSON output of `EXPLAIN`. For each core, `cores` has the totals over
/// all executions of the scan, and the number of executions.
pub(super) fn cores(node: &mut Members, cores: &BTreeMap<u16, (ScanReport, usize)>) {
    let source = |(report, number): (&SourceReport, usize)| {
        let mut source = json!({ "Source": number });
        measured(&mut source, report);
        source
    };
    let core = |(report, loops): &(ScanReport, usize)| {
        let mut core = json!({
            "Core": report.core,
            "Loops": loops,
            "Table Rows": report.table_rows,
            "Set Reused": report.is_set_reused,
            "Rows Fetched": report.rows_fetched,
            "Rows Examined": report.rows_examined,
            "Rows From Index": report.rows_from_index,
            "CPU Time": milliseconds(report.cpu_ns),
            "Sources": report.sources.iter().zip(1..).map(source).collect::<Json>(),
        });
        if let Some(rows) = report.set_rows {
            core["Set Rows"] = rows.into();
        }
        if let Some(ranking) = &report.ranking {
            core["Ranking"] = ranking.as_str().into();
        }
        core
    };
    let reports = || cores.values().map(|(report, _)| report);
    let table_rows: u64 = reports().map(|report| report.table_rows).sum();
    node.insert("Table Rows".to_owned(), table_rows.into());
    if let Some(rows) = reports().map(|report| report.set_rows).sum::<Option<u64>>() {
        node.insert("Set Rows".to_owned(), rows.into());
    }
    node.insert("Cores".to_owned(), cores.values().map(core).collect());
}
