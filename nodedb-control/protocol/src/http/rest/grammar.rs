//! The grammar of the names and values in a query string.
//!
//! ```text
//! select    = [entry {"," entry}]
//! entry     = "..." name hints "(" select ")" | [alias] name hints "(" select ")" | item
//! item      = "*" | [alias] "count()" [cast] | [alias] field [cast] ["." aggregate "()"] [cast]
//! field     = name {("->" | "->>") (index | key)}
//! test      = ["not."] operator ["(" modifier ")"] "." value
//! condition = field "." test | ["not."] ("and" | "or") "(" condition {"," condition} ")"
//! order     = (field | name "(" field ")") [".asc" | ".desc"] [".nullsfirst" | ".nullslast"] {"," order}
//! ```
//!
//! As in PostgREST, what follows a complete value is ignored. Every recursion has a limit (B1).

use nodedb_types::limits::FETCH_DEPTH_MAX;

use super::scanner::{Mismatch, Scanned, Scanner};
use super::syntax::{
    Aggregate, Condition, Embedding, Field, Item, Level, Operation, OrderTerm, Part, Selected,
    Step, Test,
};

/// The deepest nesting of `and` and `or`, and the most steps of a JSON path. Both are levels of the statement's tree.
const NESTING_MAX: usize = 32;

const AGGREGATES: [&str; 5] = ["sum", "avg", "count", "max", "min"];

/// Operators of text search, with the function that reads their query.
const SEARCHES: [(&str, &str); 4] = [
    ("fts", "to_tsquery"),
    ("plfts", "plainto_tsquery"),
    ("phfts", "phraseto_tsquery"),
    ("wfts", "websearch_to_tsquery"),
];

/// Operators that take no modifier, with those of SQL.
#[rustfmt::skip]
const PLAIN_OPERATORS: [(&str, &str); 9] = [
    ("neq", "<>"), ("cs", "@>"), ("cd", "<@"), ("ov", "&&"), ("sl", "<<"), ("sr", ">>"), ("nxr", "&<"), ("nxl", "&>"),
    ("adj", "-|-"),
];

/// Operators that take `(any)` or `(all)`. Of two that begin alike, the longer one comes first.
#[rustfmt::skip]
const QUANTIFIED_OPERATORS: [(&str, &str); 9] = [
    ("eq", "="), ("gte", ">="), ("gt", ">"), ("lte", "<="), ("lt", "<"), ("like", "LIKE"), ("ilike", "ILIKE"),
    ("match", "~"), ("imatch", "~*"),
];

#[rustfmt::skip]
const TRUTHS: [(&str, &str); 5] = [
    ("null", "NULL"), ("not_null", "NOT NULL"), ("true", "TRUE"), ("false", "FALSE"), ("unknown", "UNKNOWN"),
];

/// Reads the first word of a table that comes next, and returns its meaning.
fn one_of<T: Copy>(s: &mut Scanner, table: &[(&str, T)]) -> Scanned<T> {
    let found = table.iter().find(|(word, _)| s.word(word).is_ok());
    found.map(|(_, meaning)| *meaning).ok_or(Mismatch)
}

fn dot(s: &mut Scanner) -> Scanned<()> {
    s.labelled("delimiter (.)", |s| s.word("."))
}

fn comma(s: &mut Scanner) -> Scanned<()> {
    s.padded(|s| s.word(","))
}

/// Whether `word` and a dot come next. They are read then.
fn has_prefix(s: &mut Scanner, word: &str) -> bool {
    s.attempt(|s| s.word(word).and_then(|()| dot(s))).is_ok()
}

fn parenthesized<T>(s: &mut Scanner, rule: impl FnOnce(&mut Scanner) -> Scanned<T>) -> Scanned<T> {
    s.word("(")?;
    let inner = rule(s)?;
    s.word(")").map(|()| inner)
}

fn identifier(s: &mut Scanner) -> Scanned<String> {
    let accepts = |own: char| own.is_alphabetic() || own.is_ascii_digit() || "_ $".contains(own);
    Ok(s.some(accepts, &["letter", "digit"])?.trim().to_owned())
}

