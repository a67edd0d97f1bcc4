//! The query task: runs a set query and sends the frames of its reply.

use std::rc::Rc;

use nodedb_bridge::expression::Input;
use nodedb_bridge::op::IndexRank;
use nodedb_bridge::op::vector::{RecallSample, Search};
use nodedb_bridge::plan::{
    Grouping, Order, Output, OutputColumn, RankSpec, ScanReport, SetExpr, SetQuery, Source,
    SourceReport, Top,
};
use nodedb_bridge::reply::Frame;
use nodedb_types::limits::EXPRESSION_ROWS_MAX;
use nodedb_types::{Collection, Failure, Result};

use super::columns::ROWS_MAX;
use super::context::Context;
use super::copies::{self, Lookup};
use super::filter::Filters;
use super::group::{Conditions, GroupInputs, Groups};
use super::part::Part;
use super::scan::Scan;
use super::send::Sender;
use super::{index_only, ordered, rank, recall, top, walk};
use crate::pace::{EXPRESSION_CALL, ROWS_PER_UNIT};
use crate::rows::Rows;

/// What is known at the end beside the rows.
#[derive(Default)]
struct Totals {
    set_rows: Option<u64>,
    ranking: Option<String>,
    sample: Option<RecallSample>,
    fetched: u64,
    from_index: u64,
}

/// Runs a set query over this core's shards of a table, and sends the results through `cx`. Returns the scan's
/// statistics if `query.explain` is set. If the query counts rows and has a limit, it stops counting there.
///
/// The caller must first wait for the commits that the statement must see, and must afterwards send the reply's last
/// frame.
///
/// Fails with 57014 if the query is cancelled, 53200 if the statement's memory is used up, 72000 if its snapshot is too
/// old, or with the error of an expression.
pub async fn run(
    query: &SetQuery,
    shards: Vec<Rc<dyn Rows>>,
    cx: &Context,
) -> Result<Option<Box<ScanReport>>> {
    cx.metered(query.explain, Box::pin(answer(query, shards, cx)))
        .await
        .map(|report| {
            report.map(|mut report| {
                report.cpu_ns = cx.cpu_ns();
                report
            })
        })
}

async fn answer(
    query: &SetQuery,
    shards: Vec<Rc<dyn Rows>>,
    cx: &Context,
) -> Result<Option<Box<ScanReport>>> {
    cx.check()?;
    if let Output::Rows(columns) = &query.output
        && columns.contains(&OutputColumn::Score)
        && !matches!(query.order, Order::Rank(_))
    {
        return Err(Failure::internal("a score without a ranking"));
    }
    match &query.output {
        Output::Groups(grouping) => return Box::pin(groups(query, grouping, shards, cx)).await,
        // Without a limit all rows are looked at anyway.
        Output::Count if query.limit.is_none() && !without_expressions(query).1.is_empty() => {
            return Box::pin(groups(query, &Grouping::default(), shards, cx)).await;
        }
        Output::Count | Output::SortKeys => {}
        Output::Rows(columns) => {
            if let Some(parts) = index_only::parts_of(query, &shards)? {
                let totals = Box::pin(rows_of_entries(query, columns, &parts, cx)).await?;
                return Ok(query
                    .explain
                    .then(|| Box::new(report(query, &parts, cx, totals))));
            }
            if let Some(wanted) = top::of(query, &shards) {
                return Box::pin(best_rows(query, columns, wanted, shards, cx)).await;
            }
        }
    }
    let parts = parts_of(query, shards, cx).await?;
    let totals = match &query.output {
        Output::Count => count(query, &parts, cx).await?,
        Output::SortKeys => Totals {
            set_rows: Box::pin(ordered::send_sort_keys(cx, query, &parts)).await?,
            ..Totals::default()
        },
        Output::Groups(_) => return Err(Failure::internal("groups are not sent as rows")),
        Output::Rows(_) if parts.is_empty() => Totals::default(),
        Output::Rows(columns) => {
            let mut sender = Sender::new(cx, columns, query.limit);
            let mut totals = rows(query, &parts, cx, &mut sender).await?;
            sender.flush().await?;
            totals.fetched = sender.fetched;
            totals
        }
    };
    Ok(query
        .explain
        .then(|| Box::new(report(query, &parts, cx, totals))))
}

/// The query on each shard that it is about.
async fn parts_of(query: &SetQuery, shards: Vec<Rc<dyn Rows>>, cx: &Context) -> Result<Vec<Part>> {
    let wanted = shards.into_iter();
    let wanted = wanted.filter(|rows| query.shard.is_none_or(|shard| rows.shard() == shard));
    let mut parts = Vec::new();
    for rows in wanted {
        let mut part = Part::prepare(query, rows, cx).await?;
        let rows_max = walk::keys_measured_first(query, &part);
        part.measure_keys(cx, &query.order, rows_max).await?;
        parts.push(part);
    }
    Ok(parts)
}

