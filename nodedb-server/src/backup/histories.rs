//! Groups the backups at a location by their histories, and finds the commit that a restore is asked for (H1, T1).
//!
//! One list has one history. But the archives of several nodes may have different ones, after a forced recovery of their
//! cluster or after it came back from an older copy. A moment after their branch point then needs the operator's choice.

use std::cmp::Reverse;
use std::path::PathBuf;

use nodedb_bridge::clock::TimeSource;
use nodedb_data::backup::restore::Backup;
use nodedb_types::datetime::parse_timestamptz;
use nodedb_types::lineage::{HistoryId, Lineage, Relation};
use nodedb_types::wall_time::{Period, WallTimes, shown};
use nodedb_types::{CommitTs, Failure, Result, SqlState};

use crate::time::MachineTime;

/// A server's clock was wrong if it has shown a time that is so many microseconds ahead of the restoring machine's.
const CLOCK_LEAD_US_MAX: i64 = 60_000_000;

/// The point in time to which a backup is restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    /// Restores everything in the backup, up to and including its last commit.
    Newest,
    /// Restores all commits up to and including this one.
    Commit(CommitTs),
    /// Restores all commits up to and including this wall time, in microseconds since 1970. If the value is a whole
    /// millisecond, that entire millisecond is included.
    Time(i64),
}

impl Moment {
    /// Parses a restore point, which is either a commit timestamp or a date and time. A time without a zone is taken as
    /// UTC.
    pub fn parse(text: &str) -> Result<Moment> {
        if let Ok(commit) = text.parse() {
            return Ok(Moment::Commit(CommitTs(commit)));
        }
        let micros = parse_timestamptz(text)?;
        Ok(Moment::Time(micros.max(0)))
    }

    /// The last commit up to this moment, in a history that can be restored to the `ranges`.
    fn commit(self, times: &WallTimes, ranges: &[(CommitTs, CommitTs)]) -> Result<CommitTs> {
        let newest = ranges.last().map_or(CommitTs(0), |(_, until)| *until);
        let us = match self {
            Moment::Newest => return Ok(newest),
            Moment::Commit(commit) => return Ok(commit),
            Moment::Time(us) => us.saturating_add(if us % 1000 == 0 { 999 } else { 0 }),
        };
        let last = times.commit_at(us, times.unix_us(newest))?;
        // Such a clock has contradicted nothing yet, if it is still wrong.
        let now_us = MachineTime::new().unix_us();
        let is_suspect = |next: &&Period| {
            (next.previous..next.first).contains(&last)
                && next.start_us > now_us + CLOCK_LEAD_US_MAX
        };
        if let Some(next) = times.0.iter().skip(1).find(is_suspect) {
            let message = format!(
                "the time {} is unknown, because the clock was wrong",
                shown(us)
            );
            let (previous, start) = (next.previous, shown(next.start_us));
            return Err(Failure::new(SqlState::InvalidParameterValue, message)
                .with_detail(format!("After commit {previous} the clock jumped to {start}, which is still in the future."))
                .with_hint("Specify a commit timestamp instead of a time."));
        }
        // Nothing is known of the rest of a range's last millisecond.
        let mut ends = ranges.iter().map(|(_, until)| *until);
        let end = ends.rfind(|until| times.unix_ms(*until) == us as u64 / 1000);
        Ok(end.map_or(last, |end| last.min(end)))
    }
}

/// A commit timestamp with its wall time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimedCommit {
    pub commit: CommitTs,
    /// Milliseconds since 1970.
    pub unix_ms: u64,
}

impl TimedCommit {
    pub(super) fn of(times: &WallTimes, commit: CommitTs) -> TimedCommit {
        let unix_ms = times.unix_ms(commit);
        TimedCommit { commit, unix_ms }
    }

    /// Formats the wall time in UTC.
    pub fn time(&self) -> String {
        shown(self.unix_ms as i64 * 1000)
    }
}

impl std::fmt::Display for TimedCommit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "commit {} at {}", self.commit, self.time())
    }
}

/// What a location has of one history.
pub struct HistorySummary {
    pub id: HistoryId,
    /// The last commit that it shares with all other histories there. `None` if there is no other.
    pub shared_until: Option<TimedCommit>,
    /// The first and the last moment of each period that can be restored.
    pub periods: Vec<(TimedCommit, TimedCommit)>,
    /// The last commit before each step back of the wall clock, and the time after that step in microseconds.
    pub steps_back: Vec<(TimedCommit, i64)>,
    pub backups: Vec<BackupSummary>,
}

