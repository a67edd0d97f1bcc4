//! A line on standard error that shows how a long statement is doing. It is drawn only on a terminal.

use std::cell::Cell;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanCount};
use nodedb_client::{Client, Row, Value};

use super::output::terminal_size;
use crate::render;

/// Quicker statements show nothing.
const DELAY: Duration = Duration::from_millis(500);
const REDRAW: Duration = Duration::from_millis(100);
const BAR_CELLS: u64 = 20;
const SPINNER: [char; 4] = ['-', '\\', '|', '/'];

/// The progress line of a running statement. Dropping it clears the line.
#[derive(Default)]
pub(super) struct Progress {
    pub rows: Cell<u64>,
    /// The number of bytes that a `COPY` has transferred so far.
    pub bytes: Cell<u64>,
    pub bytes_total: Option<u64>,
    /// Whether the running statement may build an index. If so, the shell asks the server for the build's progress.
    pub has_job: bool,
    job: Cell<Option<String>>,
    is_drawn: Cell<bool>,
    is_hidden: Cell<bool>,
}

impl Progress {
    /// Keeps redrawing the progress line until the future is dropped.
    pub async fn run(&self, client: &Client) -> ! {
        if !io::stderr().is_terminal() || super::editor::is_dumb() {
            std::future::pending::<!>().await;
        }
        let begin = Instant::now();
        // reason: a quick statement needs no progress.
        tokio::time::sleep(DELAY).await;
        let both = futures::future::join(self.follow_job(client), self.redraw(begin));
        both.await.1
    }

    async fn redraw(&self, begin: Instant) -> ! {
        let mut frame = 0;
        while !self.is_hidden.get() {
            frame = (frame + 1) % SPINNER.len();
            let seconds = begin.elapsed().as_secs_f64();
            let line = format!("{} {seconds:.1} s  {}", SPINNER[frame], self.detail());
            let width = terminal_size().map_or(80, |(columns, _)| columns);
            // A line that wraps could not be cleared. The terminal adds ^C to it.
            let line: String = line.chars().take(width.saturating_sub(3)).collect();
            self.is_drawn.set(true);
            let _ = write!(io::stderr(), "\r{line}\x1b[K");
            // reason: the pace of the display.
            tokio::time::sleep(REDRAW).await;
        }
        std::future::pending().await
    }

    fn detail(&self) -> String {
        let job = self.job.take();
        self.job.set(job.clone());
        match (job, self.bytes.get(), self.bytes_total, self.rows.get()) {
            (Some(job), ..) => job,
            (_, 0, _, 0) => "Ctrl-C cancels".to_owned(),
            (_, 0, _, rows) => format!("{} rows", HumanCount(rows)),
            (_, bytes, Some(all), _) => format!("{} of {}", bar(bytes, all), HumanBytes(all)),
            (_, bytes, None, _) => HumanBytes(bytes).to_string(),
        }
    }

    /// Asks for the newest index build, on a second connection. Without one, only the time is shown.
    async fn follow_job(&self, client: &Client) -> nodedb_client::Result<()> {
        if !self.has_job {
            return Ok(());
        }
        let other = client.connect_again(None).await?;
        loop {
            let jobs = other.sql("SHOW JOBS", &[]).await?.collect().await?;
            self.job.set(jobs.iter().rev().find_map(running_job));
            // reason: the server does not push progress.
            tokio::time::sleep(DELAY).await;
        }
    }

    /// Permanently clears the progress line. Call it before writing anything else to the terminal.
    pub fn hide(&self) {
        self.is_hidden.set(true);
        if self.is_drawn.replace(false) {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.hide();
    }
}

fn running_job(job: &Row) -> Option<String> {
    let text = |name| render::cell(job.get(name)?, &Default::default());
    let number = |name| text(name)?.parse::<u64>().ok();
    job.get("state")
        .filter(|state| **state == Value::from("running"))?;
    let (done, total) = (number("done")?, number("total").filter(|n| *n > 0)?);
    let index = text("object")?.replace(char::is_control, " ");
    Some(format!("{} of index {index}", bar(done, total)))
}

fn bar(done: u64, total: u64) -> String {
    let percent = (done.saturating_mul(100) / total.max(1)).min(100);
    let cell = |at| {
        if at < percent * BAR_CELLS / 100 {
            '█'
        } else {
            '░'
        }
    };
    format!(
        "{} {percent} %",
        String::from_iter((0..BAR_CELLS).map(cell))
    )
}
