//! The built-in types of PostgreSQL 15 of which there are no values here: pseudo-types, and types that are not supported.
//!
//! They are in `pg_type`, and their names are valid `regtype` values. A column or a cast of such a type fails with 0A000.

/// A type that exists only in the catalog.
#[derive(Clone, Copy)]
pub struct Absent {
    pub oid: u32,
    pub name: &'static str,
    /// The OID of its array type, or 0.
    pub array: u32,
    /// `pg_type.typlen`.
    pub length: i16,
    /// `pg_type.typcategory`.
    pub category: &'static str,
}

const ALL: &[(u32, &str, u32, i16, &str)] = &[
    (32, "pg_ddl_command", 0, 8, "P"),
    (142, "xml", 143, -1, "U"),
    (269, "table_am_handler", 0, 4, "P"),
    (325, "index_am_handler", 0, 4, "P"),
    (705, "unknown", 0, -2, "X"),
    (790, "money", 791, 8, "N"),
    (2275, "cstring", 1263, -2, "P"),
    (2276, "any", 0, 4, "P"),
    (2280, "language_handler", 0, 4, "P"),
    (2281, "internal", 0, 8, "P"),
    (2283, "anyelement", 0, 4, "P"),
    (2776, "anynonarray", 0, 4, "P"),
    (3115, "fdw_handler", 0, 4, "P"),
    (3310, "tsm_handler", 0, 4, "P"),
    (3500, "anyenum", 0, 4, "P"),
    (3642, "gtsvector", 3644, -1, "U"),
    (3831, "anyrange", 0, -1, "P"),
    (3838, "event_trigger", 0, 4, "P"),
    (4537, "anymultirange", 0, -1, "P"),
    (4538, "anycompatiblemultirange", 0, -1, "P"),
    (4600, "pg_brin_bloom_summary", 0, -1, "Z"),
    (4601, "pg_brin_minmax_multi_summary", 0, -1, "Z"),
    (5077, "anycompatible", 0, 4, "P"),
    (5078, "anycompatiblearray", 0, -1, "P"),
    (5079, "anycompatiblenonarray", 0, 4, "P"),
    (5080, "anycompatiblerange", 0, -1, "P"),
];

/// Iterates over the types that exist only in the catalog.
pub fn all() -> impl Iterator<Item = Absent> {
    ALL.iter()
        .map(|&(oid, name, array, length, category)| Absent {
            oid,
            name,
            array,
            length,
            category,
        })
}

/// Returns the OID of such a type, or of its array type, by the name in `pg_type`.
pub fn named(name: &str) -> Option<u32> {
    let element = name.strip_prefix('_');
    let own = all().find(|own| own.name == element.unwrap_or(name))?;
    Some(if element.is_some() {
        own.array
    } else {
        own.oid
    })
    .filter(|oid| *oid != 0)
}

/// Finds such a type by its OID or by that of its array type.
pub fn of_oid(oid: u32) -> Option<Absent> {
    all().find(|own| oid != 0 && [own.oid, own.array].contains(&oid))
}
