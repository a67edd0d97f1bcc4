//! Collations: the orders of text other than by code point.
//!
//! A name stands for a locale of ICU, whose order follows the Unicode Collation Algorithm (UTS #10) with the tailorings
//! of CLDR. The built-in collations are deterministic: only equal strings are equal. So they change no key, index, group
//! or join. Where text is ordered, the binder replaces it by its *collation key* (`bind/collation.rs`): ICU's sort key, a
//! zero byte, and the text. Such keys are never stored.
//!
//! Under a nondeterministic collation, strings are equal if ICU's sort keys are. The binder compares, groups and joins by
//! that *equality key*, and an ordered index stores it in a hidden column. So an update of ICU's data is a change of the
//! disk format.
//!
//! A collation that a user creates is another name for one of these. Columns and stored definitions have its *stored name*,
//! which is qualified and quoted as in SQL. The stored name of a built-in collation has no schema and no quotes.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use icu_collator::options::{AlternateHandling, CaseLevel, CollatorOptions, Strength};
use icu_collator::{Collator, CollatorBorrowed};
use icu_locale_core::Locale;
use nodedb_sql::name::ident;
use nodedb_types::datatype::table::citext::CITEXT;
use nodedb_types::name::{NameResolver, SearchPath, Sought};
use nodedb_types::quote::quoted;
pub use nodedb_types::schema::collated::{
    KEY_FUNCTION, declared_columns, key_column_name, keyed_column,
};
use nodedb_types::{CollectionId, DataType, Failure, RelationName, Result, SqlState, budget};
use sqlparser::ast::ObjectName;
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

use crate::name::{PG_CATALOG, qualified, relation_name, schema_and_name};

/// A collation that a user has created.
#[derive(Clone, PartialEq, Debug)]
pub struct UserCollation {
    pub id: CollectionId,
    pub name: RelationName,
    /// The name of the built-in collation that has its order, such as `de-u-co-phonebk-x-icu` or `C`. It is followed
    /// by [`NONDETERMINISTIC`] if strings that have the same place in that order are equal.
    pub order: String,
    pub access: nodedb_types::access::Access,
    pub comment: Option<String>,
}

impl UserCollation {
    /// Whether columns and stored definitions mean this collation by `stored`.
    pub fn is_stored_as(&self, stored: &str) -> bool {
        (stored.contains(&*self.name) || self.name.contains('"')) && qualified(&self.name) == stored
    }
}

/// The name of the default collation, which sorts text by Unicode code point.
pub const DEFAULT: &str = "default";

/// The end of the [`UserCollation::order`] of a nondeterministic collation.
pub const NONDETERMINISTIC: &str = "@nondeterministic";

pub fn is_nondeterministic(order: &str) -> bool {
    order.ends_with(NONDETERMINISTIC)
}

/// Returns the built-in collation of a [`UserCollation::order`].
pub fn built_in_of(order: &str) -> &str {
    order.strip_suffix(NONDETERMINISTIC).unwrap_or(order)
}

/// The collations that sort by code point, with their OIDs.
pub const BY_CODE_POINT: [(i64, &str); 5] = [
    (100, DEFAULT),
    (950, "C"),
    (951, "POSIX"),
    (962, "ucs_basic"),
    (963, "C.utf8"),
];

/// The OIDs of the other collations are computed from their names, and start here.
const FIRST_LOCALE_OID: i64 = 1 << 29;

pub fn is_by_code_point(name: &str) -> bool {
    BY_CODE_POINT.iter().any(|(_, known)| *known == name)
}

pub fn oid(name: &str) -> i64 {
    match BY_CODE_POINT.iter().find(|(_, known)| *known == name) {
        Some((oid, _)) => *oid,
        None => FIRST_LOCALE_OID + (xxhash_rust::xxh3::xxh3_64(name.as_bytes()) >> 37) as i64,
    }
}

/// Parses a collation name such as `de-DE-x-icu`, `de_DE` or `de_DE.utf8` into its locale. Returns `None` if the name
/// has none of these forms.
pub fn locale(name: &str) -> Option<Locale> {
    if let Some(tag) = name.strip_suffix("-x-icu") {
        return tag.parse().ok();
    }
    let (posix, encoding) = name.split_once('.').unwrap_or((name, "utf8"));
    let (language, region) = posix.split_once('_')?;
    let is_known = language.len() <= 3
        && region.len() == 2
        && region.bytes().all(|b| b.is_ascii_uppercase())
        && matches!(encoding, "utf8" | "UTF-8");
    [language, region]
        .join("-")
        .parse()
        .ok()
        .filter(|_| is_known)
}

