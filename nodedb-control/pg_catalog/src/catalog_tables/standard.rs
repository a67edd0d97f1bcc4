//! The views of `information_schema` that describe the implementation: its limits, its behaviour and the parts of the
//! SQL standard. `sql_features` has no rows.

use nodedb_types::Value;

use super::{Row, Snapshot, Table, named};

pub(super) static TABLES: &[Table] = &[
    named("sql_implementation_info", implementation),
    named("sql_parts", parts),
    named("sql_sizing", sizing),
];

const NAME_BYTES: Option<i32> = Some(63);
/// There is no limit, or it is not a fixed number.
const UNLIMITED: Option<i32> = Some(0);

/// `None` means that the feature does not exist.
const LIMITS: &[(i32, &str, Option<i32>)] = &[
    (0, "DRIVER CONNECTIONS", None),
    (1, "CONCURRENT ACTIVITIES", UNLIMITED),
    (30, "COLUMN NAME LENGTH", NAME_BYTES),
    (31, "CURSOR NAME LENGTH", NAME_BYTES),
    (32, "SCHEMA NAME LENGTH", NAME_BYTES),
    (34, "CATALOG NAME LENGTH", NAME_BYTES),
    (35, "TABLE NAME LENGTH", NAME_BYTES),
    (97, "COLUMNS IN GROUP BY", UNLIMITED),
    (99, "COLUMNS IN ORDER BY", UNLIMITED),
    (100, "COLUMNS IN SELECT", UNLIMITED),
    (
        101,
        "COLUMNS IN TABLE",
        Some(nodedb_types::limits::COLUMNS_MAX as i32),
    ),
    (106, "TABLES IN SELECT", UNLIMITED),
    (107, "USER NAME LENGTH", NAME_BYTES),
    (10005, "IDENTIFIER LENGTH", NAME_BYTES),
    (20000, "STATEMENT OCTETS", UNLIMITED),
    (20001, "STATEMENT OCTETS DATA", UNLIMITED),
    (20002, "STATEMENT OCTETS SCHEMA", UNLIMITED),
    (25000, "CURRENT DEFAULT TRANSFORM GROUP LENGTH", None),
    (25001, "CURRENT TRANSFORM GROUP LENGTH", None),
    (25002, "CURRENT PATH LENGTH", UNLIMITED),
    (25003, "CURRENT ROLE LENGTH", None),
    (25004, "SESSION USER LENGTH", NAME_BYTES),
    (25005, "SYSTEM USER LENGTH", NAME_BYTES),
];

fn sizing(_: &Snapshot) -> Vec<Row> {
    let row = |&(id, name, most): &(i32, &str, Option<i32>)| {
        row! { sizing_id: id, sizing_name: format!("MAXIMUM {name}"), supported_value: most }
    };
    LIMITS.iter().map(row).collect()
}

fn implementation(_: &Snapshot) -> Vec<Row> {
    let named = |id: &str, name: &str, value: (&'static str, Value)| {
        let mut row = row! { implementation_info_id: id, implementation_info_name: name };
        row.push(value);
        row
    };
    let number = |id, name, value| named(id, name, ("integer_value", Value::Int4(value)));
    let word = |id, name, value: &str| named(id, name, ("character_value", Value::from(value)));
    vec![
        word("10003", "CATALOG NAME", "Y"),
        word("10004", "COLLATING SEQUENCE", "C"),
        number("23", "CURSOR COMMIT BEHAVIOR", 1),
        word("2", "DATA SOURCE NAME", ""),
        word("17", "DBMS NAME", "NodeDB"),
        word("18", "DBMS VERSION", env!("CARGO_PKG_VERSION")),
        number("26", "DEFAULT TRANSACTION ISOLATION", 2),
        number("28", "IDENTIFIER CASE", 3),
        number("85", "NULL COLLATION", 0),
        word("13", "SERVER NAME", ""),
        word("94", "SPECIAL CHARACTERS", ""),
        number("46", "TRANSACTION CAPABLE", 2),
    ]
}

const PARTS: [(&str, &str); 10] = [
    ("1", "Framework (SQL/Framework)"),
    ("2", "Foundation (SQL/Foundation)"),
    ("3", "Call-Level Interface (SQL/CLI)"),
    ("4", "Persistent Stored Modules (SQL/PSM)"),
    ("9", "Management of External Data (SQL/MED)"),
    ("10", "Object Language Bindings (SQL/OLB)"),
    ("11", "Information and Definition Schema (SQL/Schemata)"),
    (
        "13",
        "Routines and Types Using the Java Programming Language (SQL/JRT)",
    ),
    ("14", "XML-Related Specifications (SQL/XML)"),
    ("15", "Multi-Dimensional Arrays (SQL/MDA)"),
];

/// Like PostgreSQL, NodeDB claims no part in full.
fn parts(_: &Snapshot) -> Vec<Row> {
    let row =
        |(id, name): (&str, &str)| row! { feature_id: id, feature_name: name, is_supported: "NO" };
    PARTS.into_iter().map(row).collect()
}
