//! The setting `small_executor`.

use nodedb_planner::plan::small::Mode;

use super::Settings;

pub(super) const SMALL: &str = "small_executor";

impl Settings {
    /// Returns when the session tries the small executor.
    pub fn small_executor(&self) -> Mode {
        match self.values.get(SMALL).map(String::as_str) {
            Some("on") => Mode::On,
            Some("off") => Mode::Off,
            _ => Mode::Auto,
        }
    }
}
