//! What `ALTER TABLE` makes of a collection's definition.

use nodedb_query::catalog::quoted;
use nodedb_types::schema::{DOCUMENT, Reference};
use nodedb_types::sequence::Sequence;
use nodedb_types::{Collection, DataType, Failure, Index, RelationName, Result};
use sqlparser::ast::helpers::stmt_create_table::CreateTableBuilder;
use sqlparser::ast::{ColumnDef, Ident, ObjectName, SqlOption, TableConstraint};
use sqlparser::tokenizer::Token;

use super::create::{
    self, check_key_types, check_of, check_width, key_name, set_key, table_constraint,
};
use super::{constraint, options, serial, timeseries};
use crate::catalog::Snapshot;
use crate::catalog::key_value;
use nodedb_sql::name::fold;
use nodedb_sql::tokens::{LineStarts, tokenize};

/// A collection with another column, the unique indexes that come with it, and its sequence. The ids of both
/// are still to be drawn. `None`: there is a column of this name.
pub fn with_column(
    collection: &Collection,
    definition: &ColumnDef,
    catalog: &Snapshot,
) -> Result<Option<Added>> {
    let mut changed = collection.clone();
    let name = fold(&definition.name)?;
    let is_document = collection.document().is_some() && name == DOCUMENT;
    if is_document || collection.column(&name).is_some() {
        return Ok(None);
    }
    check_width(collection.columns.len() + 1)?;
    // What stands in a table's definition is understood there.
    let table = ObjectName::from(vec![Ident::with_quote('"', &*collection.name)]);
    let table = CreateTableBuilder::new(table);
    let table = table.columns(vec![definition.clone()]).build();
    let (plain, mut serial) = serial::expand(&table)?;
    let at = collection.columns.len();
    serial.iter_mut().for_each(|serial| serial.column = at);
    let defined = create::column(&plain.columns[0], name, catalog)?;
    changed.columns.push(defined.column);
    if defined.is_key {
        refuse_key_of_points(collection)?;
        set_key(&mut changed.key, vec![at], &collection.name)?;
        changed.columns[at].not_null = true;
        check_key_types(&changed)?;
        let given = defined.key_name;
        changed.key_name = given.or_else(|| free_key_name(&collection.name, catalog));
    }
    for check in defined.checks {
        changed.checks.push(check_of(&changed, &check)?);
    }
    let sequences = serial::sequences(&mut changed, &serial, catalog)?;
    let (indexes, references) = constraint::constraints(&plain.columns, &[], &changed, catalog)?;
    Ok(Some(Added {
        collection: changed,
        indexes,
        references,
        sequences,
    }))
}

/// What a new column makes of a collection.
pub struct Added {
    /// Without the references.
    pub collection: Collection,
    pub indexes: Vec<Index>,
    pub references: Vec<Reference>,
    pub sequences: Vec<Sequence>,
}

/// The name of a primary key where the one that it has by itself is taken.
pub fn free_key_name(table: &RelationName, catalog: &Snapshot) -> Option<String> {
    let own = format!("{table}_pkey");
    let is_taken = |name: &String| catalog.has_relation(&table.beside(name));
    if !is_taken(&own) {
        return None;
    }
    let mut numbered = (1..u32::MAX).map(|n| format!("{own}{n}"));
    numbered.find(|name| !is_taken(name))
}

/// A collection with the primary key that a constraint gives it.
pub fn with_key(
    collection: &Collection,
    constraint: &TableConstraint,
    catalog: &Snapshot,
) -> Result<Collection> {
    let mut changed = collection.clone();
    refuse_key_of_points(collection)?;
    let positions = table_constraint(constraint, &collection.columns)?;
    set_key(&mut changed.key, positions, &collection.name)?;
    changed.key_name = match key_name(constraint)? {
        Some(name) => Some(name),
        None => free_key_name(&collection.name, catalog),
    };
    for column in &changed.key {
        changed.columns[*column].not_null = true;
    }
    check_key_types(&changed)?;
    Ok(changed)
}

fn refuse_key_of_points(collection: &Collection) -> Result<()> {
    match collection.point_id() {
        Some(_) => Err(timeseries::key_beside_points()),
        None => Ok(()),
    }
}

