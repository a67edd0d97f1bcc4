//! Contract of the inverted index (`gin`, and `gist` over other types than shapes).
//!
//! The [`Class`] of a column takes a value apart into keys: the lexemes of a `tsvector`, the trigrams of a text, the
//! elements of an array, the leaves of a JSON document. A condition becomes a formula over keys ([`Keys`]) that every
//! matching row satisfies. So the index gives [`candidates`], and the condition is then tested on their rows. Only
//! `document @> scalar` is answered exactly.
//!
//! A key is the position of its column in the index (1 byte), a [`Tag`] and a payload. Indexes store them, so another
//! form needs a new version of their snapshots.

mod geometric;
mod hstore;
mod json;
mod keys;
mod ltree;
pub mod trigram;

use nodedb_types::datatype::table::Comparison;
use nodedb_types::datatype::table::geometric::{BOX, CIRCLE, POINT, POLYGON};
use nodedb_types::datatype::table::hstore::{HSTORE, Hstore};
use nodedb_types::datatype::table::ltree::{LTREE, text as path_of};
use nodedb_types::datatype::table::tsquery::{Node, Operator, TSQUERY};
use nodedb_types::datatype::table::tsvector::{Document, TSVECTOR};
use nodedb_types::limits::{INVERTED_BYTES_MAX, INVERTED_LEXEMES_MAX, INVERTED_LOOKUPS_MAX};
use nodedb_types::schema::{Collection, Index};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, key};

use super::{Argument, Call, Contract, IndexOp, IndexOptions, ordered, shown};

pub use keys::{Key, Keys};
use keys::{Maker, Tag};

/// Most columns: PostgreSQL's figure.
const COLUMNS_MAX: usize = 32;

/// A predicate that an inverted index (`gin` or `gist`) answers, such as "the row has the index keys A and B". For a
/// row that does not match, the result is unknown if its first indexed column is NULL, and false otherwise.
#[derive(Debug, Clone, PartialEq)]
pub struct Op {
    pub keys: Keys,
    /// For people: the position of the column in the index, and the rest of the condition.
    condition: (usize, String),
}

impl Op {
    pub(super) fn show(&self, columns: &[&str]) -> String {
        let (at, rest) = &self.condition;
        format!("{} {rest}", columns.get(*at).unwrap_or(&"?"))
    }
}

pub static GIN: Contract = Contract {
    method: "gin",
    aliases: &[],
    sorts: false,
    check_index,
    predicate,
    both: |_, _| None,
    rank: |_, _, _| Ok(None),
};

pub static GIST: Contract = Contract {
    method: "gist",
    ..GIN
};

/// The operator class of a column in an inverted index (`gin` or `gist`). It defines how a value is split into index
/// keys, for example a text into trigrams.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    Json,
    Lexemes,
    Trigrams,
    Elements,
    /// The keys and pairs of an `hstore`.
    Pairs,
    /// An `ltree` path, or each path of an array.
    Paths,
    /// The place of a point, box, polygon or circle.
    Cells,
    /// The whole value is indexed as a single key, as with the extensions `btree_gin` and `btree_gist`.
    Whole,
}

impl Class {
    /// Returns the operator class of each column of an inverted index. Fails with 42704 if an operator class is unknown,
    /// and with 42804 if it does not fit its column's type.
    pub fn of_columns(collection: &Collection, index: &Index) -> Result<Vec<Class>> {
        let class = |(at, column): (usize, &usize)| {
            let data_type = collection.columns[*column].data_type.unrounded();
            Class::of(&index.method, data_type, index.operator_class_at(at))
        };
        index.columns.iter().enumerate().map(class).collect()
    }

