//! The exclusion stage: checks `EXCLUDE` constraints and deferrable `UNIQUE` constraints.
//!
//! 1. The transaction locks a range of keys for each new row ([`locked_keys`]). Rows whose ranges do not overlap cannot
//!    conflict.
//! 2. A query joins the new rows with the table, at the newest snapshot. For ranges, it gets only rows that overlap a
//!    neighbour in the index ([`suspects`]).
//!
//! So of two transactions with conflicting rows, the second waits for the first and then sees its row.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;

use futures::future::{LocalBoxFuture, try_join};
use futures::{StreamExt, TryStreamExt, stream};
use nodedb_expr::collation::{declared_columns, keyed_column};
use nodedb_planner::plan::Watched;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::arrow_map::value_at;
use nodedb_types::datatype::table::geometric::is_geometric;
use nodedb_types::datatype::table::range::ranges;
use nodedb_types::failure::Object;
use nodedb_types::properties::Exclusion;
use nodedb_types::{
    Collection, CollectionId, Failure, Index, IndexId, Result, SqlState, Value, budget, key, text,
    threshold,
};

use super::tracked::Written;
use super::trigger::row_bytes;
use crate::execute::nested::{RunAs, as_stored};
use crate::node::locks::range::Keys;
use crate::transaction::deferred::{DeferredCheck, Rule};
use crate::transaction::locks::range;
use crate::transaction::{Command, StatementContext};

/// New rows that one query checks.
const ROWS_AT_A_TIME: usize = 128;
/// With more ranges in one group, a check locks everything from the first to the last, so that a load needs little memory.
const LOCKED_RANGES_MAX: usize = 10_000;
/// With more groups in one check, those with at most [`JOINED_GROUP_ROWS_MAX`] new rows may go to the join without a search.
const SEARCHED_GROUPS_MAX: usize = 16;
const JOINED_GROUP_ROWS_MAX: usize = 8;
/// Groups that are searched concurrently, so that their requests wake the cores together.
const GROUPS_AT_A_TIME: usize = 8;
/// The search in one group costs as much as joining this many rows.
const ROWS_PER_SEARCH: u64 = 64;
/// If the size of the table is unknown, up to this many groups are searched.
const UNCOUNTED_GROUPS_MAX: usize = 1000;

/// New rows that must be checked against one exclusion constraint or deferrable unique constraint.
pub(super) struct Check {
    table: CollectionId,
    /// The constraint may be renamed before the check runs.
    index: IndexId,
    /// The values of each in the index's columns.
    rows: Vec<Vec<Value>>,
    /// It runs at the end of the statement even if the constraint is deferred.
    is_immediate: bool,
    /// Whether the check was deferred. Later statements may then have changed or deleted its rows.
    is_queued: bool,
}

/// Returns the checks of exclusion constraints and deferrable unique constraints that a write needs.
pub(super) fn checks(command: &Command, written: &Written, is_immediate: bool) -> Vec<Check> {
    let catalog = command.transaction.catalog();
    let indexes = catalog
        .indexes_of(written.collection.id)
        .filter(|index| index.properties.exclusion.is_some());
    let check = |index: &std::sync::Arc<Index>| {
        let index = index.declared();
        let (columns, watched) = (index.entry_columns(), &written.watched);
        let new = written.changes.iter().filter_map(|change| {
            let after = change.after.as_ref()?.known(watched, &columns)?;
            let before = change
                .before
                .as_ref()
                .and_then(|row| row.known(watched, &columns));
            (before.as_ref() != Some(&after)).then(|| {
                after
                    .into_iter()
                    .take(index.columns.len())
                    .cloned()
                    .collect()
            })
        });
        Check {
            table: written.collection.id,
            index: index.id,
            rows: new.collect(),
            is_immediate,
            is_queued: false,
        }
    };
    indexes
        .map(check)
        .filter(|check| !check.rows.is_empty())
        .collect()
}

/// Runs a check, or queues it for the commit if its constraint is deferred.
pub(super) async fn check_or_defer(
    context: &StatementContext,
    command: &Command,
    mut check: Check,
) -> Result<()> {
    if !check
        .run(context, command, &check.rows, check.is_immediate)
        .await?
    {
        check.is_queued = true;
        (command.transaction.deferred).push(
            context,
            command.transaction_ref.command,
            Rc::new(check),
        )?;
    }
    Ok(())
}

