//! The options of `CREATE SUBSCRIPTION` and `ALTER SUBSCRIPTION`.

use nodedb_transaction::catalog::subscription::Options;
use nodedb_types::replication::PgLsn;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text};

/// The options that `ALTER SUBSCRIPTION … SET` changes.
pub(super) const STORED: &str = "slot_name binary streaming disable_on_error synchronous_commit origin run_as_owner failover password_required two_phase";
/// Options of which only `false` is supported.
const OFF: [&str; 3] = ["two_phase", "run_as_owner", "failover"];
const SLOT_BYTES_MAX: usize = 63;

/// The options of one statement.
pub(super) struct Given<'a>(&'a [(String, String)]);

fn syntax(message: String) -> Failure {
    Failure::new(SqlState::SyntaxError, message)
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

impl<'a> Given<'a> {
    /// Fails with 42601 for an option that is repeated, or is in none of the lists `known`.
    pub fn new(given: &'a [(String, String)], known: &[&str]) -> Result<Given<'a>> {
        for (at, (name, _)) in given.iter().enumerate() {
            let mut known = known.iter().flat_map(|list| list.split(' '));
            if !known.any(|own| own == name) {
                let message = format!("unrecognized subscription parameter: \"{name}\"");
                return Err(syntax(message));
            }
            if given[..at].iter().any(|(earlier, _)| earlier == name) {
                return Err(syntax("conflicting or redundant options".to_owned()));
            }
        }
        Ok(Given(given))
    }

    fn word(&self, name: &str) -> Option<String> {
        let found = self.0.iter().find(|(own, _)| own == name);
        found.map(|(_, value)| value.to_ascii_lowercase())
    }

    pub fn flag(&self, name: &str) -> Result<Option<bool>> {
        let parsed = |word: String| match text::parse(&word, &DataType::Bool) {
            Ok(Value::Bool(is_on)) => Ok(is_on),
            _ if name == "streaming" && word == "parallel" => Ok(true),
            _ => Err(syntax(format!("{name} requires a Boolean value"))),
        };
        self.word(name).map(parsed).transpose()
    }

    /// Returns an option that is true by default. With `contrary`, another option, it is false and must not be given as true.
    pub fn unless(&self, name: &str, contrary: Option<&str>) -> Result<bool> {
        match (self.flag(name)?, contrary) {
            (Some(true), Some(other)) => Err(syntax(format!(
                "{other} and {name} = true are mutually exclusive options"
            ))),
            (given, _) => Ok(given.unwrap_or(contrary.is_none())),
        }
    }

    /// The position of `SKIP`. `NONE` is 0.
    pub fn lsn(&self) -> Result<PgLsn> {
        match self.word("lsn").unwrap_or_default() {
            word if word == "none" => Ok(PgLsn(0)),
            word => (PgLsn::parse(&word).filter(|lsn| lsn.0 > 0))
                .ok_or_else(|| invalid(format!("invalid WAL location (LSN): {word}"))),
        }
    }

    /// Sets the options of [`STORED`].
    pub fn apply(&self, options: &mut Options) -> Result<()> {
        for name in OFF {
            if self.flag(name)? == Some(true) {
                return Err(Failure::unsupported(format!("{name} in a subscription")));
            }
        }
        if self.word("origin").is_some_and(|word| word != "any") {
            return Err(Failure::unsupported("an origin other than \"any\""));
        }
        // It has no effect for a superuser.
        self.flag("password_required")?;
        for (name, option) in [
            ("binary", &mut options.is_binary),
            ("streaming", &mut options.is_streaming),
            ("disable_on_error", &mut options.disables_on_error),
        ] {
            *option = self.flag(name)?.unwrap_or(*option);
        }
        if let Some(word) = self.word("synchronous_commit") {
            if !["local", "remote_write", "remote_apply"].contains(&&*word)
                && self.flag("synchronous_commit").is_err()
            {
                return Err(invalid(format!(
                    "invalid value for parameter \"synchronous_commit\": \"{word}\""
                )));
            }
            options.synchronous_commit = word;
        }
        if let Some(word) = self.word("slot_name") {
            options.slot = Some(word).filter(|word| word != "none");
        }
        options.slot.as_deref().map_or(Ok(()), check_slot_name)
    }
}

fn check_slot_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if (1..=SLOT_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let message = format!("invalid replication slot name \"{name}\"");
    Err(Failure::new(SqlState::InvalidName, message)
        .with_hint("Give a slot_name of lower-case letters, digits and underscores."))
}