/// A collection with the options of `ALTER TABLE … SET (…)`.
pub fn with_options(collection: &Collection, options: &[SqlOption]) -> Result<Collection> {
    let mut changed = collection.clone();
    let given = options::read(options, collection.engine)?;
    if given
        .engine
        .is_some_and(|engine| engine != collection.engine)
    {
        return Err(Failure::unsupported("changing the engine of a table"));
    }
    changed.is_audited = given.is_audited.unwrap_or(changed.is_audited);
    changed
        .options
        .retain(|(name, _)| !given.names_of_engine.contains(name));
    changed.options.extend(given.of_engine);
    changed.options.sort();
    key_value::change(&mut changed, &given.names_of_engine)?;
    timeseries::apply(&mut changed)?;
    Ok(changed)
}

/// Whether a column can get another type without a change of its values.
pub fn is_wider(old: DataType, new: DataType) -> bool {
    match (old, new) {
        (DataType::Text(_), DataType::Text(None))
        | (DataType::Numeric(_), DataType::Numeric(None)) => true,
        (DataType::Text(Some(old)), DataType::Text(Some(new)))
        | (DataType::Char(old), DataType::Char(new)) => old <= new,
        (DataType::Numeric(Some((old, scale))), DataType::Numeric(Some((new, same)))) => {
            old <= new && scale == same
        }
        _ => old == new,
    }
}

/// Reserved words that occur in expressions. They name a column only in quotes or after a period.
const RESERVED: &str = "all and any array as asc case cast collate current_catalog current_date current_role \
    current_schema current_time current_timestamp current_user desc distinct else end except false for from group \
    having ilike in intersect is isnull join like limit localtime localtimestamp not notnull null offset on or \
    order select session_user similar some table then to true union user using when where with";

/// An expression with another name for what one of its words names. `is_meant`: the word is that name, and
/// this token stands behind it.
fn reworded(text: &str, old: &str, new: &str, is_meant: impl Fn(&Token) -> bool) -> String {
    let Ok(tokens) = tokenize(text) else {
        return text.to_owned();
    };
    let tokens: Vec<_> = tokens.into_iter().collect();
    let is_reserved = RESERVED.split(' ').any(|word| word == old);
    let mut starts = LineStarts::new(text);
    let (mut reworded, mut kept) = (String::new(), 0);
    for (at, token) in tokens.iter().enumerate() {
        let Token::Word(word) = &token.token else {
            continue;
        };
        let mut before = tokens[..at].iter().rev().map(|previous| &previous.token);
        let previous = before.find(|previous| !matches!(previous, Token::Whitespace(_)));
        let is_named = match (word.quote_style, previous) {
            (_, Some(Token::DoubleColon)) => false,
            (Some(_), _) => word.value == old,
            (None, Some(Token::Period)) => word.value.to_lowercase() == old,
            (None, _) => !is_reserved && word.value.to_lowercase() == old,
        };
        let mut behind = tokens[at + 1..].iter().map(|next| &next.token);
        let next = behind.find(|next| !matches!(next, Token::Whitespace(_)));
        if is_named && is_meant(next.unwrap_or(&Token::EOF)) {
            reworded.push_str(&text[kept..starts.byte(token.span.start)]);
            reworded.push_str(&quoted(new));
            kept = starts.byte(token.span.end);
        }
    }
    reworded.push_str(&text[kept..]);
    reworded
}

/// A condition over a column that has another name now.
pub fn with_column_renamed(condition: &str, old: &str, new: &str) -> String {
    reworded(condition, old, new, |next| {
        !matches!(next, Token::LParen | Token::Period)
    })
}

/// A condition over a table that has another name now.
pub fn with_table_renamed(condition: &str, old: &str, new: &str) -> String {
    reworded(condition, old, new, |next| matches!(next, Token::Period))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_follow_their_names() {
        let text = "length(length) > 3 AND t.\"length\" < 'length' || t.x";
        assert_eq!(
            with_column_renamed(text, "length", "New"),
            "length(\"New\") > 3 AND t.\"New\" < 'length' || t.x"
        );
        assert_eq!(
            with_table_renamed(text, "t", "u"),
            "length(length) > 3 AND u.\"length\" < 'length' || u.x"
        );
    }

    #[test]
    fn some_types_hold_what_others_held() {
        let (short, long) = (DataType::Text(Some(3)), DataType::Text(Some(4)));
        assert!(is_wider(short, long) && !is_wider(long, short));
        assert!(is_wider(long, DataType::Text(None)) && !is_wider(DataType::Text(None), long));
        let numeric = |precision, scale| DataType::Numeric(Some((precision, scale)));
        assert!(is_wider(numeric(5, 2), numeric(6, 2)));
        assert!(!is_wider(numeric(5, 2), numeric(6, 3)));
        assert!(!is_wider(DataType::Int4, DataType::Int8));
    }
}
