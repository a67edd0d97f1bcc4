//! Parses the commands of a replication connection. They have a small grammar of their own, which is not SQL.

use nodedb_services::publisher::{Options, boolean, check_options_size};
use nodedb_types::replication::PgLsn;
use nodedb_types::{Failure, Result, SqlState};

#[derive(PartialEq, Eq, Debug)]
pub enum Command {
    IdentifySystem,
    Create {
        slot: String,
        is_temporary: bool,
        plugin: String,
        snapshot: SnapshotUse,
    },
    Drop {
        slot: String,
        waits: bool,
    },
    Start {
        slot: String,
        from: PgLsn,
        options: Options,
    },
}

/// What happens to the snapshot at which a new slot begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotUse {
    /// Other sessions can import it until the connection's next command.
    Export,
    /// The connection's transaction reads at it.
    Use,
    Nothing,
}

/// The text that is not parsed yet.
struct Rest<'t>(&'t str);

impl<'t> Rest<'t> {
    fn syntax_error(&self) -> Failure {
        let message = match String::from_iter(self.0.trim_start().chars().take(32)) {
            near if near.is_empty() => "syntax error at end of input".to_owned(),
            near => format!("syntax error at or near \"{near}\""),
        };
        Failure::new(SqlState::SyntaxError, message)
    }

    /// Returns the next word or LSN without consuming it. It is empty if something else comes next.
    fn word(&mut self) -> &'t str {
        self.0 = self.0.trim_start();
        let is_part = |own: char| own.is_alphanumeric() || matches!(own, '_' | '$' | '/');
        &self.0[..self.0.find(|own| !is_part(own)).unwrap_or(self.0.len())]
    }

    /// Consumes a keyword or a symbol, if it comes next.
    fn eat(&mut self, wanted: &str) -> bool {
        let is_next = match self.word() {
            "" => self.0.starts_with(wanted),
            word => word.eq_ignore_ascii_case(wanted),
        };
        if is_next {
            self.0 = &self.0[wanted.len()..];
        }
        is_next
    }

    fn need(&mut self, wanted: &str) -> Result<()> {
        if self.eat(wanted) {
            Ok(())
        } else {
            Err(self.syntax_error())
        }
    }

    /// Consumes text between two of `quote`, if it comes next. Within it, a quote is doubled.
    fn quoted(&mut self, quote: char) -> Option<String> {
        let (mut text, mut rest) = (String::new(), self.0.trim_start().strip_prefix(quote)?);
        loop {
            let (part, after) = rest.split_once(quote)?;
            text.push_str(part);
            let Some(more) = after.strip_prefix(quote) else {
                self.0 = after;
                return Some(text);
            };
            text.push(quote);
            rest = more;
        }
    }

    fn name(&mut self) -> Result<String> {
        match self.word() {
            "" => self.quoted('"').ok_or_else(|| self.syntax_error()),
            word => {
                self.0 = &self.0[word.len()..];
                Ok(word.to_ascii_lowercase())
            }
        }
    }

    /// Parses `(name [value], …)`, if it comes next.
    fn options(&mut self) -> Result<Options> {
        let mut all = Options::new();
        if !self.eat("(") {
            return Ok(all);
        }
        loop {
            all.push((self.name()?, self.quoted('\'').or_else(|| self.name().ok())));
            if !self.eat(",") {
                return self.need(")").map(|()| all);
            }
        }
    }

    fn logical(&mut self) -> Result<()> {
        if self.eat("logical") {
            Ok(())
        } else {
            Err(physical())
        }
    }
}

pub fn physical() -> Failure {
    Failure::unsupported("physical replication")
        .with_hint("Use logical replication, a cluster, or BACKUP.")
}

/// Returns `None` if the text is no replication command. It is SQL then.
pub fn parse(text: &str) -> Result<Option<Command>> {
    let mut rest = Rest(text);
    let command = if rest.eat("identify_system") {
        Command::IdentifySystem
    } else if rest.eat("create_replication_slot") {
        check_options_size(text.len())?;
        create(&mut rest)?
    } else if rest.eat("drop_replication_slot") {
        Command::Drop {
            slot: rest.name()?,
            waits: rest.eat("wait"),
        }
    } else if rest.eat("start_replication") {
        check_options_size(text.len())?;
        start(&mut rest)?
    } else {
        let mut others = ["base_backup", "read_replication_slot", "timeline_history"].into_iter();
        return if others.any(|own| rest.eat(own)) {
            Err(physical())
        } else {
            Ok(None)
        };
    };
    rest.eat(";");
    if rest.0.trim().is_empty() {
        Ok(Some(command))
    } else {
        Err(rest.syntax_error())
    }
}

