//! Statements that inspect or maintain the database: `VACUUM`, `BACKUP`, `CHECKPOINT`, `CHECK`, `DESCRIBE` and the lists of `SHOW`.

use sqlparser::ast::{Expr, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::fork::ForkStatement;
use super::table::options;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Literal, Print, Printer, items, when};

#[derive(Debug, Clone, PartialEq)]
pub enum Maintenance {
    /// `VACUUM` or `ANALYZE` of the listed tables. An empty list means all tables.
    Vacuum {
        /// Whether the statement is `VACUUM`.
        is_vacuum: bool,
        /// Whether the statement is `VACUUM FULL`.
        is_full: bool,
        /// Whether the statement is `ANALYZE` or `VACUUM ANALYZE`.
        is_analyze: bool,
        /// The option `KEEP_COLD`: how long the files of former cold tables stay for backups and copies.
        keep_cold: Option<String>,
        tables: Vec<ObjectName>,
    },
    /// `BACKUP TO 'directory'`.
    Backup(String),
    /// `CHECK COLLECTION name`.
    Check(ObjectName),
    CheckAudit,
    /// `REMOVE AUDIT ROWS BEFORE number`.
    RemoveAudit(i64),
    CheckCluster,
    Checkpoint,
    /// `CREATE PARTITIONS OF name FROM (time) TO (time)`.
    CreatePartitions(ObjectName, Box<[Expr; 2]>),
    Describe(ObjectName),
    /// `CREATE FORK`, `ALTER FORK` or `DROP FORK`.
    Fork(ForkStatement),
    /// `MAINTAIN PARTITIONS OF name`.
    MaintainPartitions(ObjectName),
    /// `REFRESH ICEBERG`: publishes a new snapshot of the database's Iceberg tables.
    RefreshIceberg,
    /// `RESUME JOBS`: resumes the background jobs, such as schedules and webhooks, that restoring a backup has paused.
    ResumeJobs,
    /// `ROTATE CLUSTER KEYS`.
    RotateKeys,
    ShowJobs,
    ShowCollections,
    ShowStreams,
}

impl From<Maintenance> for Statement {
    fn from(statement: Maintenance) -> Statement {
        Statement::Maintenance(Box::new(statement))
    }
}

/// Parses `VACUUM` or `ANALYZE`. Other options and column lists are accepted and ignored.
pub(super) fn vacuum(parser: &mut Parser) -> ParseResult<Statement> {
    let is_vacuum = parser.sees("vacuum");
    let (mut is_analyze, mut is_full, mut keep_cold) = (!is_vacuum, false, None);
    parser.skip();
    if parser.sees("(") {
        for (name, value) in options(parser)? {
            let is_on = !matches!(&*value.to_lowercase(), "false" | "off" | "0");
            is_analyze |= is_on && matches!(&*name, "analyze" | "analyse");
            is_full |= is_on && name == "full";
            if is_vacuum && name == "keep_cold" {
                keep_cold = Some(value);
            }
        }
    }
    let words = ["full", "freeze", "verbose", "analyze", "analyse"];
    while let Some(word) = words.iter().find(|word| parser.eat(word)) {
        is_analyze |= word.starts_with("analy");
        is_full |= *word == "full";
    }
    let mut tables = Vec::new();
    if !parser.is_at_end() {
        tables = parser.list(|parser| {
            let table = parser.qualified_name()?;
            parser.optional_names().map(|_| table)
        })?;
    }
    Ok(Maintenance::Vacuum {
        is_vacuum,
        is_full: is_full && is_vacuum,
        is_analyze,
        keep_cold,
        tables,
    }
    .into())
}

pub(super) fn backup(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("backup to")?;
    Ok(Maintenance::Backup(parser.string()?).into())
}

pub(super) fn checkpoint(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("checkpoint")?;
    Ok(Maintenance::Checkpoint.into())
}

pub(super) fn create_partitions(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create partitions of")?;
    let table = parser.qualified_name()?;
    let mut limit = |word| {
        parser.need(word)?;
        parser.in_parentheses(|parser| parser.expr())
    };
    let range = [limit("from")?, limit("to")?];
    Ok(Maintenance::CreatePartitions(table, Box::new(range)).into())
}