/// A text in double quotes, in which a backslash protects the next character.
fn quoted(s: &mut Scanner) -> Scanned<String> {
    s.word("\"")?;
    let mut text = String::new();
    loop {
        text += &s.many(|own| !matches!(own, '"' | '\\'), &[]);
        if s.word("\\").is_err() {
            return s.word("\"").map(|()| text);
        }
        text.push(s.any()?);
    }
}

/// A quoted text, or `part`s with hyphens between them.
fn hyphenated(s: &mut Scanner, part: fn(&mut Scanner) -> Scanned<String>) -> Scanned<String> {
    if let Some(text) = s.optional(quoted)? {
        return Ok(text);
    }
    let hyphen = |s: &mut Scanner| {
        if s.is_before("->") {
            Err(Mismatch)
        } else {
            s.word("-")
        }
    };
    Ok(s.list(hyphen, part)?.join("-"))
}

fn name(s: &mut Scanner) -> Scanned<String> {
    s.labelled("field name (* or [a..z0..9_$])", |s| {
        hyphenated(s, identifier)
    })
}

fn index(s: &mut Scanner) -> Scanned<Part> {
    let is_negative = s.word("-").is_ok();
    let digits = s.some(|own| own.is_ascii_digit(), &["digit"])?;
    if !s.is_before(")") {
        s.end_or(&["->", "::", ".", ","])?;
    }
    let index = digits.parse().unwrap_or(i64::MAX);
    Ok(Part::Index(if is_negative { -index } else { index }))
}

fn key(s: &mut Scanner) -> Scanned<Part> {
    let part = |s: &mut Scanner| {
        let text = s.some(|own| !"(-:.,>)".contains(own), &[])?;
        Ok(text.trim().to_owned())
    };
    let label = "any non reserved character different from: .,>()";
    s.labelled(label, |s| hyphenated(s, part)).map(Part::Key)
}

fn path(s: &mut Scanner) -> Scanned<Vec<Step>> {
    let mut steps = Vec::new();
    while let Ok(gives_text) = one_of(s, &[("->>", true), ("->", false)]) {
        if steps.len() == NESTING_MAX {
            return Err(s.fail(&format!("at most {NESTING_MAX} steps in a path")));
        }
        let part = s.attempt(index).or_else(|Mismatch| s.attempt(key))?;
        steps.push(Step { gives_text, part });
    }
    Ok(steps)
}

fn field(s: &mut Scanner) -> Scanned<Field> {
    s.padded(|s| {
        let name = name(s)?;
        path(s).map(|path| Field { name, path })
    })
}

/// The name of a parameter that is no filter: the embeddings that lead to its level, and a last word.
pub(super) fn dotted(s: &mut Scanner) -> Scanned<Vec<String>> {
    s.list(dot, name)
}

/// The name of a filter: the embeddings that lead to its level, and its field.
pub(super) fn filtered(s: &mut Scanner) -> Scanned<(Vec<String>, Field)> {
    let mut names = dotted(s)?;
    let name = names.pop().unwrap_or_default();
    path(s).map(|path| (names, Field { name, path }))
}

/// The value of `columns` or `on_conflict`.
pub(super) fn names(s: &mut Scanner) -> Scanned<Vec<String>> {
    s.list(comma, name)
}

fn alias(s: &mut Scanner) -> Option<String> {
    let rule = |s: &mut Scanner| {
        let alias = name(s)?;
        if s.is_before("::") {
            return Err(Mismatch);
        }
        s.word(":").map(|()| alias)
    };
    s.attempt(rule).ok()
}

fn cast(s: &mut Scanner) -> Scanned<Option<String>> {
    s.optional(|s| s.word("::").and_then(|()| identifier(s)))
}