    fn of(method: &str, data_type: DataType, named: Option<&str>) -> Result<Class> {
        let definition = data_type.definition();
        let is_gin = method == GIN.method;
        let is_ordered = definition.comparison == Comparison::Order
            && !matches!(
                data_type.element_or_self(),
                DataType::Record(_)
                    | DataType::Vector(_)
                    | DataType::Geometry(_)
                    | DataType::Geography(_)
            );
        let own = match data_type {
            TSVECTOR => Some(Class::Lexemes),
            HSTORE => Some(Class::Pairs),
            POINT | BOX | POLYGON | CIRCLE => (!is_gin).then_some(Class::Cells),
            _ if !is_gin && data_type.element_or_self() == LTREE => Some(Class::Paths),
            DataType::Jsonb => is_gin.then_some(Class::Json),
            DataType::Array(_) => (is_gin && is_ordered).then_some(Class::Elements),
            _ => is_ordered.then_some(Class::Whole),
        };
        let undefined = |message| Failure::new(SqlState::UndefinedObject, message);
        let type_name = data_type.plain_name();
        let Some(name) = named else {
            return own.ok_or_else(|| {
                undefined(format!(
                    "data type {type_name} has no default operator class for access method \"{method}\""
                ))
            });
        };
        let is_text = definition.category == "S" && !matches!(data_type, DataType::Array(_));
        let of_type = name
            .strip_suffix("_ops")
            .map(|name| name.trim_start_matches("gist_"));
        let class = match (name, is_gin) {
            ("gin_trgm_ops", true) | ("gist_trgm_ops", false) => is_text.then_some(Class::Trigrams),
            ("jsonb_ops" | "jsonb_path_ops", true) => own.filter(|own| *own == Class::Json),
            ("array_ops", true) => own.filter(|own| *own == Class::Elements),
            ("tsvector_ops", _) => own.filter(|own| *own == Class::Lexemes),
            ("gin_hstore_ops", true) | ("gist_hstore_ops", false) => {
                own.filter(|own| *own == Class::Pairs)
            }
            ("gist_ltree_ops", false) => own.filter(|_| data_type == LTREE),
            ("gist__ltree_ops", false) => {
                own.filter(|own| *own == Class::Paths && data_type != LTREE)
            }
            ("poly_ops", false) => own.filter(|_| data_type == POLYGON),
            _ if of_type == Some(definition.catalog_name) => own,
            ("text_ops", _) if is_text => own,
            ("range_ops", false) if definition.category == "R" => own,
            _ => {
                return Err(undefined(format!(
                    "operator class \"{name}\" does not exist for access method \"{method}\""
                )));
            }
        };
        class.ok_or_else(|| {
            let message =
                format!("operator class \"{name}\" does not accept data type {type_name}");
            Failure::new(SqlState::DatatypeMismatch, message)
        })
    }

    /// Returns the extension that PostgreSQL needs to index a column with this operator class, or `None` if it needs none.
    pub fn extension(self, method: &str, data_type: DataType) -> Option<&'static str> {
        match self {
            Class::Trigrams => Some("pg_trgm"),
            Class::Whole if method == GIN.method => Some("btree_gin"),
            Class::Whole if data_type != TSQUERY && data_type.definition().category != "R" => {
                Some("btree_gist")
            }
            _ => None,
        }
    }

    /// Returns the placeholder key "too large", so that a value stored out of line need not be read. Searches treat a row
    /// with that key as a candidate. Returns `None` if this operator class needs the whole value.
    ///
    /// `at` is the column's position in the index. The value's `first_byte` tells whether JSON is an object.
    pub fn key_of_unread(self, at: usize, first_byte: u8) -> Option<Key> {
        let is_enough = match self {
            Class::Json => first_byte == b'{',
            Class::Whole => false,
            _ => true,
        };
        is_enough.then(|| Maker::new(at).key(Tag::TooLarge, &[]))
    }

    /// Appends the index keys of a non-NULL value to `keys`. `at` is the position of the value's column in the index.
    pub fn add_keys(self, at: usize, value: &Value, keys: &mut Vec<Key>) -> Result<()> {
        let maker = Maker::new(at);
        match (self, value) {
            (Class::Json, Value::Jsonb(text)) => json::add_keys(maker, text, keys)?,
            (Class::Lexemes, _) if Document::of(value)?.count() <= INVERTED_LEXEMES_MAX => {
                keys.extend(
                    Document::of(value)?
                        .lexemes()
                        .map(|lexeme| maker.word(lexeme.word)),
                );
            }
            (Class::Trigrams, _)
                if let Some(text) = trigram::text_of(value)
                    && text.len() <= INVERTED_BYTES_MAX =>
            {
                keys.extend(trigram::keys(maker, text));
            }
            (Class::Elements, Value::Array(array)) if array.bytes().len() <= INVERTED_BYTES_MAX => {
                for item in array.items()?.iter().filter(|item| !item.is_null()) {
                    keys.push(maker.whole(&key::of(item)?));
                }
            }
            (Class::Pairs, Value::Logical(own)) if own.byte_length() <= INVERTED_BYTES_MAX => {
                keys.extend(hstore::keys(maker, Hstore::of(value)?));
            }
            (Class::Paths, Value::Logical(_)) => keys.push(ltree::key(maker, path_of(value)?)),
            (Class::Paths, Value::Array(array)) if array.bytes().len() <= INVERTED_BYTES_MAX => {
                for item in array.items()?.iter().filter(|item| !item.is_null()) {
                    keys.push(ltree::key(maker, path_of(item)?));
                }
            }
            (Class::Cells, _) if let Some(key) = geometric::key(maker, value) => keys.push(key),
            (Class::Whole, _) => keys.push(maker.whole(&key::of(value)?)),
            _ => keys.push(maker.key(Tag::TooLarge, &[])),
        }
        Ok(())
    }
}