pub fn is_collatable(of: DataType) -> bool {
    of.is_string() || of == CITEXT
}

/// Whether `name` is that of a built-in collation with the order `order`. A user's collation of this kind changes nothing,
/// so its name alone still means the built-in one.
pub fn is_alias_of_itself(name: &str, order: &str) -> bool {
    locale(name).is_some_and(|own| Some(own) == locale(order))
}

fn undefined(name: &str) -> Failure {
    let message = format!("collation \"{name}\" for encoding \"UTF8\" does not exist");
    Failure::new(SqlState::UndefinedObject, message)
}

/// Whether a name without a schema and quotes is that of a built-in collation.
pub fn is_built_in(name: &str) -> bool {
    is_by_code_point(name) || locale(name).is_some()
}

/// Splits the stored name of a collation into its schema and its name.
pub fn full_name(stored: &str) -> RelationName {
    match relation_name(stored) {
        Ok((Some(schema), name)) if !is_built_in(stored) => RelationName::new(&schema, name),
        _ => RelationName::new(PG_CATALOG, stored),
    }
}

/// Converts the stored name of a collation to the name in a `COLLATE` clause.
pub fn written(stored: &str) -> ObjectName {
    let name = full_name(stored);
    vec![ident(name.schema()), ident(&name)].into()
}

/// Returns the stored name of the collation in a `COLLATE` clause of stored SQL.
pub fn stored_name(schema: Option<&str>, name: &str) -> String {
    match schema {
        None | Some(PG_CATALOG) => name.to_owned(),
        Some(schema) => qualified(&RelationName::new(schema, name)),
    }
}

/// Returns the SQL for a stored name. It has a schema unless `names` finds the collation. `created` are those of users.
pub fn shown(
    stored: &str,
    created: &[Arc<UserCollation>],
    names: &NameResolver<'_, impl Fn(&str) -> bool>,
) -> String {
    let name = full_name(stored);
    match find(None, name.to_string(), created, names) {
        Ok(found) if found == stored => quoted(&name),
        _ => qualified(&name),
    }
}

/// Looks up the name of a collation as a role has written it, and returns its stored name. `created` are the collations of
/// users, and `may_use` checks the role's `USAGE` on a schema. Fails with 42704 if there is no such collation.
pub fn resolve<'a>(
    written: &ObjectName,
    created: impl IntoIterator<Item = &'a Arc<UserCollation>>,
    path: &SearchPath,
    may_use: impl Fn(&str) -> Result<()>,
) -> Result<String> {
    let (schema, name, _) = schema_and_name(written)?;
    if let Some(schema) = &schema {
        may_use(schema)?;
    }
    let names = path.resolver(|schema| may_use(schema).is_ok());
    find(schema.as_deref(), name, created, &names)
}

fn find<'a>(
    schema: Option<&str>,
    name: String,
    created: impl IntoIterator<Item = &'a Arc<UserCollation>>,
    names: &NameResolver<'_, impl Fn(&str) -> bool>,
) -> Result<String> {
    let namesakes = Vec::from_iter(created.into_iter().filter(|own| *own.name == *name));
    let within = |schema: &str| namesakes.iter().find(|own| own.name.schema() == schema);
    let own = match schema {
        Some(schema) => within(schema),
        None => (names.search(Sought::Other, within).next())
            .map(|(_, own)| own)
            .filter(|own| !is_by_code_point(&name) && !is_alias_of_itself(&name, &own.order)),
    };
    match (own, schema) {
        (Some(own), _) => Ok(qualified(&own.name)),
        (None, None | Some(PG_CATALOG)) if is_built_in(&name) => Ok(name),
        _ => Err(undefined(&name)),
    }
}

/// Returns the order of a column's collation, unless that is the default. `created` gives the [`UserCollation::order`] of a
/// name that a user has created.
pub fn order_of_column(
    column: &nodedb_types::Column,
    created: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let name = column.collation.as_ref()?;
    Some(created(name).unwrap_or_else(|| name.clone()))
}