/// An embedding up to its opening parenthesis.
fn embedding(s: &mut Scanner, is_spread: bool) -> Scanned<Embedding> {
    let alias = if is_spread {
        s.word("...").map(|()| None)?
    } else {
        alias(s)
    };
    let mut embedding = Embedding {
        name: name(s)?,
        alias,
        is_spread,
        ..Embedding::default()
    };
    if embedding.name == "count" && !is_spread {
        return Err(Mismatch);
    }
    for _ in 0..2 {
        match s.optional(|s| s.word("!").and_then(|()| name(s)))? {
            Some(word) if word == "inner" => embedding.is_inner = true,
            Some(word) if word != "left" => _ = embedding.hint.get_or_insert(word),
            _ => {}
        }
    }
    s.peek("(").map(|()| embedding)
}

fn item(s: &mut Scanner) -> Scanned<Item> {
    let end = |s: &mut Scanner| s.end_or(&[")", ","]);
    if s.attempt(|s| s.word("*").and_then(|()| end(s))).is_ok() {
        return Ok(Item::All);
    }
    let alias = alias(s);
    let (field, field_cast, function) = if s.word("count()").is_ok() {
        (None, None, Some("count"))
    } else {
        let function = |s: &mut Scanner| {
            s.word(".")?;
            let function = one_of(s, &AGGREGATES.map(|own| (own, own)))?;
            s.word("()").map(|()| function)
        };
        (Some(field(s)?), cast(s)?, s.attempt(function).ok())
    };
    let cast = cast(s)?;
    end(s)?;
    Ok(Item::Value(Selected {
        alias,
        field,
        cast: field_cast,
        aggregate: function.map(|function| Aggregate { function, cast }),
    }))
}

/// Adds one entry of `select` to `level`, which has `depth` levels above it.
fn entry(s: &mut Scanner, level: &mut Level, depth: u32) -> Scanned<()> {
    let mut start = |is_spread| s.attempt(|s| s.padded(|s| embedding(s, is_spread)));
    match start(true).or_else(|Mismatch| start(false)) {
        Ok(_) if depth == FETCH_DEPTH_MAX => {
            return Err(s.fail(&format!("at most {FETCH_DEPTH_MAX} levels of embedding")));
        }
        Ok(mut embedding) => {
            embedding.level = parenthesized(s, |s| select(s, depth + 1))?;
            level.embeddings.push(embedding);
        }
        Err(Mismatch) => level.items.push(s.padded(item)?),
    }
    Ok(())
}

/// The value of `select`, or the inside of an embedding at `depth`.
pub(super) fn select(s: &mut Scanner, depth: u32) -> Scanned<Level> {
    let mut level = Level::default();
    s.optional(|s| s.list(comma, |s| entry(s, &mut level, depth)))?;
    Ok(level)
}

/// A value that takes the rest of the parameter.
pub(super) fn rest(s: &mut Scanner) -> Scanned<String> {
    Ok(s.many(|_| true, &[]))
}

/// A value that ends at a comma or a closing parenthesis, unless it is in quotes.
fn element(s: &mut Scanner) -> Scanned<String> {
    let whole = s.attempt(|s| quoted(s).and_then(|text| s.end_or(&[",", ")"]).map(|()| text)));
    Ok(whole.unwrap_or_else(|Mismatch| s.many(|own| !",)".contains(own), &[])))
}

/// A value inside `and` or `or`. It can also be an array in braces.
fn operand(s: &mut Scanner) -> Scanned<String> {
    let array = |s: &mut Scanner| {
        s.word("{")?;
        let inner = s.many(|own| !"{}".contains(own), &[]);
        s.word("}").map(|()| format!("{{{inner}}}"))
    };
    s.attempt(array).or_else(|Mismatch| element(s))
}

type ValueRule = fn(&mut Scanner) -> Scanned<String>;

fn comparison(s: &mut Scanner, value: ValueRule, is_quantified: bool) -> Scanned<Operation> {
    let (operator, quantifier) = if is_quantified {
        let operator = one_of(s, &QUANTIFIED_OPERATORS)?;
        let quantifier = |s: &mut Scanner| one_of(s, &[("any", "ANY"), ("all", "ALL")]);
        (operator, s.attempt(|s| parenthesized(s, quantifier)).ok())
    } else {
        (one_of(s, &PLAIN_OPERATORS)?, None)
    };
    dot(s)?;
    value(s).map(|value| Operation::Compare {
        operator,
        quantifier,
        value,
    })
}