impl DeferredCheck for Check {
    fn concerns(&self, table: CollectionId) -> bool {
        self.table == table
    }

    fn bytes(&self) -> usize {
        size_of::<Check>() + self.rows.iter().map(|row| row_bytes(row)).sum::<usize>()
    }

    fn keys(&self) -> Option<(Rule<'_>, &[Vec<Value>])> {
        Some((Rule::Exclusion(self.index), &self.rows))
    }

    fn run<'a>(
        &'a self,
        context: &'a StatementContext,
        command: &'a Command,
        rows: &'a [Vec<Value>],
        is_commit: bool,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let catalog = command.transaction.catalog();
            // A constraint that was dropped since needs no check.
            if let Some(table) = catalog.collection_by_id(self.table)
                && let Some(index) = catalog
                    .indexes_of(table.id)
                    .find(|index| index.id == self.index)
                && let Some(exclusion) = &index.properties.exclusion
            {
                if !is_commit
                    && command
                        .transaction
                        .deferred
                        .is_deferred(&index.name, exclusion.timing)
                {
                    return Ok(false);
                }
                lock(context, command, (index, exclusion), rows).await?;
                let mut context = context.clone();
                context.command = Some(command.again().at_newest());
                let are_intact = !self.is_queued && context.routines.is_none();
                let rows = suspects(&context, table, index, rows, are_intact).await?;
                let index = &*index.declared();
                for rows in rows.chunks(threshold(ROWS_AT_A_TIME, 2)) {
                    if let Some(keys) =
                        conflict(&context, table, (index, exclusion), Some(rows)).await?
                    {
                        return Err(violation(table, (index, exclusion), &keys, false));
                    }
                }
            }
            Ok(true)
        })
    }
}

/// Checks all rows of a table against the exclusion constraint or deferrable unique constraint of `index`, if it has one.
/// The transaction must have locked the table.
pub async fn check_all(
    context: &StatementContext,
    table: &Collection,
    index: &Index,
) -> Result<()> {
    first_conflict(context, table, index)
        .await?
        .map_or(Ok(()), Err)
}

/// Looks for two rows of a table that violate the exclusion constraint of `index`. Returns the error for them, or `None` if
/// there are none.
pub fn first_conflict<'a>(
    context: &'a StatementContext,
    table: &'a Collection,
    index: &'a Index,
) -> LocalBoxFuture<'a, Result<Option<Failure>>> {
    Box::pin(async move {
        let Some(exclusion) = &index.properties.exclusion else {
            return Ok(None);
        };
        let index = &*index.declared();
        let keys = conflict(context, table, (index, exclusion), None).await?;
        Ok(keys.map(|keys| violation(table, (index, exclusion), &keys, true)))
    })
}

async fn lock(
    context: &StatementContext,
    command: &Command,
    (index, exclusion): (&Index, &Exclusion),
    rows: &[Vec<Value>],
) -> Result<()> {
    let keys = budget::scope(|| locked_keys(index, exclusion, rows))?;
    range::lock(context, command, keys).await
}

/// Returns the keys that rows lock, in ascending order. A key has the index, a hash of the values in the columns with `=`,
/// and a position in the first range column with `&&`. Without such a column a row locks all positions.
fn locked_keys(index: &Index, exclusion: &Exclusion, rows: &[Vec<Value>]) -> Result<Vec<Keys>> {
    let mut groups = BTreeMap::<u64, Vec<Keys>>::new();
    for row in rows {
        let with = |wanted: &'static str| {
            let all = row.iter().zip(&exclusion.operators);
            all.filter_map(move |(value, operator)| (operator == wanted).then_some(value))
        };
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key::of_all(with("="))?);
        let positions = groups.entry(hash).or_default();
        match with("&&").find_map(|value| ranges(value).ok()) {
            // The upper bound is inside its range, and the next key is that bound with a zero byte appended.
            Some(all) => {
                positions.extend(all.iter().map(|own| {
                    own.lower.position().to_vec()..[own.upper.position(), &[0]].concat()
                }))
            }
            None => positions.push(Vec::new()..vec![u8::MAX]),
        }
    }
    let mut all = Vec::new();
    for (hash, mut positions) in groups {
        positions.sort_by(|a, b| a.start.cmp(&b.start));
        let is_joined = positions.len() > threshold(LOCKED_RANGES_MAX, 4);
        positions.dedup_by(|next, last| {
            let is_merged = is_joined || next.start <= last.end;
            if is_merged && next.end > last.end {
                last.end = std::mem::take(&mut next.end);
            }
            is_merged
        });
        let key =
            |position| [&index.id.0.to_be_bytes()[..], &hash.to_be_bytes(), position].concat();
        all.extend(positions.iter().map(|own| key(&own.start)..key(&own.end)));
    }
    Ok(all)
}