/// What one backup, or the archive of one node, contains.
pub struct BackupSummary {
    pub location: PathBuf,
    pub bases: usize,
    pub bytes: u64,
    pub until: TimedCommit,
}

/// The backups that have parts of one history. A backup of a common ancestor belongs to several.
pub(super) struct HistoryBackups<'a> {
    lineage: &'a Lineage,
    pub times: WallTimes,
    pub backups: Vec<&'a Backup>,
}

fn until_of(backup: &Backup) -> CommitTs {
    backup
        .contents
        .range()
        .map_or(CommitTs(0), |(_, until)| until)
}

/// Returns the histories of these backups, the one with the most starts first.
pub(super) fn group(backups: &[Backup]) -> Vec<HistoryBackups<'_>> {
    let belongs = |lineage: &Lineage, backup: &Backup| {
        let stored = &backup.contents;
        lineage.relation(&stored.lineage, &stored.end.by_shard()) != Relation::Other
    };
    let mut newest_first: Vec<&Backup> = backups.iter().collect();
    newest_first.sort_by_key(|backup| {
        let last = backup.contents.lineage.histories.last();
        Reverse((
            last.map(|own| (own.number, own.times.0.len())),
            until_of(backup),
        ))
    });
    let mut all: Vec<HistoryBackups<'_>> = Vec::new();
    for backup in newest_first {
        if !all.iter().any(|known| belongs(known.lineage, backup)) {
            let lineage = &backup.contents.lineage;
            all.push(HistoryBackups {
                lineage,
                times: lineage.times(),
                backups: backups.iter().filter(|own| belongs(lineage, own)).collect(),
            });
        }
    }
    all
}

impl HistoryBackups<'_> {
    pub fn id(&self) -> HistoryId {
        self.lineage.newest().unwrap_or_default()
    }

    pub fn timed(&self, commit: CommitTs) -> TimedCommit {
        TimedCommit::of(&self.times, commit)
    }

    /// The first and the last commit of each period that can be restored, in their order.
    pub fn ranges(&self) -> Vec<(CommitTs, CommitTs)> {
        let all = self.backups.iter().flat_map(|own| own.contents.ranges());
        let mut ranges: Vec<_> = all.collect();
        ranges.sort_unstable();
        ranges.dedup_by(|later, earlier| {
            let overlaps = later.0 <= earlier.1;
            if overlaps {
                earlier.1 = earlier.1.max(later.1);
            }
            overlaps
        });
        ranges
    }

    fn covers(&self, commit: CommitTs) -> bool {
        (self.backups.iter()).any(|own| own.contents.base_for(commit).is_some())
    }

    /// The period with which this history has left `other`. `None` if only `other` has left this one.
    fn branch(&self, other: &HistoryBackups<'_>) -> Option<&Period> {
        self.lineage.branch_from(other.lineage)?.times.0.first()
    }

    /// The last commit that both histories have.
    fn shared_until(&self, other: &HistoryBackups<'_>) -> CommitTs {
        let both = self.branch(other).into_iter().chain(other.branch(self));
        both.map(|branch| branch.previous).min().unwrap_or_default()
    }

    fn coverage(&self) -> String {
        let range = |(since, until)| format!("from {} to {}", self.timed(since), self.timed(until));
        let ranges: Vec<String> = self.ranges().into_iter().map(range).collect();
        ranges.join(", and ")
    }

    /// Describes this history, which is one of `all`.
    pub fn summary(&self, all: &[HistoryBackups<'_>]) -> HistorySummary {
        let others = all.iter().filter(|other| !std::ptr::eq(*other, self));
        let shared = others.map(|other| self.shared_until(other)).min();
        let ranges = self.ranges();
        let since = ranges.first().map_or(CommitTs(0), |(since, _)| *since);
        let steps = self.times.0.iter().filter(|next| next.previous >= since);
        let steps = steps.map(|next| (self.timed(next.previous), next.start_us));
        let backup = |own: &&Backup| BackupSummary {
            location: own.objects.location().to_owned(),
            bases: own.contents.bases.len(),
            bytes: own.contents.bytes(),
            until: self.timed(until_of(own)),
        };
        HistorySummary {
            id: self.id(),
            shared_until: shared.map(|commit| self.timed(commit)),
            steps_back: steps
                .filter(|(last, start_us)| last.unix_ms as i64 * 1000 > *start_us)
                .collect(),
            periods: (ranges.into_iter())
                .map(|(since, until)| (self.timed(since), self.timed(until)))
                .collect(),
            backups: self.backups.iter().map(backup).collect(),
        }
    }
}