fn search(s: &mut Scanner, value: ValueRule) -> Scanned<Operation> {
    let function = one_of(s, &SEARCHES)?;
    let language = s.attempt(|s| parenthesized(s, identifier)).ok();
    dot(s)?;
    value(s).map(|query| Operation::Search {
        function,
        language,
        query,
    })
}

fn operation(s: &mut Scanner, value: ValueRule) -> Scanned<Operation> {
    if has_prefix(s, "in") {
        s.padded(|s| s.word("("))?;
        let elements = s.list(|s| s.word(","), element)?;
        return s.padded(|s| s.word(")")).map(|()| Operation::In(elements));
    }
    if has_prefix(s, "is") {
        return s.labelled("isVal: (null, not_null, true, false, unknown)", |s| {
            let found = (TRUTHS.iter()).find(|(word, _)| s.attempt(|s| s.keyword(word)).is_ok());
            found.map(|(_, truth)| Operation::Is(truth)).ok_or(Mismatch)
        });
    }
    if has_prefix(s, "isdistinct") {
        return value(s).map(Operation::IsDistinct);
    }
    s.attempt(|s| search(s, value))
        .or_else(|Mismatch| s.attempt(|s| comparison(s, value, false)))
        .or_else(|Mismatch| s.attempt(|s| comparison(s, value, true)))
}

/// An operator with its value, which the rule `value` reads.
pub(super) fn test(s: &mut Scanner, value: ValueRule) -> Scanned<Test> {
    let is_negated = has_prefix(s, "not");
    let operation = s.labelled("operator (eq, gt, ...)", |s| operation(s, value))?;
    Ok(Test {
        is_negated,
        operation,
    })
}

/// A filter or a group, inside of `depth` groups.
pub(super) fn condition(s: &mut Scanner, depth: usize) -> Scanned<Condition> {
    let filter = |s: &mut Scanner| {
        let field = field(s)?;
        dot(s)?;
        test(s, operand).map(|test| Condition::Filter(field, test))
    };
    if let Ok(filter) = s.attempt(filter) {
        return Ok(filter);
    }
    let is_negated = s.labelled("negation operator (not)", |s| Ok(has_prefix(s, "not")))?;
    let is_or = s.labelled("logic operator (and, or)", |s| {
        one_of(s, &[("and", false), ("or", true)])
    })?;
    if depth == NESTING_MAX {
        return Err(s.fail(&format!("at most {NESTING_MAX} levels of conditions")));
    }
    s.padded(|s| s.word("("))?;
    let parts = s.list(comma, |s| condition(s, depth + 1))?;
    s.padded(|s| s.word(")"))?;
    Ok(Condition::Group {
        is_negated,
        is_or,
        parts,
    })
}

fn order_term(s: &mut Scanner, is_embedded: bool) -> Scanned<OrderTerm> {
    let (embedding, field) = if is_embedded {
        (Some(name(s)?), parenthesized(s, field)?)
    } else {
        (None, field(s)?)
    };
    let mut suffix =
        |table: [(&str, bool); 2]| s.attempt(|s| dot(s).and_then(|()| one_of(s, &table))).ok();
    let is_descending = suffix([("asc", false), ("desc", true)]) == Some(true);
    let nulls_first = suffix([("nullsfirst", true), ("nullslast", false)]);
    s.end_or(&[","])?;
    Ok(OrderTerm {
        embedding,
        field,
        is_descending,
        nulls_first,
    })
}

/// The value of `order`.
pub(super) fn order(s: &mut Scanner) -> Scanned<Vec<OrderTerm>> {
    let term = |s: &mut Scanner| {
        let embedded = s.attempt(|s| order_term(s, true));
        embedded.or_else(|Mismatch| order_term(s, false))
    };
    s.list(|s| s.word(","), |s| s.padded(term))
}
