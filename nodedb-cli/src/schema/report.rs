//! A plan: its steps in their transactions, each with a grade and its counts. It is printed as SQL or as JSON.

use std::time::Duration;

use anyhow::Result;
use serde_json::{Value as Json, json};

use super::count::Counter;
use super::step::{Phase, Stage, Step};
use crate::backfill::update::MARK;
use crate::dump::item::secret::public_url;
use crate::fork::rehearsal::seconds;
use crate::split::{self, Kind};
use crate::sql_file::RETRY_MARK;

/// The settings with which a saved plan lends its privileges to no code of another role (S3).
const PREAMBLE: &str =
    "SET search_path = '';\nSET check_function_bodies = off;\nSET defaults_as_owner = on;\n";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Grade {
    /// The step changes only the catalog, and its locks end soon.
    Instant,
    /// The step reads all rows of a table, while writers go on.
    Scans,
    /// Writers of a table wait for a time that depends on the amount of data.
    BlocksWriters,
    LosesData,
}

impl Grade {
    fn name(self) -> &'static str {
        ["instant", "scans", "blocks writers", "loses data"][self as usize]
    }
}

pub struct Graded {
    pub step: Step,
    pub grade: Grade,
    /// The numbers of rows. `None` if they could not be counted.
    pub rejected: Option<u64>,
    lost: Option<u64>,
    /// How long the step has taken. `None` unless it has run and succeeded.
    pub time: Option<Duration>,
}

/// The transactions of a plan. A step that cannot run in a transaction has a list of its own.
#[derive(Default)]
pub struct Plan(pub Vec<Vec<Graded>>);

/// Replaces the API keys and secrets in a statement with a mark that is not valid SQL.
pub fn without_secrets(sql: &str) -> String {
    let (mut shown, mut last) = (String::new(), ["", ""]);
    let is_of_model = sql.starts_with("CREATE MODEL") || sql.starts_with("ALTER MODEL");
    let is_of_webhook = sql.contains("CREATE WEBHOOK") || sql.contains("ALTER WEBHOOK");
    for token in split::tokens(sql) {
        let is_secret = token.kind == Kind::Text
            && (last[1] == "SECRET"
                || is_of_webhook && last[1] == "URL"
                || is_of_model && last == ["api_key", "="]
                || last[1] == "JWKS" && public_url(token.text) != token.text
                || is_of_model && last == ["url", "="] && public_url(token.text) != token.text);
        shown.push_str(if is_secret { "<hidden>" } else { token.text });
        if !token.is_blank() {
            last = [last[1], token.text];
        }
    }
    shown
}

pub fn rows(count: u64) -> String {
    format!("{count} row{}", if count == 1 { "" } else { "s" })
}

/// Groups steps into transactions. Everything from the first to the last step of [`Stage::Main`] is one, if it can be.
pub fn transactions(mut steps: Vec<Step>) -> Vec<Vec<Step>> {
    steps.sort_by_key(|step| step.stage != Stage::Before);
    let last = steps.iter().rposition(|step| step.stage == Stage::Main);
    let mut all: Vec<Vec<Step>> = Vec::new();
    for (at, step) in steps.into_iter().enumerate() {
        let joins = |before: &Step| {
            let are_quick = before.stage == Stage::After && !before.is_slow && !step.is_slow;
            !before.is_alone && !step.is_alone && (Some(at) <= last || are_quick)
        };
        match all.last_mut() {
            Some(open) if open.last().is_some_and(joins) => open.push(step),
            _ => all.push(vec![step]),
        }
    }
    all
}

impl Plan {
    /// Grades the steps of a rehearsal, and counts their rows.
    pub async fn new(transactions: Vec<Vec<Step>>, mut counter: Counter<'_>) -> Result<Plan> {
        let mut plan = Plan::default();
        for mut steps in transactions {
            if let [step] = &mut steps[..] {
                step.blocks_writers &= !step.locks_late;
            }
            // A lock lasts until the transaction ends.
            let last_slow = steps.iter().rposition(|step| step.is_slow);
            let (mut graded, mut is_locked) = (Vec::new(), false);
            for (at, step) in steps.into_iter().enumerate() {
                is_locked |= step.blocks_writers;
                let blocks =
                    step.is_slow && is_locked || step.blocks_writers && Some(at) < last_slow;
                let grade = match (step.verdict.loss(), blocks, step.is_slow) {
                    (Some(_), ..) => Grade::LosesData,
                    (None, true, _) => Grade::BlocksWriters,
                    (None, false, true) => Grade::Scans,
                    (None, false, false) => Grade::Instant,
                };
                let rejected = match &step.rejected {
                    Some(rows) => counter.rejected(&step, rows).await?,
                    None => Some(0),
                };
                let lost = match step.verdict.loss().map(|loss| &loss.rows) {
                    Some(Some(rows)) => counter.lost(&step, rows).await?,
                    Some(None) => None,
                    None => Some(0),
                };
                counter.follow(&step);
                graded.push(Graded {
                    step,
                    grade,
                    rejected,
                    lost,
                    time: None,
                });
            }
            plan.0.push(graded);
        }
        Ok(plan)
    }

