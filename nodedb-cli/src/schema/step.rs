//! The steps of a plan, and the rows that each would reject.

use super::verdict::Verdict;
use crate::dump::item::{Catalog, Item, Kind};
use crate::dump::literal;
use crate::words::{Words, bare, list};

/// When a step runs, relative to the transaction that has most of the plan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Before,
    Main,
    After,
}

/// The part that a step has in a change that [`super::online`] makes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Add,
    KeepInStep,
    Fill,
    Validate,
    Switch,
}

impl Phase {
    pub fn name(self) -> &'static str {
        ["add", "keep in step", "fill", "validate", "switch"][self as usize]
    }
}

/// Some rows of a step's table.
#[derive(Clone)]
pub enum Rows {
    Where(String),
    /// Among the rows with a condition, those whose keys an earlier one has.
    Duplicates {
        keys: String,
        condition: String,
    },
    /// The rows `t` with a condition, for which no row `p` of `parent` matches.
    Orphans {
        condition: String,
        parent: String,
        matches: String,
    },
    /// The rows in which a column cannot get a type. `casts` are those of `USING`, if there is one.
    Unconvertible {
        column: String,
        to: String,
        casts: String,
    },
    /// In all tables, those in which a value of a domain violates a check.
    OfDomain {
        domain: String,
        check: String,
    },
    /// Rows that cannot be counted beforehand.
    Unknown,
}

impl Rows {
    pub fn all() -> Rows {
        Rows::Where("true".to_owned())
    }

    pub fn with_value(column: &str) -> Rows {
        Rows::Where(format!("num_nonnulls({column}) > 0"))
    }

    fn duplicates(keys: &[&str], are_nulls_equal: bool, condition: &str) -> Rows {
        let keys = keys.join(", ");
        let condition = if are_nulls_equal {
            condition.to_owned()
        } else {
            format!("num_nulls({keys}) = 0 AND ({condition})")
        };
        Rows::Duplicates { keys, condition }
    }

    /// The rows that violate a constraint or a unique index with this definition.
    fn violating(definition: &str) -> Option<Rows> {
        let mut words = Words::printed(definition);
        Some(
            match words.one_of(&[
                "CHECK",
                "UNIQUE INDEX",
                "UNIQUE",
                "PRIMARY KEY",
                "FOREIGN KEY",
            ])? {
                "CHECK" => Rows::Where(format!("NOT ({})", words.group()?)),
                "FOREIGN KEY" => {
                    let own =
                        Vec::from_iter(list(words.group()?).iter().map(|name| format!("t.{name}")));
                    words.through("REFERENCES")?;
                    let parent = words.name()?;
                    let pairs = list(words.group()?).into_iter().zip(&own);
                    let matches =
                        Vec::from_iter(pairs.map(|(other, own)| format!("p.{other} = {own}")))
                            .join(" AND ");
                    let condition = if words.sees("MATCH FULL") {
                        format!("num_nonnulls({}) > 0", own.join(", "))
                    } else {
                        format!("num_nulls({}) = 0", own.join(", "))
                    };
                    Rows::Orphans {
                        condition,
                        parent,
                        matches,
                    }
                }
                _ => {
                    let before = words.until(&["("]);
                    let keys = list(words.group()?).into_iter();
                    let keys = Vec::from_iter(
                        keys.map(|key| Words::printed(key).until(&["ASC", "DESC", "NULLS"])),
                    );
                    let clauses = [before, words.until(&["WHERE"])];
                    let condition = if words.eat("WHERE") {
                        words.rest()
                    } else {
                        "true"
                    };
                    Rows::duplicates(
                        &keys,
                        clauses.iter().any(|own| own.contains("NULLS NOT DISTINCT")),
                        condition,
                    )
                }
            },
        )
    }
}

/// A partition whose rows enter or leave the tables above it.
#[derive(Clone)]
pub struct Moved {
    pub partition: String,
    pub parents: Vec<String>,
}

impl Moved {
    /// What moves when an item of `schema` is created or removed.
    pub fn by(item: &Item, schema: &Catalog) -> Option<Moved> {
        let partition = match item.kind {
            Kind::Attachment => item.parent.clone()?,
            Kind::Table => item.key.clone(),
            _ => return None,
        };
        let parents = schema
            .tables_above(&partition)
            .into_iter()
            .map(str::to_owned)
            .collect();
        Some(Moved { partition, parents })
    }
}

#[derive(Clone)]
pub struct Step {
    pub sql: String,
    pub stage: Stage,
    /// The table whose rows the other fields speak of.
    pub table: Option<String>,
    /// Whether it reads all rows of the tables that it locks. A rehearsal finds out about rewrites and index builds.
    pub is_slow: bool,
    /// Whether it runs the query of a materialized view.
    pub is_refresh: bool,
    /// Whether it cannot run in a transaction.
    pub is_alone: bool,
    pub creates_table: bool,
    /// The rows for which it fails.
    pub rejected: Option<Rows>,
    /// Whether it can also fail for other rows than those of `rejected`.
    pub may_reject_more: bool,
    pub moved: Option<Moved>,
    pub verdict: Verdict,
    /// A column that gets new values, and their expression.
    pub assignment: Option<(String, String)>,
    /// Whether it takes the exclusive lock of a table that exists before the plan. The rehearsal fills this in.
    pub blocks_writers: bool,
    /// Whether it rewrites its table or builds an index. The rehearsal fills this in.
    pub has_job: bool,
    /// Whether it locks a large table only after its slow work, if it is alone in its transaction.
    pub locks_late: bool,
    pub phase: Option<Phase>,
    /// If it rewrites its table under a lock: why no backfill can replace it.
    pub obstacle: Option<String>,
}

