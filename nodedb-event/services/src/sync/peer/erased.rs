//! Prepares the merge of a reply that has tombstones without keys.
//!
//! They are stored as they are, for other peers. Each one whose row this node still has becomes an ordinary tombstone, which is
//! merged together with the rest of the reply (M3).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_control::session::Session;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_sync::peer::{BUCKETS_MAX, Erased, Row};
use nodedb_sync::to_json;
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::sync::{PAGE_ROWS, erased, now_us};
use nodedb_types::Result;

use super::merge::Received;
use super::table::{Compared, Line};
use super::{malformed, node_session};
use crate::sync::failure_of;

/// No valid line with such a tombstone is longer.
const LINE_BYTES_MAX: usize = 8 << 10;
/// A parsed tombstone takes at most so many times the size of its line.
const PARSED_FACTOR: usize = 4;

fn parse(line: &[u8], now_us: u64) -> Result<Erased> {
    let line = Some(line).filter(|own| own.len() <= LINE_BYTES_MAX);
    let erased = line.and_then(|own| serde_json::from_slice::<Erased>(own).ok());
    let erased = erased.filter(|own| !own.row.exists() && (own.id.0 as usize) < BUCKETS_MAX);
    let erased = erased.ok_or_else(malformed)?;
    erased.row.check(0, &[], now_us).map_err(failure_of)?;
    Ok(erased)
}

/// Returns the lines of the ordinary tombstones for those rows of a table that `all` name.
async fn with_keys(
    session: &mut Session,
    compared: &Arc<Compared>,
    all: &[Erased],
) -> Result<Vec<String>> {
    let by_id = BTreeMap::from_iter(all.iter().map(|own| (own.id, own)));
    let buckets = BTreeSet::from_iter(all.iter().map(|own| u64::from(own.id.0)));
    let is_wanted = |hash: u64| buckets.contains(&(hash % BUCKETS_MAX as u64));
    let mut lines = Vec::new();
    let mut add = |line: Line| {
        if let Ok(row) = serde_json::from_str::<Row>(&line.text)
            && row.exists()
            && let Some(own) = by_id.get(&erased::id_of(&row.key))
        {
            lines.push(to_json(&own.with_key(row.key)));
        }
        Ok(())
    };
    session.begin_block(Modes {
        isolation: Some(Isolation::RepeatableRead),
        is_read_only: Some(true),
        ..Modes::default()
    })?;
    let scanned = Box::pin(compared.scan(session, &is_wanted, &mut add)).await;
    session.roll_back_block().await;
    scanned.map(|()| lines)
}

/// Replaces the tombstones without keys in `received`. The new lines are in `buffer`, and a table may then be listed twice.
pub(super) async fn resolve<'a>(
    worker: &Rc<Worker>,
    received: &mut Received<'a>,
    buffer: &'a mut Vec<u8>,
) -> Result<()> {
    let mut lines = received.lines.split(|byte| *byte == b'\n');
    if !lines.clone().any(Erased::is_line) {
        return Ok(());
    }
    let (mut session, mut tables) = (node_session(worker)?, Vec::new());
    let mut memory = Charge::new(session.account());
    memory.add(received.lines.len())?;
    for (compared, rows) in &received.tables {
        let mut all = Vec::new();
        for _ in 0..*rows {
            let line = lines.next().ok_or_else(malformed)?;
            if Erased::is_line(line) {
                memory.add(PARSED_FACTOR * line.len())?;
                all.push(parse(line, now_us(worker))?);
            } else {
                buffer.extend([line, b"\n"].concat());
            }
        }
        tables.push((compared.clone(), rows - all.len()));
        if all.is_empty() {
            continue;
        }
        for page in all.chunks(PAGE_ROWS) {
            erased::add(worker, (compared.database, &compared.table), page).await?;
        }
        let found = with_keys(&mut session, compared, &all).await?;
        tables.push((compared.clone(), found.len()));
        buffer.extend(
            found
                .into_iter()
                .flat_map(|line| (line + "\n").into_bytes()),
        );
    }
    *received = Received {
        tables,
        lines: buffer,
    };
    Ok(())
}
