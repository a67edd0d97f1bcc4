//! The LSNs that a publisher shows. They are computed from commit timestamps, so all nodes of a cluster agree on them (L2).
//!
//! Each timestamp `t` has 16 LSNs:
//!
//! | LSN | meaning |
//! |---|---|
//! | `16 t + 15` | the end of the commit at `t` |
//! | `16 t + 14` | the commit |
//! | below | its changes, numbered backwards from the commit |
//!
//! A row is sent as at most two changes. So a commit of more than seven rows needs the LSNs of earlier timestamps. It takes
//! those from the clock together with its own ([`timestamps_for`]), and no other commit gets them.

use super::PgLsn;
use crate::CommitTs;

const PER_TIMESTAMP: u64 = 16;

/// The most timestamps that one commit takes. It is half of what a leader may take beyond its ceiling.
pub const COMMIT_TIMESTAMPS_MAX: u64 = 1 << 22;

/// The most changes of one commit that have LSNs. A slot refuses to send a larger commit.
pub const COMMIT_CHANGES_MAX: u64 = COMMIT_TIMESTAMPS_MAX * PER_TIMESTAMP - 2;

/// Returns how many consecutive timestamps a commit takes, if `rows` of its rows have events. Its own is the last.
#[inline]
pub fn timestamps_for(rows: u64) -> u64 {
    let lsns = rows.saturating_add(1).saturating_mul(2);
    lsns.div_ceil(PER_TIMESTAMP).min(COMMIT_TIMESTAMPS_MAX)
}

impl PgLsn {
    /// The position after all commits up to `commit_ts`, and before all later ones.
    pub fn after(commit_ts: CommitTs) -> PgLsn {
        PgLsn(commit_ts.0.saturating_mul(PER_TIMESTAMP) | (PER_TIMESTAMP - 1))
    }

    /// The position after all commits before `commit_ts`.
    pub fn before(commit_ts: CommitTs) -> PgLsn {
        PgLsn(commit_ts.0.saturating_mul(PER_TIMESTAMP).saturating_sub(1))
    }

    pub fn of_commit(commit_ts: CommitTs) -> PgLsn {
        PgLsn(PgLsn::after(commit_ts).0 - 1)
    }

    /// The LSN of a change, if the commit has `left` changes from that one on.
    pub fn of_change(commit_ts: CommitTs, left: u64) -> PgLsn {
        PgLsn(PgLsn::of_commit(commit_ts).0.saturating_sub(left))
    }

    /// The first commit that a client still needs if it confirms this LSN, or starts from it.
    pub fn next_commit(self) -> CommitTs {
        CommitTs(self.0.saturating_add(1) / PER_TIMESTAMP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: CommitTs = CommitTs(1_800_000_000_000 << 16);

    #[test]
    fn only_the_end_of_a_commit_confirms_it() {
        for left in 0..100 {
            assert!(PgLsn::of_change(AT, left).next_commit() <= AT);
        }
        let next = CommitTs(AT.0 + 1);
        assert_eq!(PgLsn::after(AT).next_commit(), next);
        assert_eq!(PgLsn::after(AT), PgLsn::before(next));
        // Some clients add one to each LSN that they confirm.
        assert_eq!(PgLsn(PgLsn::after(AT).0 + 1).next_commit(), next);
        assert_eq!(PgLsn(PgLsn::of_change(AT, 1).0 + 1).next_commit(), AT);
    }

    #[test]
    fn the_changes_of_a_commit_lie_after_the_commit_before() {
        for rows in (0..100).chain([1_000_000, 33_000_000]) {
            let commit_ts = CommitTs(AT.0 + timestamps_for(rows));
            assert!(PgLsn::of_change(commit_ts, 2 * rows) > PgLsn::after(AT));
        }
        assert_eq!([0, 7, 8].map(timestamps_for), [1, 1, 2]);
        assert_eq!(timestamps_for(u64::MAX), COMMIT_TIMESTAMPS_MAX);
    }

    #[test]
    fn an_lsn_fits_a_signed_integer_for_two_centuries() {
        let year_2240 = CommitTs((270 * 366 * 86_400_000) << 16);
        assert!(i64::try_from(PgLsn::after(year_2240).0).is_ok());
    }
}