/// The type of a column, without its collation.
pub fn type_of(column: &Item) -> &str {
    Words::printed(&column.body).until(&["COLLATE"])
}

impl Step {
    pub fn new(sql: String, verdict: Verdict) -> Step {
        Step {
            sql,
            stage: Stage::Main,
            table: None,
            is_slow: false,
            is_refresh: false,
            is_alone: false,
            creates_table: false,
            rejected: None,
            may_reject_more: false,
            moved: None,
            verdict,
            assignment: None,
            blocks_writers: false,
            has_job: false,
            locks_late: false,
            phase: None,
            obstacle: None,
        }
    }

    /// A step that changes an item by this statement.
    pub fn on(item: &Item, sql: String, verdict: Verdict) -> Step {
        Step {
            table: item.table.clone(),
            is_alone: item.kind == Kind::Stream,
            ..Step::new(sql, verdict)
        }
    }

    pub fn slow(self) -> Step {
        Step {
            is_slow: true,
            ..self
        }
    }

    /// Whether it is an `UPDATE` that runs in ranges of keys.
    pub fn is_backfill(&self) -> bool {
        self.phase == Some(Phase::Fill) && self.is_slow
    }

    pub fn rejecting(self, rows: Rows) -> Step {
        Step {
            rejected: Some(rows),
            ..self
        }
    }

    /// The step that creates an item of the schema `wanted`.
    pub fn creating(item: &Item, current: &Catalog, wanted: &Catalog) -> Step {
        let verdict = Verdict::creating(item, current, wanted);
        let step = Step::on(item, item.sql.clone(), verdict);
        let violating = || Rows::violating(&item.body).unwrap_or(Rows::Unknown);
        match item.kind {
            Kind::Table | Kind::Topic | Kind::MaterializedView => Step {
                creates_table: true,
                ..step
            },
            Kind::Column => step.adding(item, wanted),
            Kind::NotNull => step
                .slow()
                .rejecting(Rows::Where(format!("num_nulls({}) > 0", item.name))),
            Kind::Constraint | Kind::DomainRule if item.body.ends_with(" NOT VALID") => step,
            Kind::PrimaryKey | Kind::Constraint => step.slow().rejecting(violating()),
            Kind::Index if item.body.starts_with("UNIQUE") => step.slow().rejecting(violating()),
            Kind::DomainRule => step.slow().rejecting(Rows::OfDomain {
                domain: item.parent.clone().unwrap_or_default(),
                check: item.body.trim_start_matches("CHECK").to_owned(),
            }),
            Kind::Attachment => Step {
                moved: Moved::by(item, wanted),
                ..step.slow().rejecting(Rows::Unknown)
            },
            Kind::Graph | Kind::Routine => step.slow().rejecting(Rows::Unknown),
            Kind::Index | Kind::Period | Kind::Versioning => step.slow(),
            Kind::Refresh => Step {
                is_refresh: true,
                ..step
            },
            _ => step,
        }
    }

    fn adding(mut self, column: &Item, wanted: &Catalog) -> Step {
        let (name, table, of) = (&column.name, column.table(), type_of(column));
        let property = |what| {
            wanted
                .property(what, &column.key)
                .map(|own| own.body.as_str())
        };
        let default = property("DEFAULT").or(property("EXPRESSION"));
        let is_numbered = property("IDENTITY").is_some()
            || default.is_some_and(|own| own.starts_with("nextval("));
        let mut value = match default {
            _ if is_numbered => "row_number() OVER ()".to_owned(),
            _ => format!("CAST({} AS {of})", default.unwrap_or("NULL")),
        };
        let domain = Words::printed(of).name().unwrap_or_default();
        let has_default =
            is_numbered || default.is_some() || wanted.property("DEFAULT", &domain).is_some();
        let mut without_value = Rows::all();
        let is_of_domain = wanted
            .get(&domain)
            .is_some_and(|own| own.kind == Kind::Domain);
        if is_of_domain || property("EXPRESSION").is_some() {
            self = self.rejecting(Rows::Unknown);
        }
        if wanted.has_engine(table, "document") {
            // The column takes over the field of its name.
            let field = format!("(document ->> {})", literal(&bare(name)));
            value = format!("coalesce({field}::{of}, {value})");
            without_value = Rows::Where(format!("{field} IS NULL"));
            self = self.slow().rejecting(Rows::Unknown);
        }
        if !has_default
            && (property("NOT NULL").is_some() || wanted.property("NOT NULL", &domain).is_some())
        {
            self = self.rejecting(without_value);
        }
        let is_known = default.is_some() || is_numbered || !has_default;
        // An expression that cannot be bound leaves the later counts open.
        self.assignment = Some((
            name.clone(),
            if is_known {
                value
            } else {
                "DEFAULT".to_owned()
            },
        ));
        self
    }

    /// The step that removes an item, if one does.
    pub fn removing(item: &Item, current: &Catalog, wanted: &Catalog) -> Option<Step> {
        let verdict = Verdict::removing(item, current, wanted);
        let mut step = Step::on(item, item.removal.clone()?, verdict);
        step.is_slow = item.kind == Kind::Attachment;
        if item.kind == Kind::Stream
            || item
                .sources
                .iter()
                .any(|own| own.starts_with("CHANGE STREAM "))
        {
            step.stage = Stage::Before;
        }
        Some(step)
    }
}

/// The quoted name that a string literal holds.
pub fn named_by(literal: &str) -> String {
    let text = literal
        .strip_prefix('\'')
        .and_then(|own| own.strip_suffix('\''));
    nodedb_types::quote::quoted(&text.unwrap_or(literal).replace("''", "'"))
}
