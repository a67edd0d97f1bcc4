//! Stores a remote write.
//!
//! Each statement is its own transaction, and skips the rows that exist. So a request that has failed halfway, or whose
//! reply was lost, can be sent again. Series come first, so that no sample is visible without its series, and so that a row
//! policy of `series` decides whether its samples are written.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use nodedb_control::session::Session;
use nodedb_control::session::execution::Tag;
use nodedb_transaction::execute::compute::offload;
use nodedb_types::{Failure, Result, SqlState};

use super::batch::{Batch, Refused, Rows, Version};
use super::tables::{Insertion, Tables};
use crate::buffers::Counted;
use crate::shared::Listening;

/// How often a statement may conflict with other sessions before the sender is told to try again.
const ATTEMPTS_MAX: usize = 5;

/// Writes the samples of a request, and counts those that are stored afterwards in `stored`, also if it fails. If some were
/// refused, it writes the others and then fails with 22023.
pub async fn write(
    session: &mut Session,
    tables: &Tables,
    body: Bytes,
    version: Version,
    stored: &mut usize,
) -> Result<()> {
    tables.check_writable(session)?;
    let node = session.worker().node.clone();
    let counts = &node.shared().samples;
    let oldest_us = tables.oldest_kept_us(session)?;
    let decode = move || Batch::decode(&body, version, oldest_us);
    let mut batch = offload(session.worker(), &session.deadline(), decode).await?;
    let mut memory = Counted::new(&node.shared().buffers.of(session.claimant()));
    memory.resize(batch.bytes())?;
    tables.create(session).await?;
    let insertion = tables.insert_series();
    for rows in &batch.series {
        insert(session, &insertion, rows).await?;
    }
    let insertion = tables.insert_samples();
    for rows in &batch.samples {
        let new = insert(session, &insertion, rows)
            .await
            .map_err(as_lack_of_room)?;
        add(&counts.written, new);
        *stored += new;
        if let skipped @ 1.. = rows.count.saturating_sub(new) {
            let conflicts = tables.count_conflicts(session, rows).await?.min(skipped);
            batch.refused.conflicts += conflicts;
            *stored += skipped - conflicts;
            add(&counts.duplicates, skipped - conflicts);
        }
    }
    *stored += batch.repeated;
    add(&counts.duplicates, batch.repeated);
    add(&counts.histograms, batch.refused.histograms);
    add(&counts.exemplars, batch.refused.exemplars);
    add(&counts.invalid_labels, batch.refused.labels);
    add(&counts.invalid_timestamps, batch.refused.timestamps);
    add(&counts.expired, batch.refused.expired);
    add(&counts.conflicts, batch.refused.conflicts);
    report(&batch.refused, version)
}

/// All samples have one size, so a limit that stops them is the table's, such as its number of rows. An operator can make
/// room, and the sender must keep the samples until then.
fn as_lack_of_room(failure: Failure) -> Failure {
    if failure.sqlstate() != SqlState::ProgramLimitExceeded.code() {
        return failure;
    }
    Failure::new(
        SqlState::InsufficientResources,
        failure.message().to_owned(),
    )
    .with_hint("Delete old samples, set a retention, or partition the table by time.")
}

fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}

/// Returns the number of new rows.
async fn insert(session: &mut Session, insertion: &Insertion, rows: &Rows) -> Result<usize> {
    let mut attempts = 1;
    loop {
        match insertion.run(session, &rows.columns).await {
            Ok(execution) => {
                return Ok(match execution.tag {
                    Tag::Changed(_, count) => count as usize,
                    _ => 0,
                });
            }
            Err(failure)
                if attempts < ATTEMPTS_MAX
                    && (failure.retry() || failure.code() == SqlState::DeadlockDetected) =>
            {
                attempts += 1;
            }
            Err(failure) => return Err(failure),
        }
    }
}

/// Fails if the sender must be told of refused parts (W4). Version 2.0 demands that for exemplars too. In version 1.0 they
/// are only counted, because a sender would report all samples of the request as lost.
fn report(refused: &Refused, version: Version) -> Result<()> {
    let exemplars = match version {
        Version::V1 => 0,
        Version::V2 => refused.exemplars,
    };
    let reason = refused.first_reason.as_deref().unwrap_or_default();
    let labels = format!("samples with invalid labels ({reason})");
    let parts = [
        (refused.labels, labels.as_str()),
        (refused.timestamps, "samples with a time out of range"),
        (refused.expired, "samples that are older than the retention"),
        (
            refused.conflicts,
            "samples whose series has another value at their time",
        ),
        (refused.histograms, "native histograms (not supported)"),
        (exemplars, "exemplars (not supported)"),
    ];
    let parts = parts.iter().filter(|(count, _)| *count > 0);
    let parts = Vec::from_iter(parts.map(|(count, what)| format!("{what}: {count}")));
    if parts.is_empty() {
        return Ok(());
    }
    let message = format!("partial write: refused {}", parts.join("; "));
    Err(Failure::new(SqlState::InvalidParameterValue, message)
        .with_detail("The other samples are written."))
}