pub(super) fn maintain_partitions(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("maintain partitions of")?;
    Ok(Maintenance::MaintainPartitions(parser.qualified_name()?).into())
}

pub(super) fn refresh_iceberg(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("refresh iceberg")?;
    Ok(Maintenance::RefreshIceberg.into())
}

pub(super) fn resume(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("resume jobs")?;
    Ok(Maintenance::ResumeJobs.into())
}

pub(super) fn rotate(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("rotate cluster keys")?;
    Ok(Maintenance::RotateKeys.into())
}

pub(super) fn check(parser: &mut Parser) -> ParseResult<Statement> {
    if parser.eat("check audit") {
        return Ok(Maintenance::CheckAudit.into());
    }
    if parser.eat("check cluster") {
        return Ok(Maintenance::CheckCluster.into());
    }
    if !parser.eat("check table") {
        parser.need("check collection")?;
    }
    Ok(Maintenance::Check(parser.qualified_name()?).into())
}

pub(super) fn remove_audit(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("remove audit rows before")?;
    match parser.number().and_then(|number| number.parse().ok()) {
        Some(first) => Ok(Maintenance::RemoveAudit(first).into()),
        None => parser.unexpected("the number of a row"),
    }
}

pub(super) fn describe(parser: &mut Parser) -> ParseResult<Statement> {
    parser.skip();
    let _ = parser.eat("table") || parser.eat("collection");
    Ok(Maintenance::Describe(parser.qualified_name()?).into())
}

pub(super) fn show(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("show")?;
    Ok(Statement::from(if parser.eat("jobs") {
        Maintenance::ShowJobs
    } else if parser.eat("collections") || parser.eat("tables") {
        Maintenance::ShowCollections
    } else {
        parser.eat("change");
        parser.need("streams")?;
        Maintenance::ShowStreams
    }))
}

impl Print for Maintenance {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Maintenance::Vacuum {
                is_full,
                is_analyze,
                keep_cold: Some(age),
                tables,
                ..
            } => {
                out.put(("VACUUM (", when(*is_full, "FULL, ")));
                out.put((when(*is_analyze, "ANALYZE, "), "KEEP_COLD ", Literal(age)));
                out.put((")", items(" ", tables, "")));
            }
            Maintenance::Vacuum {
                is_vacuum,
                is_full,
                is_analyze,
                keep_cold: None,
                tables,
            } => {
                out.put((
                    match (is_vacuum, is_analyze) {
                        (true, true) if *is_full => "VACUUM FULL ANALYZE",
                        (true, false) if *is_full => "VACUUM FULL",
                        (true, true) => "VACUUM ANALYZE",
                        (true, false) => "VACUUM",
                        (false, _) => "ANALYZE",
                    },
                    items(" ", tables, ""),
                ));
            }
            Maintenance::Backup(directory) => out.put(("BACKUP TO ", Literal(directory))),
            Maintenance::Check(table) => out.put(("CHECK COLLECTION ", table)),
            Maintenance::Checkpoint => out.put("CHECKPOINT"),
            Maintenance::CheckAudit => out.put("CHECK AUDIT"),
            Maintenance::RemoveAudit(first) => {
                out.put(("REMOVE AUDIT ROWS BEFORE ", &*first.to_string()))
            }
            Maintenance::CheckCluster => out.put("CHECK CLUSTER"),
            Maintenance::CreatePartitions(table, range) => {
                out.put(("CREATE PARTITIONS OF ", table));
                out.put((" FROM (", &range[0], ") TO (", &range[1], ")"));
            }
            Maintenance::MaintainPartitions(table) => out.put(("MAINTAIN PARTITIONS OF ", table)),
            Maintenance::Describe(table) => out.put(("DESCRIBE TABLE ", table)),
            Maintenance::Fork(statement) => out.put(statement),
            Maintenance::RefreshIceberg => out.put("REFRESH ICEBERG"),
            Maintenance::ResumeJobs => out.put("RESUME JOBS"),
            Maintenance::RotateKeys => out.put("ROTATE CLUSTER KEYS"),
            Maintenance::ShowJobs => out.put("SHOW JOBS"),
            Maintenance::ShowCollections => out.put("SHOW COLLECTIONS"),
            Maintenance::ShowStreams => out.put("SHOW STREAMS"),
        }
    }
}
