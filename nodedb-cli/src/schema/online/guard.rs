//! The first step of a switch, which fails if the definitions around the replaced columns are not those that the plan has seen.
//!
//! A fill can take hours, and a saved plan can wait for weeks. A mask, a check or an index that an old column gets meanwhile
//! would be dropped with it, and a view or a grant would be created again as the plan knows it. So the step has a digest of
//! each such definition in the rehearsal. It locks the table, and compares them with those of the database. It is plain SQL,
//! so it works alike in `apply` and in a migration.

use anyhow::{Context, Result};
use nodedb_types::role::OWNER;
use tokio_postgres::Client;

use super::GUARD_BLOCK;
use super::shadow::Table;
use crate::dump::{ask, literal};
use crate::words::bare;

/// The statements that compute the digests.
const DIGESTS: &str = include_str!("guard.sql");
/// The settings with which a definition is printed, whatever the session has.
const FORMATS: [(&str, &str); 6] = [
    ("stored_definitions", "off"),
    ("TimeZone", "UTC"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
];
/// The setting through which the rehearsal returns its digests.
const RESULT: &str = "ndb.digests";

/// Returns the statement for a table, or `None` if the switch replaces none of its columns. `copy` is the rehearsal, just
/// before the switch.
pub async fn statement(table: &Table<'_>, copy: &Client) -> Result<Option<String>> {
    let replaced = table.shadows.iter().filter_map(|own| own.old());
    let names = Vec::from_iter(replaced.map(|own| literal(&bare(&own.name))));
    if names.is_empty() {
        return Ok(None);
    }
    let (name, root) = (table.name, literal(table.name));
    // In the rehearsal, this role has the objects of the default owner.
    let role = literal(&value(copy, "SELECT current_user").await?);
    let (mut saved, mut fix, mut restore) = (Vec::new(), String::new(), String::new());
    for ((setting, fixed), at) in FORMATS.into_iter().zip(1_u32..) {
        saved.push(format!("current_setting('{setting}')"));
        fix += &format!("PERFORM set_config('{setting}', '{fixed}', true); ");
        restore += &format!("PERFORM set_config('{setting}', saved[{at}], true); ");
    }
    let lines = DIGESTS.lines().map(str::trim);
    let digests = Vec::from_iter(lines.filter(|own| !own.is_empty() && !own.starts_with("--")));
    let block = |ending: &str| {
        let body = literal(&format!(
            "LOCK TABLE {name}; DECLARE root regclass := {root}; names text[] := ARRAY[{}]; \
             usual_owners name[] := ARRAY['{OWNER}', {role}]; saved text[] := ARRAY[{}]; tables oid[]; classes oid[]; \
             ids oid[]; parts text[]; present text[]; BEGIN {fix}{} {restore}{ending} END; END",
            names.join(", "),
            saved.join(", "),
            digests.join(" "),
        ));
        format!("{GUARD_BLOCK}{}", &body[1..])
    };
    let report = block(&format!(
        "PERFORM set_config('{RESULT}', present::text, false);"
    ));
    let seen = literal(&value(copy, &format!("{report}; SHOW {RESULT}")).await?);
    Ok(Some(block(&format!(
        "DECLARE seen text[] := {seen}; changed text := (SELECT string_agg(DISTINCT substr(own, 14), ', ') \
         FROM unnest(seen || present) own WHERE NOT (own = ANY (seen) AND own = ANY (present))); \
         BEGIN IF changed IS NOT NULL THEN RAISE object_not_in_prerequisite_state USING \
         MESSAGE = format('the columns of %s were not switched, because the schema has changed since the plan was made', root), \
         DETAIL = format('The switch would undo a change of: %s.', changed), \
         HINT = 'Undo that change, or add it to the schema files and make a new plan, which keeps the filled rows.'; \
         END IF; END;"
    ))))
}

async fn value(client: &Client, sql: &str) -> Result<String> {
    let rows = ask(client, sql).await?;
    let row = rows.first().context("the server has returned no row")?;
    Ok(row.text(0).to_owned())
}
