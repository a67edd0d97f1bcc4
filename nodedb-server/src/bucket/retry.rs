//! Decides whether a failed request is sent again, and after which pause.
//!
//! A store that is busy or away is tried for the whole time limit. A refusal is tried a few times, because a request that
//! was damaged on its way is refused too. The pauses are random, so that clients which failed together do not return together.

use std::time::{Duration, Instant};

use object_store::client::{HttpError, HttpErrorKind};
use object_store::{Error, RetryError};

use super::credentials::Unavailable;

/// A request is not repeated after so much time.
pub(super) const TIME_MAX: Duration = Duration::from_secs(45);
const REFUSALS_MAX: u32 = 7;
/// A pause is between the half and the whole of a bound. That doubles with each try, from the first value to the second.
const PAUSE_BOUNDS: (Duration, Duration) = (Duration::from_millis(25), Duration::from_secs(4));
/// The codes with which S3 asks for another try, whatever the status is.
const PASSING_CODES: [&str; 6] = [
    "ConditionalRequestConflict",
    "InternalError",
    "OperationAborted",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
];

/// Why a request has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    /// Another try would get the same answer.
    Definite,
    Refused,
    /// The store says that the credentials are too old.
    Expired,
    /// The store is busy or cannot be reached.
    Passing,
}

fn chain(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    let first: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(first), |cause| cause.source())
}

fn find<T: std::error::Error + 'static>(error: &Error) -> Option<&T> {
    chain(error).find_map(|cause| cause.downcast_ref())
}

/// Whether the request could not be built. The library's message may then repeat a credential.
pub(super) fn is_invalid_request(error: &Error) -> bool {
    find::<HttpError>(error).is_some_and(|cause| cause.kind() == HttpErrorKind::InvalidRequest)
}

impl Cause {
    pub fn of(error: &Error) -> Cause {
        if is_invalid_request(error) {
            return Cause::Definite;
        }
        match find::<Unavailable>(error) {
            Some(Unavailable {
                has_worked: true, ..
            }) => return Cause::Passing,
            Some(_) => return Cause::Refused,
            None => {}
        }
        let answer = find::<RetryError>(error);
        let body = answer.and_then(RetryError::body).unwrap_or_default();
        let has_code = |code: &str| body.contains(&format!("<Code>{code}</Code>"));
        let is_untrusted =
            || chain(error).any(|cause| cause.to_string().contains("peer certificate"));
        match (error, answer.and_then(RetryError::status).map(u16::from)) {
            _ if PASSING_CODES.into_iter().any(has_code) => Cause::Passing,
            _ if has_code("ExpiredToken") || has_code("TokenRefreshRequired") => Cause::Expired,
            (
                Error::NotFound { .. } | Error::AlreadyExists { .. } | Error::Precondition { .. },
                _,
            ) => Cause::Definite,
            (_, Some(408 | 429 | 500 | 502..)) => Cause::Passing,
            (_, None) if find::<HttpError>(error).is_some() && !is_untrusted() => Cause::Passing,
            _ => Cause::Refused,
        }
    }
}

/// The tries of one request.
pub(super) struct Tries {
    until: Instant,
    count: u32,
    count_max: u32,
    refusals: u32,
}

impl Tries {
    /// `AWS_MAX_ATTEMPTS` limits their number, as it does in Amazon's tools.
    pub fn new(time_max: Duration) -> Tries {
        let count_max = std::env::var("AWS_MAX_ATTEMPTS").ok();
        Tries {
            until: Instant::now() + time_max,
            count: 0,
            count_max: count_max
                .and_then(|text| text.parse().ok())
                .unwrap_or(u32::MAX),
            refusals: 0,
        }
    }

    /// Counts a failed try. Returns the pause before the next one, or `None` if this was the last.
    pub fn pause_after(&mut self, cause: Cause) -> Option<Duration> {
        let bound = PAUSE_BOUNDS
            .0
            .saturating_mul(2_u32.saturating_pow(self.count));
        self.count += 1;
        self.refusals += u32::from(cause == Cause::Refused);
        if cause == Cause::Definite || self.refusals == REFUSALS_MAX || self.count >= self.count_max
        {
            return None;
        }
        let left = self.until.checked_duration_since(Instant::now())?;
        let share =
            f64::from(u16::from_le_bytes(nodedb_encryption::random())) / f64::from(u16::MAX);
        Some(
            bound
                .min(PAUSE_BOUNDS.1)
                .mul_f64(0.5 + share / 2.0)
                .min(left),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses(cause: Cause) -> Vec<Duration> {
        let mut tries = Tries::new(TIME_MAX);
        tries.count_max = 40;
        Vec::from_iter(std::iter::from_fn(|| tries.pause_after(cause)))
    }

    #[test]
    fn only_a_busy_store_gets_the_whole_time() {
        let busy = pauses(Cause::Passing);
        assert!(busy.iter().sum::<Duration>() > TIME_MAX);
        assert!(busy.iter().all(|pause| *pause <= PAUSE_BOUNDS.1));
        assert_ne!(busy, pauses(Cause::Passing));
        assert!(pauses(Cause::Refused).iter().sum::<Duration>() < Duration::from_secs(2));
        assert!(pauses(Cause::Definite).is_empty());
    }
}
