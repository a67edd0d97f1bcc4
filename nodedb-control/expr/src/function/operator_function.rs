//! PostgreSQL's names for the functions behind its operators, such as `int4pl` and `texteq`.
//!
//! They have no code of their own: the binder turns a call into the operator. All of them are strict.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use nodedb_types::DataType::{
    self, Bool, Bytea, Date, Float4, Float8, Int2, Int4, Int8, Interval, Jsonb, Timestamp,
    TimestampTz, Uuid,
};
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::network::INET;
use nodedb_types::datatype::table::time::TIME;
use nodedb_types::datatype::table::timetz::TIMETZ;

use super::compare::CompareOp;
use super::overloads;

const NUMERIC: DataType = DataType::Numeric(None);
const TEXT: DataType = DataType::Text(None);

/// What such a function computes.
#[derive(Clone, Copy)]
pub enum Operation {
    /// The built-in operator or function with this name.
    Call(&'static str),
    Compare(CompareOp),
    Larger,
    Smaller,
    /// The operand plus this number.
    Add(i32),
}

use Operation::{Add, Call, Compare, Larger, Smaller};

pub struct OperatorFunction {
    pub operands: &'static [DataType],
    pub returns: DataType,
    pub operation: Operation,
}

/// The endings of names, each with its operation.
type Endings = &'static [(&'static str, Operation)];

const COMPARISONS: Endings = &[
    ("eq", Compare(CompareOp::Eq)),
    ("ne", Compare(CompareOp::NotEq)),
    ("lt", Compare(CompareOp::Lt)),
    ("le", Compare(CompareOp::LtEq)),
    ("gt", Compare(CompareOp::Gt)),
    ("ge", Compare(CompareOp::GtEq)),
];
const EXTREMES: Endings = &[("larger", Larger), ("smaller", Smaller)];
const ARITHMETIC: Endings = &[
    ("pl", Call("+")),
    ("mi", Call("-")),
    ("mul", Call("*")),
    ("div", Call("/")),
];
const OF_INTEGERS: Endings = &[
    ("mod", Call("%")),
    ("and", Call("&")),
    ("or", Call("|")),
    ("xor", Call("#")),
];
const SHIFTS: Endings = &[("shl", Call("<<")), ("shr", Call(">>"))];
const SIGNS: Endings = &[("um", Call("-")), ("up", Call("+")), ("abs", Call("abs"))];
const COMPLEMENT: Endings = &[("not", Call("~"))];
const OF_NUMERICS: Endings = &[
    ("add", Call("+")),
    ("sub", Call("-")),
    ("mul", Call("*")),
    ("div", Call("/")),
    ("mod", Call("%")),
    ("power", Call("^")),
];
const OF_NUMERIC: Endings = &[
    ("uminus", Call("-")),
    ("uplus", Call("+")),
    ("abs", Call("abs")),
    ("inc", Add(1)),
];
const LIKE: Endings = &[("like", Call("~~")), ("nlike", Call("!~~"))];
const MATCHES: Endings = &[
    ("iclike", Call("~~*")),
    ("icnlike", Call("!~~*")),
    ("regexeq", Call("~")),
    ("regexne", Call("!~")),
    ("icregexeq", Call("~*")),
    ("icregexne", Call("!~*")),
];
const CONCATENATION: Endings = &[("cat", Call("||"))];
const DIFFERENCE: Endings = &[("mi", Call("-"))];
const WITH_INTERVAL: Endings = &[("pl_interval", Call("+")), ("mi_interval", Call("-"))];

/// The beginning of the names and the types of the operands, for all that have comparisons.
const COMPARED: &[(&str, &[DataType])] = &[
    ("int24", &[Int2, Int4]),
    ("int28", &[Int2, Int8]),
    ("int42", &[Int4, Int2]),
    ("int48", &[Int4, Int8]),
    ("int82", &[Int8, Int2]),
    ("int84", &[Int8, Int4]),
    ("float48", &[Float4, Float8]),
    ("float84", &[Float8, Float4]),
    ("bool", &[Bool, Bool]),
    ("bytea", &[Bytea, Bytea]),
    ("uuid_", &[Uuid, Uuid]),
    ("jsonb_", &[Jsonb, Jsonb]),
];

/// Like [`COMPARED`], for those that also have `larger` and `smaller`.
const ORDERED: &[(&str, &[DataType])] = &[
    ("int2", &[Int2, Int2]),
    ("int4", &[Int4, Int4]),
    ("int8", &[Int8, Int8]),
    ("float4", &[Float4, Float4]),
    ("float8", &[Float8, Float8]),
    ("numeric_", &[NUMERIC, NUMERIC]),
    ("date_", &[Date, Date]),
    ("time_", &[TIME, TIME]),
    ("timetz_", &[TIMETZ, TIMETZ]),
    ("timestamp_", &[Timestamp, Timestamp]),
    ("timestamptz_", &[TimestampTz, TimestampTz]),
    ("interval_", &[Interval, Interval]),
    ("oid", &[OID, OID]),
    ("network_", &[INET, INET]),
];

/// The beginning of the names, the types of the operands, the type of the result, and the endings.
type Family = (
    &'static str,
    &'static [DataType],
    DataType,
    &'static [Endings],
);

