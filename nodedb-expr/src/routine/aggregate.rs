//! The definition of an aggregate that a user has created.

use nodedb_types::{CollectionId, DataType, RelationName};

use super::Declared;

#[derive(Clone, PartialEq, Debug)]
pub struct UserAggregate {
    /// Computes the next state from the state and the arguments of one row.
    pub transition: Support,
    pub state: Declared,
    /// The first state, as text. `None` is NULL.
    pub initial: Option<String>,
    /// Computes the result from the last state. Without it, that state is the result.
    pub finish: Option<Support>,
    /// Whether `finish` also gets a NULL for each argument of the aggregate.
    pub has_extra: bool,
}

/// A transition function or a final function.
#[derive(Clone, PartialEq, Debug)]
pub struct Support {
    pub name: RelationName,
    /// The id of a user's function. `None` for a built-in one.
    pub id: Option<CollectionId>,
}

const INTEGER: &str = "pl=+ mi=- mul=* div=/ larger=greatest smaller=least and=& or=| xor=#";
const FLOAT: &str = "pl=+ mi=- mul=* div=/ larger=greatest smaller=least";
const ORDERED: &str = "_larger=greatest _smaller=least";

/// For each type: how the names of its functions begin, and their endings with the operators that they stand for.
const OPERATORS: [(&str, DataType, &str); 14] = [
    ("int2", DataType::Int2, INTEGER),
    ("int4", DataType::Int4, INTEGER),
    ("int8", DataType::Int8, INTEGER),
    ("float4", DataType::Float4, FLOAT),
    ("float8", DataType::Float8, FLOAT),
    (
        "numeric",
        DataType::Numeric(None),
        "_add=+ _sub=- _mul=* _div=/ _larger=greatest _smaller=least",
    ),
    (
        "text",
        DataType::Text(None),
        "cat=|| _larger=greatest _smaller=least",
    ),
    ("bytea", DataType::Bytea, "cat=||"),
    (
        "bool",
        DataType::Bool,
        "and_statefunc=least or_statefunc=greatest",
    ),
    ("date", DataType::Date, ORDERED),
    ("timestamp", DataType::Timestamp, ORDERED),
    ("timestamptz", DataType::TimestampTz, ORDERED),
    (
        "interval",
        DataType::Interval,
        "_pl=+ _mi=- _larger=greatest _smaller=least",
    ),
    ("jsonb", DataType::Jsonb, "_concat=||"),
];

/// PostgreSQL's names for the functions behind operators, such as `int4pl`. They exist here only as transition functions,
/// and are strict. Each comes with the type of its two arguments and with its operator.
pub fn operator_functions() -> impl Iterator<Item = (String, DataType, &'static str)> {
    OPERATORS
        .into_iter()
        .flat_map(|(start, data_type, endings)| {
            let pairs = endings.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.map(move |(ending, operator)| ([start, ending].concat(), data_type, operator))
        })
}
