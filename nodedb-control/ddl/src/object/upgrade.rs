//! Converts the definitions that format 9 has stored, so that they keep their meaning.
//!
//! | format 9 | conversion |
//! |---|---|
//! | folded all letters of an unquoted name, and stored the author's spelling | the name is stored in lower case |
//! | lacked some built-in types | a user's type with such a name gets its schema |
//! | lacked some built-in functions | a call of a user's routine with such a name gets its schema |
//! | stored no record of what a definition uses | the record is made |
//! | had other results for some functions | the indexes and generated columns that store such a result are computed again |
//!
//! `nodedb_transaction::persist::upgrade` knows which steps are due.

use std::sync::Arc;

use nodedb_expr::routine::{Form, Language, Routine};
use nodedb_query::Place;
use nodedb_sql::build::Sql;
use nodedb_sql::normalize::pieces;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::body::BodyNames;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::system::COUNTERS;
use nodedb_transaction::persist::upgrade::texts_key;
use nodedb_types::{Collection, Failure, RelationName, Result, RoleId, SqlState};

use super::recorded;
use super::user_type::definitions::{Edit, edit_all};
use crate::change::DdlContext;
use crate::stop::Stop;
use crate::table::{derived, history, partition};

#[rustfmt::skip]
const NEW_TYPES: [&str; 11] = [
    "box", "circle", "hstore", "line", "lquery", "lseg", "ltree", "ltxtquery", "path", "point", "polygon",
];

/// The new built-in functions that would take a call from a user's routine. The last ones need their extension for that.
#[rustfmt::skip]
const NEW_FUNCTIONS: &[&str] = &[
    "area", "bound_box", "box", "center", "circle", "diagonal", "diameter", "height", "isclosed", "ishorizontal", "isopen",
    "isparallel", "isperp", "isvertical", "line", "lseg", "npoints", "path", "pclose", "pg_last_wal_receive_lsn",
    "pg_last_wal_replay_lsn", "pg_relation_filenode", "point", "polygon", "popen", "prometheus_series_id", "radius",
    "similar_escape", "slope", "width",
    "akeys", "avals", "defined", "delete", "each", "exist", "hstore", "hstore_cmp", "hstore_to_array", "hstore_to_json",
    "hstore_to_json_loose", "hstore_to_jsonb", "hstore_to_jsonb_loose", "hstore_to_matrix", "index", "isdefined", "isexists",
    "lca", "ltree2text", "ltree_cmp", "nlevel", "skeys", "slice", "subltree", "subpath", "svals", "tconvert", "text2ltree",
];
/// What comes before a name and a parenthesis if they are no call, or if the name has a schema.
#[rustfmt::skip]
const BEFORE_NO_CALL: [&str; 9] = [".", ")", "as", "copy", "into", "recursive", "references", "table", "with"];

#[rustfmt::skip]
const CHANGED_FUNCTIONS: [&str; 12] = [
    "acosd", "asind", "atan2d", "atand", "cosd", "cotd", "format", "quote_ident", "sind", "tand", "to_char", "to_number",
];
/// The functions and operators that ignored a collation.
#[rustfmt::skip]
const COLLATED_FUNCTIONS: [&str; 10] = [
    "ilike", "initcap", "lower", "regexp_like", "regexp_match", "regexp_replace", "regexp_substr", "substring", "upper", "~",
];

/// Respells stored SQL. It has the names of the user's types and routines in `public` that built-in ones would hide.
struct Respelling {
    types: Vec<&'static str>,
    routines: Vec<&'static str>,
    /// The names in `routines` that no other schema has. Only they are certain in a text that uses the search path.
    unique_routines: Vec<&'static str>,
}

