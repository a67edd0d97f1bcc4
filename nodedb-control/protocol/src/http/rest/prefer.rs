//! The header `Prefer` (RFC 7240), and the header `Preference-Applied` that answers it.

use axum::http::{HeaderMap, HeaderName};

use super::error::{Error, Result};
use crate::http::header_list;

/// The preferences in the order of `Preference-Applied`, with their values. An empty list allows any value.
const KNOWN: [(&str, &[&str]); 8] = [
    ("resolution", &["merge-duplicates", "ignore-duplicates"]),
    ("missing", &["default", "null"]),
    ("return", &["representation", "minimal", "headers-only"]),
    ("count", &["exact", "planned", "estimated"]),
    ("tx", &["commit", "rollback"]),
    ("handling", &["strict", "lenient"]),
    ("timezone", &[]),
    ("max-affected", &[]),
];

/// The preferences that apply to every request.
const GENERAL: [&str; 4] = ["count", "tx", "handling", "timezone"];

#[derive(Default)]
pub(super) struct Preferences {
    /// The valid preferences with their values. Of two with one name, the first counts.
    valid: Vec<(&'static str, String)>,
    invalid: Vec<String>,
}

impl Preferences {
    /// Unless the server `allows_rollback`, `tx=rollback` is invalid and `tx=commit` is ignored.
    pub(super) fn read(headers: &HeaderMap, allows_rollback: bool) -> Preferences {
        let mut all = Preferences::default();
        let items = header_list::items(headers, HeaderName::from_static("prefer"));
        for item in items.filter(|own| !own.is_empty()) {
            let known = item.split_once('=').and_then(|(name, value)| {
                let (name, values) = KNOWN.iter().find(|own| own.0 == name)?;
                let is_valid = match *name {
                    "max-affected" => value.parse::<i64>().is_ok(),
                    _ => values.is_empty() || values.contains(&value),
                };
                is_valid.then(|| (*name, value.to_owned()))
            });
            match known {
                Some(("tx", value)) if !allows_rollback => {
                    if value == "rollback" {
                        all.invalid.push(item.to_owned());
                    }
                }
                Some(known) => all.valid.push(known),
                None => all.invalid.push(item.to_owned()),
            }
        }
        all
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let found = self.valid.iter().find(|own| own.0 == name);
        found.map(|own| &*own.1)
    }

    pub(super) fn has(&self, name: &str, value: &str) -> bool {
        self.get(name) == Some(value)
    }

    /// The most rows that the request may affect. It needs `handling=strict`.
    pub(super) fn max_affected(&self) -> Option<i64> {
        let is_strict = self.has("handling", "strict");
        self.get("max-affected").filter(|_| is_strict)?.parse().ok()
    }

    /// Fails with PGRST122 if there are invalid preferences under `handling=strict`.
    pub(super) fn check(&self) -> Result<()> {
        if self.invalid.is_empty() || !self.has("handling", "strict") {
            return Ok(());
        }
        let message = "Invalid preferences given with handling=strict";
        let details = format!("Invalid preferences: {}", self.invalid.join(", "));
        Err(Error::new(400, "PGRST122", message).with_details(details))
    }

    /// The value of `Preference-Applied` for a request that observes the general preferences and those in `own`.
    pub(super) fn applied(&self, own: &[&str]) -> Option<String> {
        let applied: Vec<String> = (KNOWN.iter().map(|known| known.0))
            .filter(|name| GENERAL.contains(name) || own.contains(name))
            .filter(|name| *name != "max-affected" || self.max_affected().is_some())
            .filter_map(|name| Some(format!("{name}={}", self.get(name)?)))
            .collect();
        (!applied.is_empty()).then(|| applied.join(", "))
    }
}