fn elements_and_condition(table: &Collection, index: &Index) -> Result<(Vec<Sql>, Sql)> {
    let elements = index.columns.iter().map(|at| match &table.columns[*at] {
        column if let (Some(_), Some(key)) = (keyed_column(table, *at), &column.default) => {
            Sql::stored(key)
        }
        column if column.is_hidden => Sql::stored(&column.name),
        column => Ok(Sql::name(&column.name)),
    });
    let condition = index
        .condition
        .as_deref()
        .map_or(Ok(sql!("true")), Sql::stored)?;
    Ok((elements.collect::<Result<_>>()?, condition))
}

/// Returns the rows that the join must check. These are all of `rows`, unless the index sorts the ranges of each group.
/// `are_intact` says that no other statement has run since the rows were written.
async fn suspects<'r>(
    context: &StatementContext,
    table: &Collection,
    index: &Index,
    rows: &'r [Vec<Value>],
    are_intact: bool,
) -> Result<Cow<'r, [Vec<Value>]>> {
    let Some(range_at) = nodedb_query::sorted_range(index, table) else {
        return Ok(rows.into());
    };
    let index = &*index.declared();
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for row in rows {
        groups
            .entry(key::of_all(
                row[..range_at].iter().chain(&row[range_at + 1..]),
            )?)
            .or_default()
            .push(&row[..]);
    }
    // The join reads all rows of its groups, and does not look around the place of a deleted row.
    let may_join = are_intact
        && groups.len() > threshold(SEARCHED_GROUPS_MAX, 1)
        && match context.worker.node.sessions.tables.of(table.id).rows() {
            Some(all) => all <= groups.len() as u64 * ROWS_PER_SEARCH,
            None => groups.len() > threshold(UNCOUNTED_GROUPS_MAX, 1),
        };
    let of_groups = groups.values().map(|group| async move {
        if may_join && group.len() <= JOINED_GROUP_ROWS_MAX {
            Ok(group.iter().map(|row| row.to_vec()).collect())
        } else {
            overlapping(context, table, index, range_at, group).await
        }
    });
    let all: Vec<_> = stream::iter(of_groups)
        .buffered(GROUPS_AT_A_TIME)
        .try_concat()
        .await?;
    Ok(all.into())
}

/// Compares new rows with their neighbours in the index, and returns those that overlap one. The rows differ only in the
/// range at position `range_at`.
///
/// If any ranges of a sorted list overlap, then two adjacent ones do. An unchecked row can stand between two that overlap,
/// and be deleted before its own check. That check then finds these two around its place, and returns one of them.
async fn overlapping(
    context: &StatementContext,
    table: &Collection,
    index: &Index,
    range_at: usize,
    rows: &[&[Value]],
) -> Result<Vec<Vec<Value>>> {
    let equal = (0..index.columns.len()).filter(|at| *at != range_at);
    let (elements, condition) = elements_and_condition(table, index)?;
    let same = equal.map(|at| sql!("{} = {}", elements[at], Sql::parameter(at + 1)));
    let group = Sql::join(" AND ", same.chain([condition]));
    let (range, new, name) = (
        &elements[range_at],
        Sql::parameter(range_at + 1),
        Sql::relation(&table.name),
    );
    let select = sql!("SELECT {} FROM {} WHERE {}", range, name, group);
    let before = sql!(
        "{} AND {} < {} ORDER BY {} DESC LIMIT 1",
        select,
        range,
        new,
        range
    );
    let from = sql!("{} AND {} >= {} ORDER BY {}", select, range, new, range);
    let data_type = &table.columns[index.columns[range_at]].data_type;
    let mut unchecked = Vec::new();
    for row in rows {
        // An empty range overlaps nothing.
        unchecked.extend(ranges(&row[range_at])?.pop().map(|own| (own, row)));
    }
    unchecked.sort_by(|a, b| b.0.cmp(&a.0));
    let (owner, mut found) = (RunAs::owner_of(table), Vec::new());
    while let Some((_, least)) = unchecked.last() {
        let from = if unchecked.len() <= threshold(8, 1) {
            sql!("{} LIMIT 2", from)
        } else {
            sql!("{} LIMIT 64", from)
        };
        let mut sorted = Vec::new();
        let read = |query| owner.query(context, query, least.to_vec());
        let (lower, upper) = try_join(read(&before), read(&from)).await?;
        for batch in lower.iter().chain(&upper) {
            for at in 0..batch.num_rows() {
                let value = value_at(batch.column(0), at, data_type)?;
                sorted.extend(ranges(&value)?.pop().map(|range| (range, value)));
            }
        }
        // The neighbours are known for the least row, and for all rows before the last one that was read.
        let last = sorted.last().map(|(range, _)| range);
        let later = unchecked[..unchecked.len() - 1].partition_point(|(own, _)| Some(own) >= last);
        for (own, row) in unchecked.drain(later..).rev() {
            let mut pairs = sorted.iter().zip(sorted.iter().skip(1));
            let pair = pairs.find(|((a, _), (b, _))| a.upper >= b.lower && *a <= own && own <= *b);
            if let Some(((first, _), (_, second))) = pair {
                let mut row = row.to_vec();
                if *first != own {
                    row[range_at] = second.clone();
                }
                found.push(row);
            }
        }
    }
    Ok(found)
}

