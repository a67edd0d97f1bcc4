//! The functions of PostgreSQL that its manual leaves out, such as `int4pl`, `texteq`, `btint4cmp` and `int4out`.
//!
//! Most of them stand behind an operator or a type, and have no code of their own here: the binder turns a call into the
//! operator or the cast. These are all strict. `support_functions.txt` lists them, and those that are refused.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use nodedb_types::DataType;
use nodedb_types::datatype::TYPES;
use nodedb_types::value::Element;

/// What such a function computes.
#[derive(Clone, Copy, PartialEq)]
pub enum Operation {
    /// The built-in operator or function with this name.
    Call(&'static str),
    /// -1, 0 or 1, by the order of this operator.
    Order(&'static str),
    Larger,
    Smaller,
    /// The operand plus this number.
    Add(i32),
    /// The cast of the operand to the type of the result.
    Cast,
    /// The value that a text stands for.
    Input,
    /// The text form of the operand.
    Output,
    /// The binary form of the operand.
    Send,
    /// The hash of the first operand. A second operand is a seed.
    Hash,
    /// The function is refused with 0A000.
    Absent,
}

/// One overload. Its types have the names that `pg_type` has.
pub struct OperatorFunction {
    pub operands: Vec<&'static str>,
    pub returns: &'static str,
    pub operation: Operation,
}

/// The overloads of each of these functions. Some are ordinary built-in functions too, which come first.
pub static BY_NAME: LazyLock<BTreeMap<&str, Vec<OperatorFunction>>> = LazyLock::new(|| {
    let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let lines = include_str!("support_functions.txt").lines();
    for line in lines.filter(|line| !line.starts_with('#')) {
        let (name, function) = parse(line).expect("support_functions.txt is well-formed");
        all.entry(name).or_default().push(function);
    }
    all
});

fn parse(line: &'static str) -> Option<(&'static str, OperatorFunction)> {
    let mut words = line.split(' ');
    let name = words.next()?;
    let operands = words.by_ref().take_while(|word| *word != ">").collect();
    let returns = words.next()?;
    let operation = match words.next() {
        Some("call") => Operation::Call(words.next()?),
        Some("order") => Operation::Order(words.next()?),
        Some("larger") => Operation::Larger,
        Some("smaller") => Operation::Smaller,
        Some("add") => Operation::Add(words.next()?.parse().ok()?),
        Some("cast") => Operation::Cast,
        Some("input") => Operation::Input,
        Some("output") => Operation::Output,
        Some("send") => Operation::Send,
        Some("hash") => Operation::Hash,
        Some(_) => return None,
        None => Operation::Absent,
    };
    let function = OperatorFunction {
        operands,
        returns,
        operation,
    };
    Some((name, function))
}

/// Looks up a type of a signature. `cstring` is `text` here. `None` for a polymorphic type, and for one that NodeDB lacks.
pub fn type_named(name: &str) -> Option<DataType> {
    match (name, name.strip_prefix('_')) {
        (_, Some(element)) => Element::of(type_named(element)?).map(DataType::Array),
        ("cstring", _) => Some(DataType::Text(None)),
        ("bpchar", _) => Some(DataType::BPCHAR),
        ("anyarray" | "record", _) => None,
        _ => {
            let found = TYPES.iter().find(|own| own.catalog_name == name);
            found.map(|own| own.data_type)
        }
    }
}

/// Returns the OID of a type of a signature. `None` for a type that NodeDB lacks.
pub fn type_oid(name: &str) -> Option<u32> {
    let known = TYPES.iter().find(|own| own.catalog_name == name);
    let known = known.map(|own| own.oid);
    known
        .or_else(|| type_named(name).map(|own| own.oid()))
        .or_else(|| crate::type_name::absent::named(name).filter(|_| name.starts_with("any")))
}
