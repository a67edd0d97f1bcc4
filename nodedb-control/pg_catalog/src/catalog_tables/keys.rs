//! The OIDs or names by which a statement looks up a catalog table.
//!
//! One function makes the rows of a table, with or without keys. It only skips the objects that are not asked for, so a
//! lookup shows exactly what the whole table would.

use nodedb_types::Value;
use nodedb_types::datatype::table::identifier::oid_in;

/// The objects whose rows a reader of a catalog table needs.
pub(super) enum Keys<'a> {
    All,
    Oids(Vec<i64>),
    Names(Vec<&'a str>),
}

impl<'a> Keys<'a> {
    /// Converts the values that a column is compared with. Returns `None` unless they are all integers or all text.
    pub fn of(values: &'a [Value]) -> Option<Keys<'a>> {
        let (mut oids, mut names) = (Vec::new(), Vec::new());
        for value in values {
            match value {
                Value::Null => {}
                Value::Int2(oid) => oids.push(i64::from(*oid)),
                Value::Int4(oid) => oids.push(i64::from(*oid)),
                Value::Int8(oid) => oids.push(*oid),
                Value::Text(name) => names.push(name.as_str()),
                other => oids.push(oid_in(other)?),
            }
        }
        if names.is_empty() {
            Some(Keys::Oids(oids))
        } else {
            oids.is_empty().then_some(Keys::Names(names))
        }
    }

    /// Whether the reader may need the rows of the object with this OID.
    pub fn has_oid(&self, oid: i64) -> bool {
        match self {
            Keys::Oids(oids) => oids.contains(&oid),
            Keys::All | Keys::Names(_) => true,
        }
    }

    /// Whether the reader needs the rows of the object with this OID and name.
    pub fn has(&self, oid: i64, name: &str) -> bool {
        match self {
            Keys::Names(names) => names.contains(&name),
            Keys::All | Keys::Oids(_) => self.has_oid(oid),
        }
    }
}