async fn count(query: &SetQuery, parts: &[Part], cx: &Context) -> Result<Totals> {
    let limit = query.limit.unwrap_or(u64::MAX);
    let mut rows = 0;
    'parts: for part in parts {
        if query.limit.is_none()
            && !query.explain
            && let Some(counted) = super::count::by_index(part, cx).await?
        {
            rows += counted;
            continue;
        }
        let mut scan = Scan::new(part, cx, query.limit.map(|limit| limit - rows));
        while rows < limit {
            match scan.next().await? {
                Some(piece) => rows += piece.len(),
                None => continue 'parts,
            }
        }
        break;
    }
    cx.send(Frame::Count(rows.min(limit))).await?;
    Ok(Totals {
        set_rows: query.limit.is_none().then_some(rows),
        ..Totals::default()
    })
}

/// Splits off the row-wise conditions that all rows must meet. Returns the rest of the query's
/// expression and the sources of these conditions, which are tested while the columns are read.
fn without_expressions(query: &SetQuery) -> (SetExpr, Vec<usize>) {
    // Other queries need the whole set, and hidden rows must not share a batch with rows that can fail.
    if query.hints.shared.is_some() || query.is_observable() {
        return (query.set.clone(), Vec::new());
    }
    let mut terms = match &query.set {
        SetExpr::And(terms) => terms.clone(),
        one => vec![one.clone()],
    };
    let mut apart = Vec::new();
    terms.retain(|term| match term {
        SetExpr::Source(at) if matches!(query.sources.get(*at), Some(Source::Expression(_))) => {
            apart.push(*at);
            false
        }
        _ => true,
    });
    let set = match terms.len() {
        0 => SetExpr::All,
        1 => terms.remove(0),
        _ => SetExpr::And(terms),
    };
    (set, apart)
}

/// Sends groups, or how many rows there are where that was asked for.
async fn groups(
    query: &SetQuery,
    grouping: &Grouping,
    shards: Vec<Rc<dyn Rows>>,
    cx: &Context,
) -> Result<Option<Box<ScanReport>>> {
    let (set, conditions) = without_expressions(query);
    let candidates = SetQuery {
        set,
        ..query.clone()
    };
    let (parts, is_index_only) = match index_only::parts_of(query, &shards)? {
        Some(parts) => (parts, true),
        None => (parts_of(&candidates, shards, cx).await?, false),
    };
    let mut totals = Totals::default();
    let is_count = matches!(query.output, Output::Count);
    if let Some(first) = parts.first() {
        // Columns are cheap to read apart, but a row should be read only once.
        let is_columnar = !is_index_only && first.collection.engine.has_columns();
        let (before, beside) = conditions.split_at(if is_columnar { conditions.len() } else { 0 });
        let mut filters = Filters::new(first, before)?;
        let mut groups = Groups::new(cx, grouping, beside, first)?;
        if is_index_only {
            let mut reader =
                index_only::Reader::new(cx, &parts, &groups.inputs, groups.batch_rows)?;
            while let Some(batch) = reader.next().await? {
                groups.add_batch(first, batch).await?;
            }
            (groups.fetched, totals.from_index) = (reader.fetched, reader.from_index);
        } else {
            for part in &parts {
                let mut scan = Scan::new(part, cx, None);
                while let Some(piece) = scan.next().await? {
                    let block = piece.block;
                    let ids = piece.into_rows().to_surrogates(block);
                    let ids = filters.select(cx, part, ids).await?;
                    groups.add(part, &ids).await?;
                }
            }
        }
        if is_count {
            cx.send(Frame::Count(groups.rows)).await?;
        } else {
            groups.send().await?;
        }
        totals.set_rows = Some(groups.rows);
        totals.fetched = if is_count { 0 } else { groups.fetched };
    } else if is_count {
        cx.send(Frame::Count(0)).await?;
    }
    Ok(query
        .explain
        .then(|| Box::new(report(query, &parts, cx, totals))))
}

/// Sends only the rows that can be among the first of the receiver's order.
async fn best_rows(
    query: &SetQuery,
    columns: &[OutputColumn],
    wanted: &Top,
    shards: Vec<Rc<dyn Rows>>,
    cx: &Context,
) -> Result<Option<Box<ScanReport>>> {
    let (set, conditions) = without_expressions(query);
    let candidates = SetQuery {
        set,
        ..query.clone()
    };
    let parts = parts_of(&candidates, shards, cx).await?;
    let mut sender = Sender::new(cx, columns, None);
    top::send(cx, &parts, &conditions, wanted, &mut sender).await?;
    sender.flush().await?;
    let totals = Totals {
        fetched: sender.fetched,
        ..Totals::default()
    };
    Ok(query
        .explain
        .then(|| Box::new(report(query, &parts, cx, totals))))
}