/// Creates the 22023 error that names the histories.
fn needs_choice(all: &[HistoryBackups<'_>], message: String) -> Failure {
    let describe = |own: &HistoryBackups<'_>| {
        let places = own
            .backups
            .iter()
            .map(|own| own.objects.location().display().to_string());
        let (id, places) = (own.id(), places.collect::<Vec<_>>().join(" and "));
        format!(
            "History {id} covers the time {}, in {places}.",
            own.coverage()
        )
    };
    let described: Vec<String> = all.iter().map(describe).collect();
    Failure::new(SqlState::InvalidParameterValue, message)
        .with_detail(described.join(" "))
        .with_hint("Select a history with --history. The commits of the others are then missing.")
}

/// Finds the history with this id, or the only one that descends from it. A running server may have gone on since the
/// operator has seen the id.
fn named<'a, 'b>(all: &'a [HistoryBackups<'b>], id: HistoryId) -> Result<&'a HistoryBackups<'b>> {
    let later: Vec<_> = all.iter().filter(|own| own.lineage.contains(id)).collect();
    match (all.iter().find(|own| own.id() == id), &later[..]) {
        (Some(own), _) | (None, &[own]) => Ok(own),
        (None, []) => Err(needs_choice(all, format!("the backup has no history {id}"))),
        (None, _) => Err(needs_choice(
            all,
            format!("several histories descend from history {id}"),
        )),
    }
}

/// Returns the history and the commit that a restore to the moment `to` means. Fails with 22023 if no history has the
/// moment, or if it could mean several and `wanted` names none.
pub(super) fn choose<'a, 'b>(
    all: &'a [HistoryBackups<'b>],
    to: Moment,
    wanted: Option<HistoryId>,
) -> Result<(&'a HistoryBackups<'b>, CommitTs)> {
    let all = match wanted {
        Some(id) => std::slice::from_ref(named(all, id)?),
        None => all,
    };
    let mut covering = Vec::new();
    for own in all {
        let until = to.commit(&own.times, &own.ranges())?;
        covering.extend(own.covers(until).then_some((own, until)));
    }
    // Just before a branch point, the history that stayed longer may have commits that had not reached the other.
    let left_at = |own: &HistoryBackups<'_>| {
        let branches = all.iter().filter_map(|other| own.branch(other));
        branches
            .map(|branch| branch.previous)
            .min()
            .unwrap_or(CommitTs(u64::MAX))
    };
    let Some(&(own, until)) = covering.iter().max_by_key(|(own, _)| left_at(own)) else {
        let covered: Vec<String> = all.iter().map(HistoryBackups::coverage).collect();
        let message = "the backup does not cover the requested point in time";
        let detail = format!("The backup covers the time {}.", covered.join(", and "));
        return Err(Failure::new(SqlState::InvalidParameterValue, message).with_detail(detail));
    };
    let is_clear = |other: &HistoryBackups<'_>| {
        let is_covered = covering
            .iter()
            .any(|(known, _)| std::ptr::eq(*known, other));
        // Before its own beginning, a history lacks the commits that the other made at that time.
        let has_begun = own.branch(other).is_none_or(|branch| until >= branch.first);
        to != Moment::Newest && (until <= own.shared_until(other) || !is_covered && has_begun)
    };
    if all
        .iter()
        .filter(|other| !std::ptr::eq(*other, own))
        .all(is_clear)
    {
        Ok((own, until))
    } else {
        let message = format!(
            "the backup has {} histories, which differ at the requested point in time",
            all.len()
        );
        Err(needs_choice(all, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_commit_or_a_time() {
        let newest = CommitTs(5000 << 16 | 7);
        let of = |to: Moment| {
            to.commit(&WallTimes::default(), &[(CommitTs(1), newest)])
                .unwrap()
        };
        let commit = |text: &str| of(Moment::parse(text).expect(text));
        assert_eq!(commit("42"), CommitTs(42));
        assert_eq!(
            commit("1970-01-01 00:00:01.5Z"),
            CommitTs(1500 << 16 | 0xffff)
        );
        assert_eq!(commit("1970-01-01T02:00:05+02:00"), newest);
        assert_eq!(commit("1970-01-01 00:00:01.500007Z").unix_us(), 1_500_007);
        assert_eq!(of(Moment::Newest), newest);
        assert!(Moment::parse("yesterday evening").is_err());
    }
}