    pub fn steps(&self) -> impl Iterator<Item = &Graded> {
        self.0.iter().flatten()
    }

    /// The time that the steps have taken, and the longest time for which a transaction has locked writers out.
    pub fn times(&self) -> String {
        let total: Duration = self.steps().filter_map(|own| own.time).sum();
        let blocked = self.0.iter().map(|steps| {
            let locked = steps.iter().skip_while(|own| !own.step.blocks_writers);
            locked.filter_map(|own| own.time).sum::<Duration>()
        });
        let writers = match blocked.max().filter(|time| !time.is_zero()) {
            Some(time) => format!("writers would wait for up to {}", seconds(time)),
            None => "no writer would wait".to_owned(),
        };
        format!("rehearsed in {}; {writers}", seconds(total))
    }

    /// The plan as a script with comments, which can be saved as a migration.
    pub fn sql(&self, shows_secrets: bool) -> String {
        if self.0.is_empty() {
            return "-- no changes\n".to_owned();
        }
        let mut text = PREAMBLE.to_owned();
        // A backfill would be in vain if writers queued behind a step that waits for its lock.
        let has_backfill = self.steps().any(|own| own.step.is_backfill());
        let retry = has_backfill.then(|| format!("-- {RETRY_MARK}\n"));
        let retry = retry.unwrap_or_default();
        for steps in &self.0 {
            let lines = Vec::from_iter(steps.iter().map(|own| {
                let mark = own.step.is_backfill().then(|| format!("-- {MARK}\n"));
                let (remark, mark) = (own.remark(), mark.unwrap_or_default());
                format!("-- {remark}\n{mark}{};\n", own.sql(shows_secrets))
            }));
            text += &if steps[0].step.is_alone {
                lines.concat()
            } else {
                format!("{retry}BEGIN;\n{}COMMIT;\n", lines.concat())
            };
        }
        text
    }

    pub fn json(&self, shows_secrets: bool) -> Json {
        let numbered = self
            .0
            .iter()
            .zip(1_u32..)
            .flat_map(|(steps, number)| steps.iter().map(move |own| (own, number)));
        let object = |(own, number): (&Graded, u32)| {
            json!({
                "transaction": number,
                "sql": own.sql(shows_secrets),
                "grade": own.grade.name(),
                "phase": own.step.phase.map(Phase::name),
                "obstacle": own.step.obstacle,
                "rejected_rows": own.rejected,
                "lost_rows": own.lost,
                "seconds": own.time.map(|time| time.as_secs_f64()),
                "loss": own.step.verdict.loss().map(|loss| &loss.name),
            })
        };
        numbered.map(object).collect()
    }
}

impl Graded {
    /// A step that changes only the catalog.
    pub fn instant(step: Step) -> Graded {
        Graded {
            step,
            grade: Grade::Instant,
            rejected: Some(0),
            lost: Some(0),
            time: None,
        }
    }

    pub fn sql(&self, shows_secrets: bool) -> String {
        if shows_secrets {
            self.step.sql.clone()
        } else {
            without_secrets(&self.step.sql)
        }
    }

    /// The grade, the counts and the time, on one line.
    fn remark(&self) -> String {
        let mut text = self.grade.name().to_owned();
        if let Some(loss) = self.step.verdict.loss() {
            text += &format!(": {} of {}", loss.what, loss.name);
            if loss.rows.is_some() {
                text += &format!(
                    " ({})",
                    self.lost.map_or("rows not counted".to_owned(), rows)
                );
            }
            if self.step.is_slow && self.step.blocks_writers {
                text += "; blocks writers";
            }
        } else if self.grade == Grade::BlocksWriters && !self.step.is_slow {
            text += " during the later steps";
        }
        match self.rejected {
            Some(0) if self.step.rejected.is_none() => {}
            Some(count) => text += &format!("; rejects {}", rows(count)),
            None => text += "; may reject rows",
        }
        if let Some(phase) = self.step.phase {
            text += &format!("; phase: {}", phase.name());
        }
        if let Some(obstacle) = &self.step.obstacle {
            text += &format!("; no backfill, because {obstacle}");
        }
        if let Some(time) = self.time {
            text += &format!("; took {}", seconds(time));
        }
        text.replace(char::is_control, " ")
    }
}
