//! Contract of the full-text index (`fulltext`): Boolean queries over analysed words, and their
//! BM25 rank.
//!
//! Four SQL functions use the index ([`FUNCTIONS`]): two for queries with operators, two for input
//! from a search box.
//!
//! The tokenizer ([`words`]), the analyzer ([`analyze`]) and the test of one row against a query ([`compiled`]) are here
//! because all planes use them: the index on the cores, and live queries and [`highlight`] in the other two.

pub mod analyze;
pub mod compiled;
pub mod fuzzy;
pub mod highlight;
mod language;
mod parse;
pub mod slop;
pub mod words;

use std::fmt;
use std::sync::{Arc, OnceLock};

use nodedb_types::schema::{Collection, Index};
use nodedb_types::{CollectionId, Failure, IndexId, Result, SqlState, Value};

use super::set_query::{SetQuery, TextStatistics};
use super::{Argument, Call, Contract, IndexOp, IndexOptions, IndexRank};

pub use parse::{parse, parse_web};

/// A parsed full-text query. Its words are not yet tokenized or stemmed.
#[derive(Debug, Clone, PartialEq)]
pub enum Query {
    /// One word as the user typed it. If the analyzer splits it into several tokens, they must occur consecutively.
    Word(String),
    /// A prefix search, such as `data*`. The prefix is not stemmed. If the analyzer splits the text into several tokens,
    /// only the last one is treated as a prefix.
    Prefix(String),
    /// A phrase search, such as `"quick fox"`: the words must occur consecutively, in this order.
    Phrase(String),
    /// `word~1`: matches the word, and all words within this edit distance of it.
    Fuzzy(String, u32),
    /// A proximity search, such as `"a b"~2`. It holds the phrase and its tolerance in word positions. For example, the
    /// text `a x b` matches with a tolerance of 1 or more.
    Near(String, u32),
    /// `query^2`: multiplies the scores of the query's terms by this factor.
    Boost(f64, Box<Query>),
    /// Restricts a full-text subquery to one column, as in `title:rust`. It holds the column's position in the index, the
    /// column's name, and the subquery.
    In(usize, String, Box<Query>),
    And(Vec<Query>),
    Or(Vec<Query>),
    Not(Box<Query>),
}

impl Query {
    /// Returns the total length of the query's words and phrases, in bytes.
    pub fn text_bytes(&self) -> usize {
        match self {
            Query::Word(text)
            | Query::Prefix(text)
            | Query::Phrase(text)
            | Query::Fuzzy(text, _)
            | Query::Near(text, _) => text.len(),
            Query::Boost(_, inner) | Query::In(_, _, inner) | Query::Not(inner) => {
                inner.text_bytes()
            }
            Query::And(all) | Query::Or(all) => all.iter().map(Query::text_bytes).sum(),
        }
    }
}

/// Describes a SQL function for full-text search, such as `text_match`. Its arguments are the collection or column to
/// search, and the query text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextFunction {
    pub name: &'static str,
    /// Whether the function returns a score. Otherwise it returns whether the row matches.
    pub is_score: bool,
    /// Its queries are written as for a web search engine.
    pub is_web: bool,
}

const fn function(name: &'static str, is_score: bool, is_web: bool) -> TextFunction {
    TextFunction {
        name,
        is_score,
        is_web,
    }
}

pub static FUNCTIONS: [TextFunction; 4] = [
    function("text_match", false, false),
    function("bm25_score", true, false),
    function("text_search", false, true),
    function("text_search_score", true, true),
];

/// Looks up a full-text function by name.
pub fn function_named(name: &str) -> Option<&'static TextFunction> {
    FUNCTIONS.iter().find(|function| function.name == name)
}

/// The index predicate for `text_match` and `text_search`.
#[derive(Debug, Clone, PartialEq)]
pub struct Op {
    pub query: Arc<Query>,
}

/// The ranking for `bm25_score` and `text_search_score`, best first.
#[derive(Debug, Clone, PartialEq)]
pub struct Rank {
    pub query: Arc<Query>,
    /// The document and term counts for BM25, summed over all shards. `None` until the control plane has collected them
    /// from the cores, which it does before the ranking runs.
    pub statistics: Option<Arc<TextStatistics>>,
    /// Restricts the BM25 statistics to some rows, such as those that a row policy allows. `None` means all rows.
    pub of: Option<Counted>,
    /// The partitions whose statistics are added up, if the table is searched as one of them.
    pub partitions: Option<Arc<PartitionStatistics>>,
}

