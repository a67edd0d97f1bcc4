//! What a consumer does after a batch of events has failed: it halves the batch, pauses, or makes dead letters.
//!
//! Retries of events that fail by themselves draw on one [`TimeBudget`]. So a writer of such events takes only a small share
//! of the consumer's time, however many there are (B2).
//!
//! [`Retries`] only counts and decides. It has no clock and no I/O.

use std::time::Duration;

use nodedb_bridge::budget::time_budget::TimeBudget;
use nodedb_types::limits::{
    CONSUMER_BACKOFF_MS_MAX, CONSUMER_BACKOFF_MS_MIN, CONSUMER_RETRYING_MS_MAX,
    CONSUMER_RETRYING_PERIOD_MS,
};

/// What an event consumer does with a batch of events that it repeatedly fails to process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnFailure {
    /// The batch is retried until it succeeds.
    Retry,
    /// The batch is halved until the failing event is isolated. That event becomes a dead letter. If halving does not help,
    /// all events of the batch become dead letters.
    IsolateEvent,
}

/// Describes an event consumer's failed attempt to process a batch of events. `Retries::after` uses it to decide
/// whether to retry.
#[derive(Clone, Copy)]
pub struct FailedBatch {
    /// The number of events in the batch.
    pub events: usize,
    /// Whether a retry with fewer events could avoid this failure, so that halving the batch is worth trying.
    pub is_helped_by_halving: bool,
    /// Whether the server's state caused the failure, such as a full disk. The events are then not at fault, so the
    /// consumer retries them instead of storing them as dead letters.
    pub is_transient: bool,
    /// The maximum number of attempts for the error that this batch failed with. After that many, the consumer gives up on
    /// the events and stores them as dead letters. `u32::MAX` means that it never gives up.
    pub attempts_max: u32,
    /// How long the attempt took, in nanoseconds. The next one is expected to take as long.
    pub took_ns: u64,
}

/// The action that an event consumer takes after a batch has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NextStep {
    /// Try a smaller batch at once.
    TrySmaller,
    /// Wait for the backoff delay that [`Retries::pause`] returns, then try the failed events again.
    Pause,
    /// Give up on the batch, and turn its events into dead letters.
    SetAside,
}

/// The retry state of one event consumer. It counts the failures since the last success, which determine the next
/// pause, and limits the size of the next batch.
#[derive(Clone)]
pub struct Retries {
    policy: OnFailure,
    events_max: usize,
    failures: u32,
    /// The failures that count towards making a dead letter.
    attempts: u32,
    /// Pays for the pauses and the further attempts of isolated events.
    budget: TimeBudget,
}

impl Retries {
    pub fn new(policy: OnFailure) -> Retries {
        Retries {
            policy,
            events_max: usize::MAX,
            failures: 0,
            attempts: 0,
            budget: TimeBudget::new(CONSUMER_RETRYING_MS_MAX, CONSUMER_RETRYING_PERIOD_MS),
        }
    }

    /// The maximum number of events in the next batch.
    pub fn events_max(&self) -> usize {
        self.events_max
    }

    /// The number of times that the consumer has failed to process its current events. Transient failures, such as a full
    /// disk, are not counted.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Whether the event consumer has failed at least once since its last success.
    pub fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// Doubles the limit on the number of events in the consumer's next batch. Call it after a batch has succeeded, so that
    /// the limit recovers after failures have halved it.
    pub fn grow(&mut self) {
        self.events_max = self.events_max.saturating_mul(2);
    }

    /// Resets the failure count, so that the exponential backoff starts again with the shortest pause.
    pub fn forget_failures(&mut self) {
        self.failures = 0;
    }

    /// Resets the count of failed attempts that lead to a dead letter. Call it when the consumer has moved on to new
    /// events.
    pub fn forget_attempts(&mut self) {
        self.attempts = 0;
    }

    /// Counts one failure of the event consumer, transient or not. This doubles the pause before its next retry.
    pub fn count_failure(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Records that a batch of events has failed, and returns what the consumer should do next. `now_ns` is from the
    /// monotonic clock.
    pub fn after(&mut self, failed: FailedBatch, now_ns: u64) -> NextStep {
        if failed.events > 1 && failed.is_helped_by_halving {
            self.events_max = failed.events / 2;
            if self.policy == OnFailure::IsolateEvent {
                return NextStep::TrySmaller;
            }
        }
        if self.policy == OnFailure::Retry || failed.is_transient {
            return NextStep::Pause;
        }
        self.attempts = self.attempts.saturating_add(1);
        let is_of_event = failed.is_helped_by_halving && failed.attempts_max < u32::MAX;
        let retry_ns =
            pause_after(self.failures.saturating_add(1)).as_nanos() as u64 + failed.took_ns;
        if self.attempts < failed.attempts_max
            && (!is_of_event || self.budget.spend(retry_ns, now_ns))
        {
            NextStep::Pause
        } else {
            NextStep::SetAside
        }
    }

    /// Returns how long the event consumer should wait before it retries. The delay grows exponentially with the number of
    /// failures.
    pub fn pause(&self) -> Duration {
        pause_after(self.failures)
    }
}

fn pause_after(failures: u32) -> Duration {
    let doubled_ms = CONSUMER_BACKOFF_MS_MIN << failures.saturating_sub(1).min(16);
    Duration::from_millis(doubled_ms.min(CONSUMER_BACKOFF_MS_MAX))
}

#[cfg(test)]
mod tests;