/// Sends the rows of an index-only read.
async fn rows_of_entries(
    query: &SetQuery,
    columns: &[OutputColumn],
    parts: &[Part],
    cx: &Context,
) -> Result<Totals> {
    let mut inputs = GroupInputs::default();
    let shown = columns.iter().map(|column| match column {
        OutputColumn::Column(at) => Ok(inputs.place(Input::column(*at))),
        _ => Err(Failure::internal("an index entry has only columns")),
    });
    let shown = shown.collect::<Result<Vec<_>>>()?;
    let sources = without_expressions(query).1;
    let mut conditions = Conditions::new(&sources, &parts[0], &mut inputs)?;
    let limit = query.limit.unwrap_or(u64::MAX);
    let rows_max = if !conditions.is_light() {
        EXPRESSION_ROWS_MAX
    } else if sources.is_empty() {
        limit.clamp(1, ROWS_MAX as u64) as usize
    } else {
        ROWS_MAX
    };
    let mut reader = index_only::Reader::new(cx, parts, &inputs.0, rows_max)?;
    let mut sent = 0;
    while sent < limit
        && let Some(batch) = reader.next().await?
    {
        let tests = (batch.num_rows() * sources.len()) as u32;
        let batch = conditions.test(cx, &parts[0], batch).await?;
        cx.spend(EXPRESSION_CALL + tests / ROWS_PER_UNIT).await?;
        let rows = (batch.num_rows() as u64).min(limit - sent);
        if rows > 0 {
            let batch = batch.slice(0, rows as usize).project(&shown);
            let batch = batch.map_err(|error| Failure::internal(format!("entries: {error}")))?;
            cx.send(Frame::Batch(batch)).await?;
            sent += rows;
        }
    }
    Ok(Totals {
        set_rows: query.limit.is_none().then_some(sent),
        fetched: reader.fetched,
        from_index: reader.from_index,
        ..Totals::default()
    })
}

async fn rows(
    query: &SetQuery,
    parts: &[Part],
    cx: &Context,
    sender: &mut Sender<'_>,
) -> Result<Totals> {
    if query.limit == Some(0) {
        return Ok(Totals::default());
    }
    match &query.order {
        Order::Any => any(query, parts, cx, sender).await,
        Order::Key(_) | Order::Index { .. } => in_order(query, parts, cx, sender).await,
        Order::Rank(RankSpec {
            index: Some(index),
            rank: IndexRank::Vector(rank),
        }) if rank.search == Search::Sample => {
            let sample = recall::sample(cx, parts, (*index, rank), query.limit.unwrap_or(1));
            Ok(Totals {
                sample: Some(Box::pin(sample).await?),
                ..Totals::default()
            })
        }
        Order::Rank(spec) => {
            let outcome = Box::pin(rank::send(cx, parts, spec, sender)).await?;
            Ok(Totals {
                set_rows: Some(outcome.set_rows),
                ranking: query.explain.then(|| outcome.method.describe()),
                ..Totals::default()
            })
        }
    }
}

async fn in_order(
    query: &SetQuery,
    parts: &[Part],
    cx: &Context,
    sender: &mut Sender<'_>,
) -> Result<Totals> {
    let mut totals = Totals::default();
    if let Some(page) = walk::covered::Page::of(query, parts)?
        && let Some(batch) = Box::pin(page.rows(cx, query, parts)).await?
    {
        totals.from_index = batch.num_rows() as u64;
        if batch.num_rows() > 0 {
            cx.send(Frame::Batch(batch)).await?;
        }
    } else {
        totals.set_rows = ordered::send(cx, parts, &query.order, sender).await?;
    }
    Ok(totals)
}

async fn any(
    query: &SetQuery,
    parts: &[Part],
    cx: &Context,
    sender: &mut Sender<'_>,
) -> Result<Totals> {
    if let Some(found) = walk::any(cx, query, parts).await? {
        found.send(parts, sender).await?;
        return Ok(Totals::default());
    }
    let mut set_rows = 0;
    for part in parts {
        if let Some(lookup) = Lookup::of(part) {
            set_rows += Box::pin(send_lookup(cx, part, &lookup, sender)).await?;
            continue;
        }
        let may_stop = |limit| !part.is_row_wise(&part.set) || !part.is_narrowed_to(limit);
        let limit = sender.limit().filter(|_| query.limit.is_some_and(may_stop));
        let mut scan = Scan::new(part, cx, limit);
        while !sender.is_done()
            && let Some(piece) = scan.next().await?
        {
            set_rows += piece.len();
            let block = piece.block;
            let rows = piece.into_rows().to_surrogates(block);
            sender.rows(part, &rows).await?;
        }
    }
    Ok(Totals {
        set_rows: query.limit.is_none().then_some(set_rows),
        ..Totals::default()
    })
}

