//! The secrets of a dump. A dump of the schema goes into repositories, so it has none.
//!
//! Each secret is an item of its own, without a removal. So a plan keeps a secret that its files lack.

use super::{Item, Kind};
use crate::dump::{Dump, Object, literal};

/// Stands in a statement for a secret that is left out.
pub const HIDDEN: &str = "HIDDEN";
/// A parameter of a URL counts as a secret if its name contains one of these.
const SECRET_PARAMETERS: [&str; 7] = [
    "auth",
    "code",
    "credential",
    "key",
    "pass",
    "secret",
    "token",
];

impl Dump {
    /// Whether the dump stays in memory, and describes the database for a plan. Only that one has no peers.
    pub(in crate::dump) fn is_for_plan(&self) -> bool {
        self.no_peers
    }
}

/// A secret of an object. It has no `Display`, and becomes text only through [`Secret::written`] and its item.
pub struct Secret<'a> {
    object: &'a Object,
    /// Such as `SECRET` or `KEY`.
    what: &'a str,
    value: Option<&'a str>,
}

impl<'a> Secret<'a> {
    /// A `value` that is empty has not been set.
    pub fn new(object: &'a Object, what: &'a str, value: &'a str) -> Secret<'a> {
        let value = Some(value).filter(|own| !own.is_empty());
        Secret {
            object,
            what,
            value,
        }
    }

    /// Returns the literal for the dump's text, or `None` if it is not set or must be left out.
    pub fn written(&self, dump: &Dump) -> Option<String> {
        let value = self.value?;
        if dump.schema_only && !dump.is_for_plan() {
            eprintln!(
                "left out: the {} of {}",
                self.what.to_lowercase(),
                self.object
            );
            return None;
        }
        Some(literal(value))
    }

    /// Returns `what` and then the literal or [`HIDDEN`].
    pub fn clause(&self, dump: &Dump) -> String {
        format!(
            "{} {}",
            self.what,
            self.written(dump).as_deref().unwrap_or(HIDDEN)
        )
    }

    /// Returns the item for a secret that the statement of its object sets. `action` makes an action of `ALTER` from the literal.
    pub fn item(&self, action: impl Fn(&str) -> String) -> Option<Item> {
        let sql = format!("ALTER {} {}", self.object, action(&literal(self.value?)));
        Some(Item::property(Kind::Setting, self.what, &self.object.key, &sql).inline())
    }
}

/// Returns the URL of a model or a key set without the parameters that may be keys. A key set in JSON stays as it is.
pub fn public_url(url: &str) -> String {
    let Some((path, query)) = url
        .split_once('?')
        .filter(|_| !url.trim_start().starts_with('{'))
    else {
        return url.to_owned();
    };
    let is_public = |parameter: &&str| {
        let name = parameter
            .split('=')
            .next()
            .unwrap_or_default()
            .to_lowercase();
        !name.starts_with("sig") && !SECRET_PARAMETERS.iter().any(|word| name.contains(word))
    };
    match &Vec::from_iter(query.split('&').filter(is_public))[..] {
        [] => path.to_owned(),
        kept => format!("{path}?{}", kept.join("&")),
    }
}
