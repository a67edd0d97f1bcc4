//! How far a backfill has come, as the ledger stores it and as the user sees it.

use std::fmt;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use anyhow::Result;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use serde_json::{Value as Json, json};

use super::key::Bound;

/// How often the progress is printed if standard error is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, PartialEq, Eq)]
pub struct Position {
    /// The definition of the key.
    pub key: String,
    /// The key up to which the rows are updated.
    pub through: Bound,
    /// The largest key when the backfill began. Rows beyond it are newer than the statement.
    pub last: Bound,
    /// The numbers of rows in the finished ranges, and in the table when the backfill began.
    pub done: u64,
    pub total: u64,
}

impl Position {
    pub fn json(&self) -> Json {
        json!({"key": self.key, "through": self.through, "last": self.last, "done": self.done, "total": self.total})
    }

    /// The inverse of [`Position::json`].
    pub fn from_json(json: &Json) -> Option<Position> {
        let bound = |name: &str| -> Option<Bound> {
            let values = json[name].as_array()?.iter();
            values.map(|own| Some(own.as_str()?.to_owned())).collect()
        };
        Some(Position {
            key: json["key"].as_str()?.to_owned(),
            through: bound("through")?,
            last: bound("last")?,
            done: json["done"].as_u64()?,
            total: json["total"].as_u64()?,
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (done, total) = (self.done, self.total.max(self.done));
        let percent = (done.saturating_mul(100) / total.max(1)).min(99);
        let key = self.through.join(", ").replace(char::is_control, " ");
        write!(
            f,
            "{done} of {total} rows ({percent} %), through key ({key})"
        )
    }
}

/// Shows a backfill on standard error: as a bar on a terminal, and otherwise as a line now and then.
pub struct Progress {
    label: String,
    bar: ProgressBar,
    began: Instant,
    printed: Instant,
    /// The number of rows that this run has updated.
    updated: u64,
}

impl Progress {
    pub fn new(label: &str, done: u64, total: u64) -> Result<Progress> {
        let template = "{prefix} {wide_bar} {human_pos}/{human_len} rows, {msg}, {eta} left";
        let label = label.replace(char::is_control, " ");
        let bar = ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::stderr_with_hz(5))
            .with_style(ProgressStyle::with_template(template)?)
            .with_prefix(label.clone())
            .with_position(done)
            .with_finish(ProgressFinish::AndClear);
        bar.reset_eta();
        Ok(Progress {
            label,
            bar,
            began: Instant::now(),
            printed: Instant::now(),
            updated: 0,
        })
    }

    fn rate(&self) -> String {
        let rate = self.updated as f64 / self.began.elapsed().as_secs_f64();
        format!("{rate:.0} rows/s")
    }

    pub fn say(&self, text: &str) {
        self.bar.suspend(|| eprintln!("{}: {text}", self.label));
    }

    /// Counts a range that has updated `rows` rows. `position` is `None` after the last one.
    pub fn advance(&mut self, rows: u64, position: Option<&Position>) {
        self.updated += rows;
        let Some(Position { done, total, .. }) = position else {
            self.bar.finish_and_clear();
            let (rows, seconds) = (self.updated, self.began.elapsed().as_secs_f64());
            let noun = if rows == 1 { "row" } else { "rows" };
            return self.say(&format!(
                "updated {rows} {noun} in {seconds:.1} s, {}",
                self.rate()
            ));
        };
        self.bar.set_message(self.rate());
        self.bar.set_position(*done.min(total));
        if !std::io::stderr().is_terminal() && self.printed.elapsed() >= LINE_INTERVAL {
            self.printed = Instant::now();
            self.say(&format!("{done} of {total} rows, {}", self.rate()));
        }
    }
}
