//! Converts the definitions that format 9 has stored, so that they keep their meaning.
//!
//! | format 9 | conversion |
//! |---|---|
//! | folded all letters of an unquoted name, and stored the author's spelling | the name is stored in lower case |
//! | lacked some built-in types | a user's type with such a name gets its schema |
//! | stored no record of what a definition uses | the record is made |
//! | had other results for some functions | the indexes that store such a result are computed again |
//!
//! Each step can run twice. `nodedb_transaction::persist::upgrade` knows whether they are due.

use std::sync::Arc;

use nodedb_expr::routine::{Language, Routine};
use nodedb_query::Place;
use nodedb_sql::normalize::pieces;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::body::BodyNames;
use nodedb_transaction::catalog::object::Object;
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
    /// `has_declarations` says that the text begins with the variables of PL/pgSQL.
    fn of(&self, text: &str, mut has_declarations: bool) -> String {
        let all = Vec::from_iter(pieces(text));
        let mut shown = all.iter().filter(|own| !own.is_blank).skip(1);
        let (mut respelled, mut before) = (String::new(), None);
        for piece in &all {
            if piece.is_blank {
                respelled += piece.text;
                continue;
            }
            let after = shown.next().map_or("", |own| own.text);
            let follows = |word: &str| {
                before.is_some_and(|(own, _): (&str, _)| own.eq_ignore_ascii_case(word))
            };
            has_declarations &= !follows("begin");
            let is_type = follows(":")
                || follows("as") && after == ")"
                || has_declarations
                    && before.is_some_and(|(_, is_word)| is_word)
                    && !follows("declare");
            let names = |own: &&str| own.eq_ignore_ascii_case(piece.text.trim_matches('"'));
            if is_type && after != "." && self.0.iter().any(names) {
                respelled += "public.";
            }
            if piece.is_word && !piece.text.is_ascii() {
                respelled += &piece.text.to_lowercase();
            } else {
                respelled += piece.text;
            }
            before = Some((piece.text, piece.is_word));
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
fn outdated_columns(table: &Collection) -> Vec<usize> {
    let has_collation = table.shown().any(|(_, own)| own.collation.is_some());
    let is_outdated = |at: &usize| {
        let column = &table.columns[*at];
        let names = BodyNames::of_texts(column.default.as_deref());
        let has_any = |all: &[&str]| all.iter().any(|name| names.has(name));
        column.is_hidden
            && column.is_generated
            && (has_any(&CHANGED_FUNCTIONS)
                || (has_collation || names.has("collate")) && has_any(&COLLATED_FUNCTIONS))
    };
    (0..table.columns.len()).filter(is_outdated).collect()
}

/// The tables that need [`indexes`].
pub fn tables_with_outdated_indexes(catalog: &Snapshot) -> Vec<Arc<Collection>> {
    let all = catalog.all_collections();
    let all = all.filter(|own| !own.is_partitioned() && !outdated_columns(own).is_empty());
    all.cloned().collect()
}

/// Computes the outdated values of a table's indexes again.
pub async fn indexes(ddl: &DdlContext, name: &RelationName, stop: &mut Stop) -> Result<()> {
    let table = ddl.table(name, |_| Ok(()), stop).await?;
    derived::recompute(ddl, &table, &outdated_columns(&table), stop).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unquoted_names_and_types_are_respelled() {
        let respelling = Respelling(vec!["point"]);
        for (old, has_declarations, new) in [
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
        ] {
            assert_eq!(respelling.of(old, has_declarations), new);
            assert_eq!(respelling.of(new, has_declarations), new);
        }
    }
}
