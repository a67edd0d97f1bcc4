//! The setting `follower_reads`, which a client gives when it connects.

use nodedb_types::{Failure, Result, SqlState};

use super::on_or_off;

pub(super) const FOLLOWER_READS: &str = "follower_reads";

/// The setting `follower_reads`: whether a follower node of a cluster may serve a session's reads itself, instead of
/// relaying the session to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FollowerReads {
    Off,
    /// The session may run on a follower. Each statement sees every commit that was acknowledged before it began.
    On,
    /// The session may read from a follower node, even if the cluster has no leader. It sees only the commits that the
    /// follower has applied, so the data may be out of date.
    Stale,
}

impl FollowerReads {
    pub(super) fn named(value: &str) -> Option<FollowerReads> {
        match on_or_off(value).as_deref() {
            Ok("on") => Some(FollowerReads::On),
            Ok(_) => Some(FollowerReads::Off),
            Err(_) => value
                .eq_ignore_ascii_case("stale")
                .then_some(FollowerReads::Stale),
        }
    }

    /// Reads the value of `follower_reads` from the settings of a new connection. Fails with 22023 for an unknown value.
    pub fn among<'a>(settings: impl Iterator<Item = (&'a str, &'a str)>) -> Result<FollowerReads> {
        let given = settings.filter(|(name, _)| name.eq_ignore_ascii_case(FOLLOWER_READS));
        let value = given.last().map_or("off", |(_, value)| value);
        FollowerReads::named(value).ok_or_else(|| {
            let message = format!("invalid value for parameter \"{FOLLOWER_READS}\": \"{value}\"");
            Failure::new(SqlState::InvalidParameterValue, message)
                .with_hint("Available values: off, on, stale.")
        })
    }
}
