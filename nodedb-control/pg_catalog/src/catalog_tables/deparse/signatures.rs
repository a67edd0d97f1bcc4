//! PostgreSQL's operators, functions and casts, read from `signatures.txt`.
//!
//! The binder has fewer overloads than PostgreSQL: it adds an `integer` to a `bigint` by widening it. A printed definition
//! must have the casts that PostgreSQL's own overloads need, so they are listed here.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, LazyLock};

use super::types::{Base, Type};

#[derive(Clone)]
pub(super) struct Parameter {
    pub name: Option<String>,
    pub of: Type,
    pub is_variadic: bool,
    pub has_default: bool,
}

/// One overload of a function or an operator.
pub(super) struct Signature {
    pub parameters: Vec<Parameter>,
    pub returns: Type,
    /// The named output parameters.
    pub outputs: Vec<(String, Type)>,
    /// The extension that has it, if any.
    pub extension: Option<&'static str>,
}

#[derive(Default)]
pub(super) struct Table {
    /// The category of each type, and whether it is a preferred type.
    categories: HashMap<&'static str, (&'static str, bool)>,
    /// Each range type with the type of its bounds and its multirange type.
    pub ranges: Vec<[&'static str; 3]>,
    implicit: HashSet<(&'static str, &'static str)>,
    converted: HashSet<(&'static str, &'static str)>,
    /// Operators and functions, by name.
    overloads: HashMap<&'static str, Vec<Arc<Signature>>>,
}

pub(super) static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let mut table = Table::default();
    for line in include_str!("signatures.txt").lines() {
        if !line.starts_with('#') {
            table.add(line).expect("signatures.txt is well-formed");
        }
    }
    table
});

/// The overloads of an operator: the extension that has each, and the names of its operands' types, with `true` for an array.
pub fn built_in_operands(
    symbol: &str,
) -> impl Iterator<Item = (Option<&'static str>, Vec<(&'static str, bool)>)> {
    let operand = |own: &Parameter| match own.of.base {
        Base::BuiltIn(name) => (name, own.of.is_array),
        _ => ("", false),
    };
    let all = TABLE.overloads(symbol).iter();
    all.map(move |own| (own.extension, own.parameters.iter().map(operand).collect()))
}

/// Whether PostgreSQL has an implicit cast, or one with a function, between the types that have these names in `pg_type`.
pub fn has_built_in_cast(from: &str, to: &str) -> bool {
    let mut all = TABLE.implicit.iter().chain(&TABLE.converted);
    all.any(|own| own.0 == from && own.1 == to)
}

fn parameter(text: &'static str) -> Parameter {
    let (name, declared) = match text.split_once('=') {
        Some((name, declared)) => (Some(name.to_owned()), declared),
        None => (None, text),
    };
    let of = declared.trim_start_matches('.').trim_end_matches('?');
    Parameter {
        name,
        of: match of.strip_suffix("[]") {
            Some(element) => Type::named(element).array(),
            None => Type::named(of),
        },
        is_variadic: declared.starts_with('.'),
        has_default: declared.ends_with('?'),
    }
}

fn signature(text: &'static str, extension: Option<&'static str>) -> Option<Signature> {
    let (inputs, results) = text.split_once("> ")?;
    let results: Vec<Parameter> = results.split(' ').map(parameter).collect();
    let named = |own: &Parameter| Some((own.name.clone()?, own.of.clone()));
    Some(Signature {
        parameters: inputs.split_whitespace().map(parameter).collect(),
        returns: match &results[..] {
            [only] => only.of.clone(),
            _ => super::types::RECORD,
        },
        outputs: results.iter().filter_map(named).collect(),
        extension,
    })
}

impl Table {
    fn add(&mut self, line: &'static str) -> Option<()> {
        let (head, items) = line.split_once(": ")?;
        let (kind, name) = head.split_once(' ')?;
        let mut words = items.split(' ');
        match kind {
            "category" => self.categories.extend(
                words.map(|word| (word.trim_end_matches('!'), (name, word.ends_with('!')))),
            ),
            "range" => self.ranges.push([name, words.next()?, words.next()?]),
            "implicit" => self.implicit.extend(words.map(|to| (name, to))),
            "converted" => self.converted.extend(words.map(|to| (name, to))),
            _ => {
                // The name of an operator can have a slash too.
                let (extension, name) = match name.split_once('/') {
                    Some((extension, own)) if name.starts_with(char::is_alphabetic) => {
                        (Some(extension), own)
                    }
                    _ => (None, name),
                };
                let overloads = self.overloads.entry(name).or_default();
                for text in items.split("; ") {
                    overloads.push(Arc::new(signature(text, extension)?));
                }
            }
        }
        Some(())
    }

    pub fn overloads(&self, name: &str) -> &[Arc<Signature>] {
        self.overloads.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the letter of a type's category, as in `pg_type.typcategory`.
    pub fn category(&self, of: &Type) -> &'static str {
        match &of.base {
            _ if of.is_array => "A",
            Base::BuiltIn(name) => self.categories.get(name).map_or("U", |own| own.0),
            Base::Enum(_) => "E",
            Base::Row(_) => "C",
            Base::Domain(_, below) => self.category(below),
        }
    }

    pub fn is_preferred(&self, of: &Type) -> bool {
        self.categories.get(of.name()).is_some_and(|own| own.1)
    }

    /// Whether a value of the type `from` can stand where `to` is wanted.
    pub fn casts_implicitly(&self, from: &Type, to: &Type) -> bool {
        let (from, to) = (from.underlying(), to.underlying());
        if let (Some(from), Some(to)) = (from.element(), to.element()) {
            return self.casts_implicitly(&from, &to);
        }
        from == to
            || from.is_unknown()
            || from.is_row() && to.name() == "record"
            || from.name() == "record" && to.is_row()
            || self.implicit.contains(&(from.name(), to.name()))
    }

    /// Whether a function does the cast between two types. Other casts only relabel a value, or go through its text.
    pub fn is_converted(&self, from: &Type, to: &Type) -> bool {
        self.converted.contains(&(from.name(), to.name()))
    }
}