fn compared(left: &Sql, operator: &str, right: &Sql) -> Sql {
    match operator {
        "=" => sql!("{} = {}", left, right),
        "&&" => sql!("{} && {}", left, right),
        "-|-" => sql!("{} -|- {}", left, right),
        "~=" => sql!("{} ~= {}", left, right),
        _ => sql!("{} <> {}", left, right),
    }
}

/// Whether a row that is not written yet conflicts with a row of the table. The answer holds until the transaction ends,
/// because others that write such rows wait for it.
pub(super) async fn excludes(
    context: &StatementContext,
    table: &Collection,
    index: &Index,
    (row, watched): (&Watched, &[usize]),
) -> Result<bool> {
    let range_at = nodedb_query::sorted_range(index, table);
    let index = &*index.declared();
    let known = row.known(watched, &index.entry_columns());
    let (Some(exclusion), Some(known)) = (&index.properties.exclusion, known) else {
        return Ok(false);
    };
    let values: Vec<Value> = known
        .into_iter()
        .take(index.columns.len())
        .cloned()
        .collect();
    let command = context.require_command()?;
    lock(
        context,
        command,
        (index, exclusion),
        std::slice::from_ref(&values),
    )
    .await?;
    let mut newest = context.clone();
    newest.command = Some(command.again().at_newest());
    let (elements, condition) = elements_and_condition(table, index)?;
    let others = (0..elements.len()).filter(|at| Some(*at) != range_at);
    let holds = others.map(|at| {
        compared(
            &elements[at],
            &exclusion.operators[at],
            &Sql::parameter(at + 1),
        )
    });
    let rows = sql!(
        "FROM {} WHERE {}",
        Sql::relation(&table.name),
        Sql::join(" AND ", holds.chain([condition]))
    );
    let queries = match range_at {
        None => vec![sql!("SELECT 1 {} LIMIT 1", rows)],
        // The stored ranges do not overlap each other. So if a new one overlaps any, it overlaps a neighbour in the index.
        Some(at) => {
            let (range, new) = (&elements[at], Sql::parameter(at + 1));
            let sides = [
                sql!("{} < {} ORDER BY {} DESC", range, new, range),
                sql!("{} >= {} ORDER BY {}", range, new, range),
            ];
            Vec::from_iter(sides.iter().map(|side| {
                sql!(
                    "SELECT 1 FROM (SELECT {} AS span {} AND {} LIMIT 1) AS neighbour WHERE neighbour.span && {}",
                    range,
                    rows,
                    side,
                    new
                )
            }))
        }
    };
    let owner = RunAs::owner_of(table);
    for query in &queries {
        let found = owner.query(&newest, query, values.clone()).await?;
        if found.iter().any(|batch| batch.num_rows() > 0) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The keys of two rows that conflict, as text. The first is one of `among`, if that is given.
async fn conflict(
    context: &StatementContext,
    table: &Collection,
    (index, exclusion): (&Index, &Exclusion),
    among: Option<&[Vec<Value>]>,
) -> Result<Option<[String; 2]>> {
    let declared = declared_columns(table, &index.columns);
    let columns = || declared.iter().map(|at| &table.columns[*at]);
    let (elements, condition) = elements_and_condition(table, index)?;
    let (width, label) = (elements.len(), |at: usize| Sql::name(&format!("e{at}")));
    // Equality keys are compared, but their texts are shown.
    let is_keyed = |at: usize| declared[at] != index.columns[at];
    let shown_label = |at: usize| label(if is_keyed(at) { width + at } else { at });
    let (mut new, mut others) = (vec![condition.clone()], vec![condition]);
    for (at, element) in elements.iter().enumerate().filter(|_| among.is_some()) {
        let rows = 0..among.map_or(0, <[_]>::len);
        let values = rows.map(|row| Sql::parameter(row * width + at + 1));
        // The geometric types have no equality of values.
        let is_among = if is_geometric(table.columns[index.columns[at]].data_type) {
            let texts = values.map(|value| sql!("CAST({} AS text)", value));
            sql!("CAST({} AS text) IN ({})", element, Sql::list(texts))
        } else {
            sql!("{} IN ({})", element, Sql::list(values))
        };
        others.extend((exclusion.operators[at] == "=").then(|| is_among.clone()));
        new.push(is_among);
    }
    let side = |conditions: Vec<Sql>| {
        let items = elements
            .iter()
            .enumerate()
            .map(|(at, element)| sql!("{} AS {}", element, label(at)));
        let keyed = columns().enumerate().filter(|(at, _)| is_keyed(*at));
        let texts = keyed.map(|(at, own)| sql!("{} AS {}", Sql::name(&own.name), shown_label(at)));
        sql!(
            "(SELECT {} AS id, {} FROM {} WHERE {})",
            Sql::name(nodedb_query::INTERNAL_CTID),
            Sql::list(items.chain(texts)),
            Sql::relation(&table.name),
            Sql::join(" AND ", conditions)
        )
    };
    let holds = exclusion
        .operators
        .iter()
        .enumerate()
        .map(|(at, operator)| {
            compared(&sql!("a.{}", label(at)), operator, &sql!("b.{}", label(at)))
        });
    let keys = |side: &str| {
        let key = |(at, column)| as_stored(sql!("{}.{}", Sql::name(side), shown_label(at)), column);
        Sql::list(columns().enumerate().map(key))
    };
    let query = sql!(
        "SELECT {}, {} FROM {} AS a JOIN {} AS b ON {} AND a.id <> b.id LIMIT 1",
        keys("a"),
        keys("b"),
        side(new),
        side(others),
        Sql::join(" AND ", holds),
    );
    let found = RunAs::owner_of(table)
        .query(context, &query, among.unwrap_or_default().concat())
        .await?;
    let Some(batch) = found.iter().find(|batch| batch.num_rows() > 0) else {
        return Ok(None);
    };
    let shown = |first: usize| {
        let mut values = String::new();
        for (at, column) in columns().enumerate() {
            values.push_str(if at > 0 { ", " } else { "" });
            text::format(
                &value_at(batch.column(first + at), 0, &column.data_type)?,
                &mut values,
            );
        }
        Ok::<_, Failure>(format!("({})=({values})", table.names_of(&declared)))
    };
    Ok(Some([shown(0)?, shown(width)?]))
}

/// `is_new`: the constraint is being created.
fn violation(
    table: &Collection,
    (index, exclusion): (&Index, &Exclusion),
    [key, other]: &[String; 2],
    is_new: bool,
) -> Failure {
    let name = &index.name;
    let (message, detail) = match (exclusion.is_unique, is_new) {
        (true, false) => {
            return table
                .duplicate(name.to_string())
                .with_detail(format!("Key {key} already exists."));
        }
        (true, true) => (
            format!("could not create unique index \"{name}\""),
            format!("Key {key} is duplicated."),
        ),
        (false, true) => (
            format!("could not create exclusion constraint \"{name}\""),
            format!("Key {key} conflicts with key {other}."),
        ),
        (false, false) => (
            format!("conflicting key value violates exclusion constraint \"{name}\""),
            format!("Key {key} conflicts with existing key {other}."),
        ),
    };
    let code = if exclusion.is_unique {
        SqlState::UniqueViolation
    } else {
        SqlState::ExclusionViolation
    };
    let (table, constraint) = (Some(table.name.clone()), Some(name.to_string()));
    Failure::new(code, message)
        .with_detail(detail)
        .with_object(Object {
            table,
            column: None,
            constraint,
        })
}