#[rustfmt::skip]
const OTHERS: &[Family] = &[
    ("int2", &[Int2, Int2], Int2, &[ARITHMETIC, OF_INTEGERS]),
    ("int4", &[Int4, Int4], Int4, &[ARITHMETIC, OF_INTEGERS, SHIFTS]),
    ("int8", &[Int8, Int8], Int8, &[ARITHMETIC, OF_INTEGERS]),
    ("int2", &[Int2, Int4], Int2, &[SHIFTS]),
    ("int8", &[Int8, Int4], Int8, &[SHIFTS]),
    ("int2", &[Int2], Int2, &[SIGNS, COMPLEMENT]),
    ("int4", &[Int4], Int4, &[SIGNS, COMPLEMENT, &[("inc", Add(1))]]),
    ("int8", &[Int8], Int8, &[SIGNS, COMPLEMENT, &[("inc", Add(1)), ("dec", Add(-1))]]),
    ("int24", &[Int2, Int4], Int4, &[ARITHMETIC]),
    ("int28", &[Int2, Int8], Int8, &[ARITHMETIC]),
    ("int42", &[Int4, Int2], Int4, &[ARITHMETIC]),
    ("int48", &[Int4, Int8], Int8, &[ARITHMETIC]),
    ("int82", &[Int8, Int2], Int8, &[ARITHMETIC]),
    ("int84", &[Int8, Int4], Int8, &[ARITHMETIC]),
    ("float4", &[Float4, Float4], Float4, &[ARITHMETIC]),
    ("float8", &[Float8, Float8], Float8, &[ARITHMETIC]),
    ("float48", &[Float4, Float8], Float8, &[ARITHMETIC]),
    ("float84", &[Float8, Float4], Float8, &[ARITHMETIC]),
    ("float4", &[Float4], Float4, &[SIGNS]),
    ("float8", &[Float8], Float8, &[SIGNS]),
    ("numeric_", &[NUMERIC, NUMERIC], NUMERIC, &[OF_NUMERICS]),
    ("numeric_", &[NUMERIC], NUMERIC, &[OF_NUMERIC]),
    ("bool", &[Bool, Bool], Bool, &[&[("and_statefunc", Smaller), ("or_statefunc", Larger)]]),
    ("text", &[TEXT, TEXT], Bool, &[COMPARISONS.split_at(2).0, LIKE, MATCHES]),
    ("text_", &[TEXT, TEXT], Bool, &[COMPARISONS.split_at(2).1]),
    ("text_", &[TEXT, TEXT], TEXT, &[EXTREMES]),
    ("text", &[TEXT, TEXT], TEXT, &[CONCATENATION]),
    ("text", &[TEXT], Int4, &[&[("len", Call("length"))]]),
    ("bytea", &[Bytea, Bytea], Bytea, &[CONCATENATION]),
    ("bytea", &[Bytea, Bytea], Bool, &[LIKE]),
    ("jsonb_", &[Jsonb, Jsonb], Jsonb, &[&[("concat", Call("||"))]]),
    ("date_", &[Date, Date], Int4, &[DIFFERENCE]),
    ("date_", &[Date, Int4], Date, &[&[("pli", Call("+")), ("mii", Call("-"))]]),
    ("date_", &[Date, Interval], Timestamp, &[WITH_INTERVAL]),
    ("time_", &[TIME, Interval], TIME, &[WITH_INTERVAL]),
    ("timetz_", &[TIMETZ, Interval], TIMETZ, &[WITH_INTERVAL]),
    ("timestamp_", &[Timestamp, Timestamp], Interval, &[DIFFERENCE]),
    ("timestamp_", &[Timestamp, Interval], Timestamp, &[WITH_INTERVAL]),
    ("timestamptz_", &[TimestampTz, TimestampTz], Interval, &[DIFFERENCE]),
    ("timestamptz_", &[TimestampTz, Interval], TimestampTz, &[WITH_INTERVAL]),
    ("interval_", &[Interval, Interval], Interval, &[ARITHMETIC.split_at(2).0]),
    ("interval_", &[Interval, Float8], Interval, &[ARITHMETIC.split_at(2).1]),
    ("interval_", &[Interval], Interval, &[&[("um", Call("-"))]]),
];

/// All of these functions by their names, except those that are ordinary built-in functions.
pub static BY_NAME: LazyLock<BTreeMap<String, OperatorFunction>> = LazyLock::new(|| {
    let mut all = BTreeMap::new();
    let mut add =
        |start: &str, operands: &'static [DataType], returns: DataType, endings: Endings| {
            for &(ending, operation) in endings {
                all.insert(
                    [start, ending].concat(),
                    OperatorFunction {
                        operands,
                        returns,
                        operation,
                    },
                );
            }
        };
    for &(start, operands) in COMPARED.iter().chain(ORDERED) {
        add(start, operands, Bool, COMPARISONS);
    }
    for &(start, operands) in ORDERED {
        add(start, operands, operands[0], EXTREMES);
    }
    for &(start, operands, returns, groups) in OTHERS {
        for &endings in groups {
            add(start, operands, returns, endings);
        }
    }
    all.retain(|name, _| overloads(name).is_empty());
    all
});
