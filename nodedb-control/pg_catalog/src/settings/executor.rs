//! The settings that choose an executor and its threads.

use nodedb_planner::plan::relational::Parallelism;
use nodedb_planner::plan::small::Mode;

use super::Settings;

pub(super) const SMALL: &str = "small_executor";
pub(super) const FORCE_PARALLEL: &str = "force_parallel_mode";
pub(super) const WORKERS: &str = "max_parallel_workers_per_gather";
/// The default of [`WORKERS`]. PostgreSQL's is 2, but here only idle processors are used.
pub(super) const WORKERS_DEFAULT: &str = "8";
pub(super) const SEEK: &str = "seek_plans";

impl Settings {
    /// Returns when the session tries the small executor.
    pub fn small_executor(&self) -> Mode {
        self.executor_mode(SMALL)
    }

    /// Returns when the session tries seek plans. They are a part of the small executor.
    pub fn seek_plans(&self) -> Mode {
        match self.small_executor() {
            Mode::Off => Mode::Off,
            Mode::Auto | Mode::On => self.executor_mode(SEEK),
        }
    }

    fn executor_mode(&self, name: &str) -> Mode {
        match self.values.get(name).map(String::as_str) {
            Some("on") => Mode::On,
            Some("off") => Mode::Off,
            _ => Mode::Auto,
        }
    }

    /// Returns how many threads the session's queries may use.
    pub fn parallelism(&self) -> Parallelism {
        let value = |name: &str| self.values.get(name).map(String::as_str);
        let workers = value(WORKERS).unwrap_or(WORKERS_DEFAULT);
        Parallelism {
            workers_max: workers.parse().unwrap_or(0),
            is_forced: matches!(value(FORCE_PARALLEL), Some("on" | "regress")),
        }
    }
}
