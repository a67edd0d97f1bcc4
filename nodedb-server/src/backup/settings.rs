//! The settings of backups, and the parsers of their values.

use std::path::PathBuf;
use std::time::Duration;

use nodedb_bridge::reloadable::Reloadable;
use nodedb_files::location::Location;
use nodedb_query::settings::parse_duration;

/// The settings of backups and of the continuous archive.
#[derive(Clone, PartialEq, Debug)]
pub struct BackupConfig {
    /// The file with the keys that encrypt backups and the archive.
    pub key_file: Option<PathBuf>,
    pub archive: Option<Location>,
    pub archive_every: Reloadable<Duration>,
    /// How far back the archive can be restored. `None` keeps everything.
    pub archive_keep: Reloadable<Option<Duration>>,
}

impl Default for BackupConfig {
    fn default() -> BackupConfig {
        BackupConfig {
            key_file: None,
            archive: None,
            archive_every: Duration::from_secs(10).into(),
            archive_keep: Reloadable::default(),
        }
    }
}

/// Parses the location of the archive. An empty text or `none` turns the archive off.
pub(crate) fn archive_location(text: &str) -> Result<Option<Location>, String> {
    match Location::parse(text) {
        _ if matches!(text, "" | "none") => Ok(None),
        Ok(Location::Local(path)) => match std::path::absolute(path) {
            Ok(path) => Ok(Some(Location::Local(path))),
            Err(error) => Err(error.to_string()),
        },
        Ok(bucket) => Ok(Some(bucket)),
        Err(failure) => Err(format!(
            "{}. {}",
            failure.message(),
            failure.hint().unwrap_or_default()
        )),
    }
}

/// Parses a positive duration, which may be years long. The unit is required: `14` must not mean a retention of 14 ms.
pub(crate) fn period(text: &str) -> Result<Duration, String> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let count = text[..text.len() - unit.len()].parse::<u32>();
    match (count, parse_duration(&format!("1{unit}"))) {
        (Ok(count @ 1..), Some(ms)) if !unit.trim().is_empty() => {
            Ok(Duration::from_millis(ms) * count)
        }
        _ => Err(format!(
            "\"{text}\" is not a duration with a unit (ms, s, min, h, d)"
        )),
    }
}