fn check_index(collection: &Collection, index: &Index) -> Result<IndexOptions> {
    if index.columns.len() > COLUMNS_MAX {
        let message = format!("cannot use more than {COLUMNS_MAX} columns in an index");
        return Err(Failure::new(SqlState::TooManyColumns, message));
    }
    Class::of_columns(collection, index)?;
    // They tune PostgreSQL's storage, and cannot change a result.
    let known = if index.method == GIN.method {
        ["fastupdate", "gin_pending_list_limit"]
    } else {
        ["buffering", "fillfactor"]
    };
    match index
        .options
        .iter()
        .find(|(name, _)| !known.contains(&&**name))
    {
        None => Ok(index.options.clone()),
        Some((name, _)) => Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("unrecognized parameter \"{name}\""),
        )),
    }
}

fn predicate(_: &Collection, index: &Index, call: &Call) -> Result<Option<IndexOp>> {
    let (
        "@>",
        [
            Argument::Column(column),
            Argument::Constant(value @ Value::Jsonb(text)),
        ],
    ) = (&*call.name, &call.arguments[..])
    else {
        return Ok(None);
    };
    if index.columns.first() != Some(column) || text.starts_with(['{', '[']) {
        return Ok(None);
    }
    let key = json::element(Maker::new(0), text)?;
    Ok(Maker::is_exact(&key).then(|| {
        IndexOp::Inverted(Op {
            keys: Keys::One(key),
            condition: (0, format!("@> {}", shown(value))),
        })
    }))
}

/// Whether the index is an inverted index (`gin` or `gist`).
pub fn is_its(index: &Index) -> bool {
    [GIN.method, GIST.method].contains(&&*index.method)
}

/// Builds an index predicate that finds all rows that may satisfy `call`. The caller must recheck these rows. For all
/// other rows, `call` may be either false or unknown. Returns `None` if the index cannot help.
pub fn candidates(collection: &Collection, index: &Index, call: &Call) -> Option<IndexOp> {
    use Argument::{Column, Constant};
    let (name, column, value, rest) = match (&*call.name, &call.arguments[..]) {
        (name, [Column(column), Constant(value), rest @ ..]) => (name, column, value, rest),
        ("@>", [Constant(value @ Value::Logical(_)), Column(column)]) => {
            ("<@", column, value, &[][..])
        }
        (name, [Constant(value), Column(column), rest @ ..]) => {
            (commuted(name)?, column, value, rest)
        }
        _ => return None,
    };
    let at = index.columns.iter().position(|own| own == column)?;
    let (maker, data_type) = (Maker::new(at), collection.columns[*column].data_type);
    let whole = |value: &Value| {
        let value = ordered::exact(value, &data_type.element_or_self())?;
        Some(Keys::One(maker.whole(&key::of(&value).ok()?)))
    };
    let keys = match (Class::of_columns(collection, index).ok()?[at], name, value) {
        (Class::Json, ..) => json::needed(maker, name, value),
        (Class::Lexemes, "@@" | "@@@", _) => match Node::of(value).ok()? {
            Some(query) => lexemes(maker, &query),
            None => Keys::any([]),
        },
        (Class::Trigrams, _, Value::Text(text)) => trigram::needed(maker, name, text, rest),
        (Class::Elements, "@>" | "=", Value::Array(array)) => {
            Keys::all(array.items().ok()?.iter().map(whole))
        }
        (Class::Elements, "&&", Value::Array(array)) => {
            Keys::any(array.items().ok()?.iter().map(whole))
        }
        (Class::Pairs, ..) => hstore::needed(maker, name, value),
        (Class::Paths, ..) => ltree::needed(maker, name, value),
        (Class::Cells, ..) => geometric::needed(maker, name, value),
        (Class::Whole, "=", _) => whole(value),
        _ => None,
    };
    let too_large = Keys::One(maker.key(Tag::TooLarge, &[]));
    Some(IndexOp::Inverted(Op {
        keys: Keys::any([keys?.within(INVERTED_LOOKUPS_MAX), Some(too_large)])?,
        condition: (at, format!("may be {name} {}", shown(value))),
    }))
}

/// The operator that means the same with its operands swapped.
fn commuted(name: &str) -> Option<&str> {
    Some(match name {
        "@@" | "@@@" | "&&" | "%" | "~=" => name,
        "<@" => "@>",
        "<%" => "%>",
        "<<%" => "%>>",
        _ => return None,
    })
}

fn lexemes(maker: Maker, query: &Node) -> Option<Keys> {
    match query {
        Node::Term(term) if term.is_prefix => Some(Keys::Prefix(maker.word(&term.word))),
        Node::Term(term) => Some(Keys::One(maker.word(&term.word))),
        Node::Not(..) => None,
        Node::Binary(operator, operands, _) => {
            let both = operands.iter().map(|operand| lexemes(maker, operand));
            match operator {
                Operator::Or => Keys::any(both),
                Operator::And | Operator::Phrase(_) => Keys::all(both),
            }
        }
    }
}
