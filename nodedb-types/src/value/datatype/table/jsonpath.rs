//! `jsonpath`: an expression of the SQL/JSON path language. Its stored form is its canonical text.

mod lexer;
mod parser;
mod print;

use super::{Comparison, TypeDefinition, array, bad_binary};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::Result;
use crate::json::Json;
use crate::text::encoding::Encoding;
use crate::value::Value;

const LOGICAL: LogicalType = LogicalType {
    oid: 4072,
    storage: Storage::Text,
};
/// The first byte of the binary form. The text follows.
const BINARY_VERSION: u8 = 1;

pub const JSONPATH: DataType = DataType::Logical(LOGICAL);

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a path expression that selects parts of a JSON document",
    array: array(4073, "jsonpath[]", "_jsonpath"),
    comparison: Comparison::None,
    methods: Some(&Methods {
        input,
        output: |datum, out| out.push_str(stored(datum)),
        receive: |bytes| match bytes {
            [BINARY_VERSION, text @ ..] => input(&Encoding::Utf8.decode(text)?),
            _ => Err(bad_binary("jsonpath")),
        },
        send: |datum| [&[BINARY_VERSION], stored(datum).as_bytes()].concat(),
        casts: &[],
    }),
    ..TypeDefinition::new(JSONPATH, LOGICAL.oid, "jsonpath")
};

fn stored<'a>(datum: Datum<&'a str, &[u8]>) -> &'a str {
    match datum {
        Datum::Text(text) => text,
        _ => unreachable!("jsonpath is stored as text"),
    }
}

fn input(text: &str) -> Result<Datum> {
    crate::text::check_text(text)?;
    let canonical = Path::parse(text)?.to_text();
    // Its parentheses count towards the limit of nesting.
    Path::parse(&canonical)?;
    Ok(Datum::Text(canonical))
}

/// Returns the canonical text of a `jsonpath` value. Fails with XX000 for a value of another type.
pub fn text_of(value: &Value) -> Result<&str> {
    match value {
        Value::Logical(path) if path.data_type() == JSONPATH => Ok(stored(path.datum())),
        other => Err(Cast::wrong_value(other)),
    }
}

/// A parsed `jsonpath` value.
#[derive(Debug)]
pub struct Path {
    /// Whether the `jsonpath` is in `strict` mode instead of `lax`. In strict mode, a missing key or element is an
    /// error, and a step such as `.key` is not automatically applied to the elements of an array.
    pub is_strict: bool,
    pub root: Expression,
}

/// A `jsonpath` expression, which yields a sequence of JSON items.
#[derive(Debug)]
pub enum Expression {
    /// A constant in a `jsonpath`: a string, a number, a boolean or `null`.
    Literal(Json),
    /// `$`: the root of the JSON document.
    Root,
    /// `@`: the item that a `jsonpath` filter is currently testing.
    Current,
    /// `last`: the last index of the array that is being subscripted.
    Last,
    Variable(String),
    /// A unary `+` or `-` in a `jsonpath`, with its operand.
    Sign(char, Box<Expression>),
    /// A binary arithmetic operation in a `jsonpath`: the operator (`+`, `-`, `*`, `/` or `%`) and its two operands.
    Arithmetic(char, Box<[Expression; 2]>),
    /// A `jsonpath` condition, such as `$.a > 1`, that is used as a value. It yields `true` or `false`, or JSON `null`
    /// if the result is unknown.
    Predicate(Box<Predicate>),
    /// A `jsonpath` expression followed by accessor steps. For example, `$.a[0]` is the expression `$` with the steps
    /// `.a` and `[0]`. The inner expression is never a `Chain` itself.
    Chain(Box<Expression>, Vec<Step>),
}

/// A `jsonpath` predicate, which is true, false or unknown.
#[derive(Debug)]
pub enum Predicate {
    And(Box<[Predicate; 2]>),
    Or(Box<[Predicate; 2]>),
    Not(Box<Predicate>),
    IsUnknown(Box<Predicate>),
    Exists(Expression),
    /// A comparison in a `jsonpath`: the operator (`==`, `!=`, `<`, `<=`, `>` or `>=`) and its two operands.
    Compare(&'static str, [Expression; 2]),
    StartsWith([Expression; 2]),
    LikeRegex {
        operand: Expression,
        pattern: String,
        /// The flags of `like_regex`: a subset of the letters `ismxq`, in that order.
        flags: String,
    },
}

#[derive(Debug)]
pub enum Step {
    Key(String),
    /// `.*`: selects the values of all members of an object.
    Members,
    /// `[*]`: selects all elements of an array.
    Elements,
    /// The `jsonpath` step that selects array elements, as in `[0, 2 to 4]`. Each entry is `(index, None)` for one
    /// element, or `(first, Some(last))` for an inclusive range.
    Subscripts(Vec<(Expression, Option<Expression>)>),
    /// The `jsonpath` step `.**{min to max}`, which selects all values from `min` to `max` nesting levels down. The
    /// keyword `last` in place of a number is stored as [`LAST_LEVEL`].
    Descendants(u32, u32),
    Filter(Predicate),
    Method(Method),
    /// The `jsonpath` method `.datetime()`, which parses a string as a date or a time. It holds the format template,
    /// such as `YYYY-MM-DD`, if one is given.
    Datetime(Option<String>),
}

pub const LAST_LEVEL: u32 = u32::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Method {
    Abs,
    Ceiling,
    Double,
    Floor,
    KeyValue,
    Size,
    Type,
}

impl Method {
    const ALL: [Method; 7] = [
        Method::Abs,
        Method::Ceiling,
        Method::Double,
        Method::Floor,
        Method::KeyValue,
        Method::Size,
        Method::Type,
    ];

    pub fn name(self) -> &'static str {
        [
            "abs", "ceiling", "double", "floor", "keyvalue", "size", "type",
        ][self as usize]
    }
}