/// Sends the matches of a lookup in the order of their ids, until the limit is reached. Returns how many it has found.
async fn send_lookup(
    cx: &Context,
    part: &Part,
    lookup: &Lookup<'_>,
    sender: &mut Sender<'_>,
) -> Result<u64> {
    let (mut scan, mut found) = (lookup.scan(cx), 0);
    let mut length = sender.limit().map_or(usize::MAX, |limit| limit as usize);
    while !sender.is_done()
        && let Some(chunk) = scan.next().await?
    {
        let positions = chunk.positions();
        let mut left = &positions[..];
        while !left.is_empty() && !sender.is_done() {
            length = copies::ROWS_MAX.min(length.saturating_mul(2));
            let (some, rest) = left.split_at(length.min(left.len()));
            let (copies, others) = lookup
                .matches(cx, chunk.block, some, &chunk.changed)
                .await?;
            found += (copies.len() + others.len()) as u64;
            let mut copies = copies.iter().peekable();
            for low in some {
                let id = u32::from(chunk.block) << 16 | u32::from(*low);
                let copy = copies.next_if(|own| own.version().surrogate.get() == id);
                if copy.is_some() || others.contains(*low) {
                    sender.row_or_copy(part, id, copy, None).await?;
                }
            }
            left = rest;
        }
    }
    Ok(found)
}

fn report(query: &SetQuery, parts: &[Part], cx: &Context, totals: Totals) -> ScanReport {
    let collection = parts.first().map(|part| &*part.collection);
    let source = |source: &Source| SourceReport {
        source: describe(source, parts.first(), collection),
        ..SourceReport::default()
    };
    let mut sources: Vec<_> = query.sources.iter().map(source).collect();
    for part in parts {
        part.report(&mut sources);
    }
    if let Some(largest) = parts.iter().max_by_key(|part| part.rows.rows_alive()) {
        largest.report_steps(&mut sources);
    }
    ScanReport {
        core: cx.core().0,
        sources,
        table_rows: parts.iter().map(|part| part.rows.rows_alive()).sum(),
        set_rows: totals.set_rows,
        is_set_reused: parts.iter().any(|part| part.is_set_reused.get()),
        ranking: totals.ranking,
        sample: totals.sample,
        rows_fetched: totals.fetched,
        rows_from_index: totals.from_index,
        rows_examined: parts.iter().map(|part| part.examined.get()).sum(),
        cpu_ns: 0,
    }
}

fn describe(source: &Source, part: Option<&Part>, collection: Option<&Collection>) -> String {
    match source {
        Source::Index { index, .. } => {
            let method = part.and_then(|part| part.rows.index(*index));
            method.map_or_else(String::new, |method| method.borrow().describe().to_owned())
        }
        Source::Keys(_) | Source::KeyList(_) => "keys".to_owned(),
        Source::RowIds(_) => "row ids".to_owned(),
        Source::Expression(expression) => {
            let name = |input: &Input| Some(collection?.columns.get(input.column)?.name.as_str());
            let mut names = Vec::new();
            for name in expression.inputs().iter().filter_map(name) {
                if !names.contains(&name) {
                    names.push(name);
                }
            }
            format!("filter on {}", names.join(", "))
        }
    }
}

/// Whether the query's result may differ between the snapshots of `before` and `after`. It is true if a row has changed
/// since the earlier snapshot and matches the query at either snapshot.
pub async fn has_changed(
    query: &SetQuery,
    shards: Vec<Rc<dyn Rows>>,
    before: &Context,
    after: &Context,
) -> Result<bool> {
    let wanted = shards.into_iter();
    let wanted = wanted.filter(|rows| query.shard.is_none_or(|shard| rows.shard() == shard));
    for rows in wanted {
        let part = Part::prepare(query, rows, before).await?;
        let mut from = Some(0);
        while let Some(first) = from {
            let Some(block) = part.rows.next_changed_block(before.snapshot(), first)? else {
                break;
            };
            let changed = part.rows.changed_since(before.snapshot(), block)?;
            for cx in [before, after] {
                if !part.visible(cx, block, &changed).await?.is_empty() {
                    return Ok(true);
                }
            }
            from = block.checked_add(1);
        }
    }
    Ok(false)
}
