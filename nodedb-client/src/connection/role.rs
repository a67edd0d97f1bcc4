//! The role that a session has taken. The sessions of its live queries and transactions take it too.

use nodedb_types::wire::Reader;
use nodedb_types::{Result, Value};

/// What `SET SESSION AUTHORIZATION` and `SET ROLE` have changed a session to, as the server reports it.
#[derive(Clone)]
pub(crate) struct Role {
    session_user: String,
    current_user: String,
}

impl Role {
    /// Reads the server's report. Returns `None` if the session has its first role again.
    pub(crate) fn decode(payload: &[u8]) -> Result<Option<Role>> {
        if payload.is_empty() {
            return Ok(None);
        }
        let mut reader = Reader::new(payload);
        Ok(Some(Role {
            session_user: reader.text()?,
            current_user: reader.text()?,
        }))
    }

    /// The values for `set_config` that give another session this role, in the order in which they must be set.
    pub(crate) fn settings(&self) -> [[Value; 2]; 2] {
        [
            ["session_authorization", &self.session_user],
            ["role", &self.current_user],
        ]
        .map(|pair| pair.map(|text| Value::Text(text.to_owned())))
    }
}