/// The BM25 statistics of one query over a partitioned table. The rankings of all partitions share them, so their scores
/// are comparable.
#[derive(Debug, PartialEq)]
pub struct PartitionStatistics {
    /// Each partition with its full-text index and the rows that count, as in [`Rank::of`].
    pub parts: Vec<(CollectionId, IndexId, Option<Counted>)>,
    /// The sum over `parts`. The first ranking collects it.
    pub total: OnceLock<Arc<TextStatistics>>,
}

/// A query that selects the rows over which BM25 statistics are counted, such as those that a row policy allows. Two
/// `Counted` are equal only if they share the same `Arc`.
#[derive(Debug, Clone)]
pub struct Counted(pub Arc<SetQuery>);

impl PartialEq for Counted {
    fn eq(&self, other: &Counted) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

pub static CONTRACT: Contract = Contract {
    method: "fulltext",
    aliases: &[],
    sorts: false,
    check_index,
    predicate,
    both: |_, _| None,
    rank,
};

impl Op {
    pub(super) fn show(&self, columns: &[&str]) -> String {
        match columns {
            [column] => format!("{column} matches {}", self.query),
            columns => format!("({}) matches {}", columns.join(", "), self.query),
        }
    }
}

/// The query as it could have been written.
impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut list = |terms: &[Query], word: &str| {
            for (i, term) in terms.iter().enumerate() {
                f.write_str(if i == 0 { "(" } else { word })?;
                write!(f, "{term}")?;
            }
            f.write_str(")")
        };
        match self {
            Query::Or(terms) if terms.is_empty() => f.write_str("nothing"),
            Query::And(terms) => list(terms, " AND "),
            Query::Or(terms) => list(terms, " OR "),
            Query::Word(word) => f.write_str(word),
            Query::Prefix(start) => write!(f, "{start}*"),
            Query::Phrase(words) => write!(f, "\"{words}\""),
            Query::Fuzzy(word, edits) => write!(f, "{word}~{edits}"),
            Query::Near(words, slop) => write!(f, "\"{words}\"~{slop}"),
            Query::Boost(boost, inner) => write!(f, "{inner}^{boost}"),
            Query::Not(inner) => write!(f, "NOT {inner}"),
            Query::In(_, column, inner) => write!(f, "{column}:{inner}"),
        }
    }
}

fn check_index(collection: &Collection, index: &Index) -> Result<IndexOptions> {
    for &column in &index.columns {
        let column = &collection.columns[column];
        if !column.data_type.is_string() {
            return Err(Failure::new(
                SqlState::DatatypeMismatch,
                format!(
                    "column \"{}\" has type {}, but a fulltext index requires text",
                    column.name,
                    column.data_type.name()
                ),
            ));
        }
    }
    if let Some(class) = &index.operator_class {
        return Err(Failure::unsupported(format!(
            "operator class \"{class}\" of a fulltext index"
        )));
    }
    analyze::Analyzer::of(index)?;
    let mut options = vec![("analyzer".to_owned(), "english".to_owned())];
    for (name, value) in &index.options {
        match options.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => known.clone_from(value),
            None => options.push((name.clone(), value.clone())),
        }
    }
    Ok(options)
}

/// The query of a call that gives scores, or truths; none for other calls, or where it is NULL.
fn query_of(
    collection: &Collection,
    index: &Index,
    call: &Call,
    is_score: bool,
) -> Result<Option<Arc<Query>>> {
    let function = function_named(&call.name).filter(|function| function.is_score == is_score);
    let (Some(function), [target, Argument::Constant(Value::Text(text))]) =
        (function, &call.arguments[..])
    else {
        return Ok(None);
    };
    match target {
        Argument::Relation => {}
        Argument::Column(column) if index.columns == [*column] => {}
        _ => return Ok(None),
    }
    let query = if function.is_web {
        parse_web(text)?
    } else {
        let columns = index.columns.iter();
        let columns = columns.map(|column| collection.columns[*column].name.as_str());
        parse(text, &columns.collect::<Vec<_>>())?
    };
    Ok(Some(Arc::new(query)))
}

fn predicate(collection: &Collection, index: &Index, call: &Call) -> Result<Option<IndexOp>> {
    let query = query_of(collection, index, call, false)?;
    Ok(query.map(|query| IndexOp::Text(Op { query })))
}

fn rank(collection: &Collection, index: &Index, call: &Call) -> Result<Option<IndexRank>> {
    let query = query_of(collection, index, call, true)?;
    Ok(query.map(|query| {
        IndexRank::Text(Rank {
            query,
            statistics: None,
            of: None,
            partitions: None,
        })
    }))
}