fn create(rest: &mut Rest<'_>) -> Result<Command> {
    let (slot, is_temporary) = (rest.name()?, rest.eat("temporary"));
    rest.logical()?;
    let (plugin, mut options) = (rest.name()?, rest.options()?);
    // Before version 15, the options were words without parentheses.
    while !rest.word().is_empty() {
        options.push((rest.name()?, None));
    }
    let mut snapshot = SnapshotUse::Export;
    for (name, value) in &options {
        snapshot = match (name.as_str(), value.as_deref()) {
            ("snapshot", Some("export")) | ("export_snapshot", None) => SnapshotUse::Export,
            ("snapshot", Some("use")) | ("use_snapshot", None) => SnapshotUse::Use,
            ("snapshot", Some("nothing")) | ("noexport_snapshot", None) => SnapshotUse::Nothing,
            ("two_phase", value) if boolean(name, value)? => {
                return Err(Failure::unsupported("two-phase decoding"));
            }
            ("two_phase", _) => snapshot,
            _ => {
                let message = format!("invalid option \"{name}\" of CREATE_REPLICATION_SLOT");
                return Err(Failure::new(SqlState::SyntaxError, message));
            }
        };
    }
    Ok(Command::Create {
        slot,
        is_temporary,
        plugin,
        snapshot,
    })
}

fn start(rest: &mut Rest<'_>) -> Result<Command> {
    if !rest.eat("slot") {
        return Err(physical());
    }
    let slot = rest.name()?;
    rest.logical()?;
    let from = PgLsn::parse(rest.word()).ok_or_else(|| rest.syntax_error())?;
    rest.name()?;
    Ok(Command::Start {
        slot,
        from,
        options: rest.options()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_options_are_read() {
        for (text, snapshot) in [
            (
                "CREATE_REPLICATION_SLOT A LOGICAL pgoutput",
                SnapshotUse::Export,
            ),
            (
                "CREATE_REPLICATION_SLOT \"a\"  LOGICAL \"pgoutput\" NOEXPORT_SNAPSHOT;",
                SnapshotUse::Nothing,
            ),
            (
                "CREATE_REPLICATION_SLOT a LOGICAL pgoutput (TWO_PHASE off, SNAPSHOT 'use')",
                SnapshotUse::Use,
            ),
        ] {
            let command = Command::Create {
                slot: "a".to_owned(),
                is_temporary: false,
                plugin: "pgoutput".to_owned(),
                snapshot,
            };
            assert_eq!(parse(text), Ok(Some(command)), "{text}");
        }
    }

    #[test]
    fn a_start_has_a_position_and_options() {
        let text = r#"START_REPLICATION SLOT "s" LOGICAL 1A/b ("a-b" '"it''s"', c)"#;
        let command = Command::Start {
            slot: "s".to_owned(),
            from: PgLsn(0x1A_0000_000B),
            options: vec![
                ("a-b".to_owned(), Some("\"it's\"".to_owned())),
                ("c".to_owned(), None),
            ],
        };
        assert_eq!(parse(text), Ok(Some(command)));
    }

    #[test]
    fn other_text_is_sql_or_is_refused() {
        for text in ["", "SELECT 1", "identify_systems", "é", "SHOW wal_level"] {
            assert_eq!(parse(text), Ok(None));
        }
        for (text, code) in [
            ("START_REPLICATION 0/0", "0A000"),
            ("BASE_BACKUP", "0A000"),
            ("CREATE_REPLICATION_SLOT a PHYSICAL", "0A000"),
            ("CREATE_REPLICATION_SLOT a LOGICAL p TWO_PHASE", "0A000"),
            ("DROP_REPLICATION_SLOT \"a", "42601"),
            ("START_REPLICATION SLOT a LOGICAL 0/0 (a 'b'", "42601"),
            ("IDENTIFY_SYSTEM; SELECT 1", "42601"),
        ] {
            assert_eq!(parse(text).unwrap_err().sqlstate(), code, "{text}");
        }
    }
}
