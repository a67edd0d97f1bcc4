//! Converts the definitions that format 9 has stored, so that they keep their meaning.
//!
//! | format 9 | conversion |
//! |---|---|
//! | folded all letters of an unquoted name, and stored the author's spelling | the name is stored in lower case |
//! | lacked some built-in types | a user's type with such a name gets its schema |
//! | stored no record of what a definition uses | the record is made |
//! | had other results for some functions | the indexes that store such a result are computed again |
//!
//! `nodedb_transaction::persist::upgrade` knows which steps are due.

use std::sync::Arc;

use nodedb_expr::routine::{Language, Routine};
use nodedb_query::Place;
use nodedb_sql::normalize::pieces;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::body::BodyNames;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::system::COUNTERS;
use nodedb_transaction::persist::upgrade::texts_key;
use nodedb_types::{Collection, RelationName, Result, RoleId};

use super::recorded;
use super::user_type::definitions::{Edit, edit_all};
use crate::change::DdlContext;
use crate::stop::Stop;
use crate::table::derived;

#[rustfmt::skip]
const NEW_TYPES: [&str; 11] = [
    "box", "circle", "hstore", "line", "lquery", "lseg", "ltree", "ltxtquery", "path", "point", "polygon",
];

#[rustfmt::skip]
const CHANGED_FUNCTIONS: [&str; 12] = [
    "acosd", "asind", "atan2d", "atand", "cosd", "cotd", "format", "quote_ident", "sind", "tand", "to_char", "to_number",
];
/// The functions and operators that ignored a collation.
#[rustfmt::skip]
const COLLATED_FUNCTIONS: [&str; 10] = [
    "ilike", "initcap", "lower", "regexp_like", "regexp_match", "regexp_replace", "regexp_substr", "substring", "upper", "~",
];

/// Respells stored SQL. It has the names of the user's types that a built-in type would hide.
struct Respelling(Vec<&'static str>);

impl Respelling {
    fn of(&self, text: &str, is_plpgsql: bool) -> String {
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
            let is_qualifier = following.next().is_some_and(|own| own.text == ".");
            let lower = piece.text.to_lowercase();
            if is_type && !is_qualifier && self.0.contains(&lower.trim_matches('"')) {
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
        Ok(self.of(text, false))
    }

    fn routine(&self, routine: &mut Routine) -> Result<()> {
        routine.source = self.of(&routine.source, routine.language == Language::PlPgSql);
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
    let respelling = Respelling(NEW_TYPES.into_iter().filter(is_taken).collect());
    edit_all(ddl, &respelling, stop).await?;
    for old in catalog.all_schedules() {
        let mut new = Arc::clone(old);
        Arc::make_mut(&mut new).statement = respelling.of(&old.statement, false);
        if new.statement != old.statement {
            super::replace(ddl, Object::Schedule(new)).await?;
        }
    }
    recorded::store_missing(ddl).await
}

/// The hidden columns of a table whose indexed values may differ from what is computed now.
fn outdated_columns(catalog: &Snapshot, table: &Collection) -> Vec<usize> {
    let has_collation = table.shown().any(|(_, own)| own.collation.is_some());
    let is_outdated = |at: &usize| {
        let column = &table.columns[*at];
        let names = BodyNames::of_texts(column.default.as_deref());
        let has_any = |all: &[&str]| all.iter().any(|name| names.has(name));
        column.is_hidden
            && column.is_generated
            && (has_any(&CHANGED_FUNCTIONS)
                // Its body may call one of them.
                || catalog.all_routines().any(|own| names.calls(&own.name))
                || (has_collation || names.has("collate")) && has_any(&COLLATED_FUNCTIONS))
    };
    (0..table.columns.len()).filter(is_outdated).collect()
}

/// The tables that need [`indexes`].
pub fn tables_with_outdated_indexes(catalog: &Snapshot) -> Vec<Arc<Collection>> {
    let all = catalog.all_collections();
    let all = all.filter(|own| !own.is_partitioned() && !outdated_columns(catalog, own).is_empty());
    all.cloned().collect()
}

/// Computes the outdated values of a table's indexes again.
pub async fn indexes(ddl: &DdlContext, name: &RelationName, stop: &mut Stop) -> Result<()> {
    let table = ddl.table(name, |_| Ok(()), stop).await?;
    let columns = outdated_columns(&ddl.catalog(), &table);
    derived::recompute(ddl, &table, &columns, stop).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unquoted_names_and_types_are_respelled() {
        let respelling = Respelling(vec!["point"]);
        for (old, is_plpgsql, new) in [
            (
                "Größe > ÖL || 'Ä' || \"Ä\" -- Ä",
                false,
                "größe > öl || 'Ä' || \"Ä\" -- Ä",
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
            assert_eq!(respelling.of(old, is_plpgsql), new);
            assert_eq!(respelling.of(new, is_plpgsql), new);
        }
    }
}