/// Validates the stored name of a collation for a column or expression of the type `of`. Returns its name, or `None` for the default
/// collation. `order_of` gives the [`UserCollation::order`] of a name that a user has created.
///
/// Fails with 42704 for an unknown name, with 42804 for a type without collations, and with 0A000 for a locale on a
/// `citext`.
pub fn checked_collation(
    name: String,
    of: DataType,
    order_of: impl Fn(&str) -> Option<String>,
) -> Result<Option<String>> {
    let order = order_of(&name).map_or_else(|| name.clone(), |own| built_in_of(&own).to_owned());
    if !is_built_in(&order) {
        return Err(undefined(&name));
    }
    if !is_collatable(of.element_or_self()) {
        let message = format!("collations are not supported by type {}", of.plain_name());
        return Err(Failure::new(SqlState::DatatypeMismatch, message));
    }
    if !is_by_code_point(&order) && !of.element_or_self().is_string() {
        return Err(Failure::unsupported(format!(
            "collation \"{name}\" for type {}",
            of.plain_name()
        )));
    }
    Ok(Some(name).filter(|name| name != DEFAULT))
}

/// The options for the keywords `ks`, `ka` and `kc` of a locale. ICU4X reads `co`, `kf` and `kn` itself. Returns `None` if the
/// locale has another keyword that changes the order.
pub fn options(locale: &Locale) -> Option<CollatorOptions> {
    let (mut options, keywords) = (
        CollatorOptions::default(),
        locale.extensions.unicode.keywords.to_string(),
    );
    let words = Vec::from_iter(keywords.split('-'));
    for (at, word) in words.iter().enumerate() {
        match (*word, words.get(at + 1).copied().unwrap_or_default()) {
            ("ks", "level1") => options.strength = Some(Strength::Primary),
            ("ks", "level2") => options.strength = Some(Strength::Secondary),
            ("ks", "level4") => options.strength = Some(Strength::Quaternary),
            ("ks", "identic") => options.strength = Some(Strength::Identical),
            ("ka", "shifted") => options.alternate_handling = Some(AlternateHandling::Shifted),
            ("kc", next) if next != "false" => options.case_level = Some(CaseLevel::On),
            ("ks", "level3") | ("ka", "noignore") | ("kb" | "kc", "false") => {}
            ("ka" | "kb" | "kc" | "kr" | "ks" | "kv", _) => return None,
            _ => {}
        }
    }
    Some(options)
}

thread_local! {
    /// The collator that the thread has used last, with its name.
    static LAST: RefCell<Option<(String, CollatorBorrowed<'static>)>> = const { RefCell::new(None) };
}

/// Computes the collation key of a text.
pub(crate) fn key(text: &str, order: &str) -> Result<Vec<u8>> {
    let mut key = equality_key(text, order)?;
    key.push(0);
    key.extend(text.as_bytes());
    Ok(key)
}

/// Interrupts each run of more than 30 combining marks by an ignorable character, as the Stream-Safe Text Format of UAX #15
/// does. ICU takes quadratic time for such a run, and cannot be cancelled (P5).
fn stream_safe(text: &str) -> Cow<'_, str> {
    const RUN_MAX: usize = 30;
    let mut runs = text.split(|c: char| c.is_ascii() || !is_combining_mark(c));
    // No character decomposes into more marks than it has bytes.
    if runs.any(|run| run.len() > RUN_MAX) {
        Cow::Owned(budget::ticking(text.stream_safe()).collect::<String>())
    } else {
        Cow::Borrowed(text)
    }
}

/// Computes ICU's sort key of a text.
pub(crate) fn equality_key(text: &str, order: &str) -> Result<Vec<u8>> {
    let name = built_in_of(order);
    budget::spend(4 * text.len());
    budget::reserve(8 * text.len());
    let last = LAST.take().filter(|(known, _)| known == name);
    let last = last.or_else(|| {
        let locale = locale(name)?;
        let options = options(&locale)?;
        let collator = Collator::try_new(locale.into(), options);
        Some((name.to_owned(), collator.ok()?))
    });
    let last = last.ok_or_else(|| Failure::unsupported(format!("collation \"{name}\"")))?;
    let mut key = Vec::with_capacity(3 * text.len() + 4);
    let Ok(()) = last.1.write_sort_key_to(&stream_safe(text), &mut key);
    LAST.set(Some(last));
    Ok(key)
}
