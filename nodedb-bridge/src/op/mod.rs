//! The contracts of the index methods: one file each, and one line in [`CONTRACTS`].
//!
//! The planner knows no index method by name. It offers each call in a WHERE or ORDER BY clause to
//! the contracts as a [`Call`], and uses the op that comes back. A comparison is a call that is
//! named by its operator.

pub(crate) mod hints;
pub mod inverted;
pub mod key_ranges;
pub mod ordered;
pub mod seek;
pub(crate) mod set_query;
pub(crate) mod sorted_keys;
pub mod spatial;
pub mod text;
pub mod vector;

use nodedb_types::schema::{Collection, Index};
use nodedb_types::{Result, Value};

/// A predicate that an index answers.
#[derive(Debug, Clone, PartialEq)]
pub enum IndexOp {
    Ordered(ordered::Op),
    Text(text::Op),
    Spatial(spatial::Op),
    Inverted(inverted::Op),
}

impl IndexOp {
    /// Formats the predicate for display. `columns` are the names of the index's columns.
    pub fn show(&self, columns: &[&str]) -> String {
        match self {
            IndexOp::Ordered(op) => op.show(columns),
            IndexOp::Text(op) => op.show(columns),
            IndexOp::Spatial(op) => op.show(columns),
            IndexOp::Inverted(op) => op.show(columns),
        }
    }
}

/// A ranking that an index computes over the rows that pass a query's filter, such as by distance or BM25 score.
#[derive(Debug, Clone, PartialEq)]
pub enum IndexRank {
    Text(text::Rank),
    Vector(vector::Rank),
    Sparse(vector::SparseRank),
    Spatial(spatial::Rank),
}

impl IndexRank {
    /// Formats the ranking for display.
    pub fn show(&self) -> String {
        match self {
            IndexRank::Text(rank) => format!("bm25 of {}", rank.query),
            IndexRank::Vector(rank) => format!("nearest by {}", rank.metric.operator()),
            IndexRank::Sparse(rank) => format!("nearest by {}", rank.metric.operator()),
            IndexRank::Spatial(rank) => format!("nearest to {}", spatial::shown(&rank.shape)),
        }
    }
}

/// A value as SQL writes it, cut where it is long.
fn shown(value: &Value) -> String {
    let mut text = String::new();
    nodedb_types::text::format(value, &mut text);
    if let Some((end, _)) = text.char_indices().nth(VALUE_CHARS_SHOWN) {
        text.replace_range(end.., "…");
    }
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Bool(_)
        | Value::Int2(_)
        | Value::Int4(_)
        | Value::Int8(_)
        | Value::Float4(_)
        | Value::Float8(_)
        | Value::Numeric(_) => text,
        _ => format!("'{text}'"),
    }
}

/// An argument of a function call or comparison that an index may answer. It is a column, a constant, or a whole
/// collection, such as `docs` in `text_match(docs, 'rust')`.
#[derive(Debug, Clone, PartialEq)]
pub enum Argument {
    Column(usize),
    Constant(Value),
    Relation,
}

/// A function call or comparison that the planner offers to an index method. Comparisons have the
/// column on the left. Names are lower case: `=`, `<`, `in`, `between`, `is null`, `text_match`,
/// `st_dwithin`, `<=>`.
#[derive(Debug, Clone, PartialEq)]
pub struct Call {
    pub name: String,
    pub arguments: Vec<Argument>,
}

/// Characters of a value that a predicate for people shows.
const VALUE_CHARS_SHOWN: usize = 40;

/// The `WITH (name = value)` options of an index, as normalized (name, value) pairs.
pub type IndexOptions = Vec<(String, String)>;

/// The planner's interface to an index method.
pub struct Contract {
    /// The index method, such as `fulltext`.
    pub method: &'static str,
    /// Other names of the index method.
    pub aliases: &'static [&'static str],
    /// Whether the index keeps its columns in order, so that `ASC` and `DESC` have an effect.
    pub sorts: bool,
    /// Validates the columns, operator class and options of a `CREATE INDEX`. Returns the options in normalized form. Fails
    /// with 22023, 42804 or 0A000 if the index method does not accept the definition.
    pub check_index: fn(&Collection, &Index) -> Result<IndexOptions>,
    /// Translates a SQL condition, such as `a > 5`, into an index predicate that selects exactly the same rows. Returns
    /// `None` if the index cannot answer the condition.
    pub predicate: fn(&Collection, &Index, &Call) -> Result<Option<IndexOp>>,
    /// Combines two index predicates into one that is their conjunction, if that is possible.
    pub both: fn(&IndexOp, &IndexOp) -> Option<IndexOp>,
    /// Returns the index's ranking for an `ORDER BY` term, or `None` if the index cannot rank by it.
    pub rank: fn(&Collection, &Index, &Call) -> Result<Option<IndexRank>>,
}

/// The planner's interfaces to all index methods. Add a line here for a new method.
pub static CONTRACTS: &[&Contract] = &[
    &ordered::CONTRACT,
    &text::CONTRACT,
    &spatial::CONTRACT,
    &vector::CONTRACT,
    &inverted::GIN,
    &inverted::GIST,
];

/// Looks up the planner's interface to an index method, by the method's name or alias.
pub fn contract(method: &str) -> Option<&'static Contract> {
    CONTRACTS
        .iter()
        .copied()
        // Statements and the catalog know it as a kind of ordered index.
        .chain([&ordered::HASH])
        .find(|c| c.method == method || c.aliases.contains(&method))
}

/// Whether an index has an entry for each word or element of a value, as `fulltext` and `gin` do.
pub fn is_inverted(index: &Index) -> bool {
    inverted::is_its(index) || index.method == text::CONTRACT.method
}