impl Respelling {
    fn of(&self, text: &str, routines: &[&str], is_plpgsql: bool) -> String {
        let all = Vec::from_iter(pieces(text));
        let mut following = all.iter().filter(|own| !own.is_blank).skip(1);
        let mut respelled = String::new();
        // The last three pieces in lower case, and for each open parenthesis whether it is that of a `CAST`.
        let (mut before, mut casts) = (<[String; 3]>::default(), Vec::new());
        let mut is_declaring = false;
        for piece in &all {
            if piece.is_blank {
                respelled += piece.text;
                continue;
            }
            let is_type = match before.each_ref().map(String::as_str) {
                [_, ":", ":"] => true,
                [_, _, "as"] => casts.last() == Some(&true),
                [_, ";" | "declare", _] | [";" | "declare", _, "constant"] => is_declaring,
                _ => false,
            };
            let next = following.next().map_or("", |own| own.text);
            let lower = piece.text.to_lowercase();
            let exact = if piece.is_word { &lower } else { piece.text };
            let is_call = next == "(" && !BEFORE_NO_CALL.contains(&before[2].as_str());
            if is_type && next != "." && self.types.contains(&lower.trim_matches('"'))
                || is_call && routines.contains(&exact.trim_matches('"'))
            {
                respelled += "public.";
            }
            let is_folded = piece.is_word && !piece.text.is_ascii();
            respelled += if is_folded { &lower } else { piece.text };
            match lower.as_str() {
                "(" => casts.push(before[2] == "cast"),
                ")" => _ = casts.pop(),
                "declare" => is_declaring = is_plpgsql,
                "begin" => is_declaring = false,
                _ => {}
            }
            before.rotate_left(1);
            before[2] = lower;
        }
        respelled
    }
}

impl Edit for Respelling {
    fn text(&self, _: RoleId, _: Place<'_>, text: &str) -> Result<String> {
        Ok(self.of(text, &self.routines, false))
    }

    fn routine(&self, routine: &mut Routine) -> Result<()> {
        let routines = match routine.form {
            Form::Quoted => &self.unique_routines,
            _ => &self.routines,
        };
        let is_plpgsql = routine.language == Language::PlPgSql;
        routine.source = self.of(&routine.source, routines, is_plpgsql);
        Ok(())
    }
}

/// Converts the texts of all definitions in a database, and records what they use.
pub async fn definitions(ddl: &DdlContext, stop: &mut Stop) -> Result<()> {
    let catalog = ddl.catalog();
    let mark = texts_key(catalog.database_id());
    if ddl.delete(COUNTERS, mark).await? == 0 {
        return Ok(());
    }
    let is_taken = |name: &&str| {
        let name = RelationName::from(*name);
        catalog.user_type(&name).is_some() || catalog.collection(&name).is_some()
    };
    let has_routine = |name: &&str| catalog.routines_named(&(*name).into()).next().is_some();
    let is_unique = |name: &&str| {
        let mut all = catalog.all_routines();
        all.all(|own| *own.name != **name || own.name == RelationName::from(*name))
    };
    let routines = Vec::from_iter(NEW_FUNCTIONS.iter().copied().filter(has_routine));
    let respelling = Respelling {
        types: NEW_TYPES.into_iter().filter(is_taken).collect(),
        unique_routines: routines.iter().copied().filter(is_unique).collect(),
        routines,
    };
    edit_all(ddl, &respelling, stop).await?;
    for old in catalog.all_schedules() {
        let mut new = Arc::clone(old);
        Arc::make_mut(&mut new).statement =
            respelling.of(&old.statement, &respelling.unique_routines, false);
        if new.statement != old.statement {
            super::replace(ddl, Object::Schedule(new)).await?;
        }
    }
    recorded::store_missing(ddl).await
}

/// The generated columns of a table whose values may differ from what is computed now. An index has hidden ones.
fn outdated_columns(catalog: &Snapshot, table: &Collection) -> Vec<usize> {
    let has_collation = table.shown().any(|(_, own)| own.collation.is_some());
    let is_outdated = |at: &usize| {
        let column = &table.columns[*at];
        let names = BodyNames::of_texts(column.default.as_deref());
        let has_any = |all: &[&str]| all.iter().any(|name| names.has(name));
        column.is_generated
            && (has_any(&CHANGED_FUNCTIONS)
                // Its body may call one of them.
                || catalog.all_routines().any(|own| names.calls(&own.name))
                || (has_collation || names.has("collate")) && has_any(&COLLATED_FUNCTIONS))
    };
    (0..table.columns.len()).filter(is_outdated).collect()
}

/// Whether the table is a partition whose rows may belong to another one now.
fn has_outdated_bound(catalog: &Snapshot, table: &Collection) -> bool {
    let mut above = std::iter::successors(catalog.parent(table), |own| catalog.parent(own));
    above.any(|parent| {
        let outdated = outdated_columns(catalog, parent);
        parent
            .partition_key()
            .iter()
            .any(|at| outdated.contains(at))
    })
}

/// The tables that need [`values`].
pub fn tables_with_outdated_values(catalog: &Snapshot) -> Vec<Arc<Collection>> {
    let all = catalog.all_collections().filter(|own| {
        !own.is_partitioned()
            && (!outdated_columns(catalog, own).is_empty() || has_outdated_bound(catalog, own))
    });
    all.cloned().collect()
}

/// Whether a row has another value in the visible generated column `at` than its expression gives now.
async fn differs(ddl: &DdlContext, table: &Collection, at: usize) -> Result<bool> {
    let column = &table.columns[at];
    let query = sql!(
        r#"SELECT 1 FROM {} WHERE (CAST({} AS text) COLLATE "C") IS DISTINCT FROM (CAST(CAST({} AS {}) AS text) COLLATE "C") LIMIT 1"#,
        history::all_versions(table),
        Sql::name(&column.name),
        Sql::stored(column.default.as_deref().unwrap_or_default())?,
        Sql::data_type(&column.data_type)
    );
    Ok(ddl.first_row(&table.name, &query).await?.is_some())
}

/// Computes the outdated values of a table again. Fails if a row would get another key or belong to another partition.
pub async fn values(ddl: &DdlContext, name: &RelationName, stop: &mut Stop) -> Result<()> {
    let table = ddl.table(name, |_| Ok(()), stop).await?;
    if has_outdated_bound(&ddl.catalog(), &table) {
        let check = partition::check_rows(ddl, &table, table.id, false);
        stop.unless(check).await??;
    }
    let mut columns = Vec::new();
    for at in outdated_columns(&ddl.catalog(), &table) {
        if table.columns[at].is_hidden || stop.unless(differs(ddl, &table, at)).await?? {
            columns.push(at);
        }
    }
    if columns.is_empty() {
        return Ok(());
    }
    if let Some(at) = derived::key_among(&ddl.catalog(), &table, &columns) {
        let key = &table.columns[at].name;
        let message = format!("the generated key \"{key}\" of a row has another value now");
        return Err(Failure::new(SqlState::CheckViolation, message));
    }
    derived::recompute(ddl, &table, &columns, stop).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unquoted_names_types_and_calls_are_respelled() {
        let respelling = Respelling {
            types: vec!["point"],
            routines: vec!["area"],
            unique_routines: Vec::new(),
        };
        for (old, is_plpgsql, new) in [
            (
                "Größe > ÖL || 'Ä' || \"Ä\" -- Ä",
                false,
                "größe > öl || 'Ä' || \"Ä\" -- Ä",
            ),
            (
                "INSERT INTO area (area) SELECT AREA(1), s.area(2), \"Area\"(3) FROM t AS area (a)",
                false,
                "INSERT INTO area (area) SELECT public.AREA(1), s.area(2), \"Area\"(3) FROM t AS area (a)",
            ),
            ("point::\"point\"", false, "point::public.\"point\""),
            (
                "CAST(a AS POINT), b AS point",
                false,
                "CAST(a AS public.POINT), b AS point",
            ),
            (
                "a::public.point, a::line",
                false,
                "a::public.point, a::line",
            ),
            (
                "DECLARE point point; BEGIN RETURN point; END",
                true,
                "DECLARE point public.point; BEGIN RETURN point; END",
            ),
            (
                "CAST((SELECT a[1:point] AS point) AS point[])",
                false,
                "CAST((SELECT a[1:point] AS point) AS public.point[])",
            ),
            (
                "DECLARE n int := (SELECT 1 FROM t WHERE point = 1); BEGIN DECLARE p CONSTANT point; BEGIN NULL; RETURN point; END; END",
                true,
                "DECLARE n int := (SELECT 1 FROM t WHERE point = 1); BEGIN DECLARE p CONSTANT public.point; BEGIN NULL; RETURN point; END; END",
            ),
        ] {
            for text in [old, new] {
                assert_eq!(respelling.of(text, &respelling.routines, is_plpgsql), new);
            }
        }
    }
}
