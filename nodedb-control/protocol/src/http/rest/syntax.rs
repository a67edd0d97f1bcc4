//! The parsed form of a query string: a tree with one [`Level`] for the resource of the path, and one for each embedding.

/// What a request asks of one table, view or function.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Level {
    pub items: Vec<Item>,
    pub embeddings: Vec<Embedding>,
    /// A row must satisfy all of these.
    pub conditions: Vec<Condition>,
    pub order: Vec<OrderTerm>,
    pub range: Range,
}

/// An item of `select` that is no embedding.
#[derive(Debug, PartialEq)]
pub(super) enum Item {
    /// `*`
    All,
    Value(Selected),
}

/// `alias:field::cast.aggregate()::cast`
#[derive(Debug, PartialEq)]
pub(super) struct Selected {
    pub alias: Option<String>,
    /// `None` for `count()`.
    pub field: Option<Field>,
    pub cast: Option<String>,
    pub aggregate: Option<Aggregate>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Aggregate {
    pub function: &'static str,
    pub cast: Option<String>,
}

/// `alias:name!hint!inner(…)`, or the spread `...name(…)`.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Embedding {
    pub name: String,
    pub alias: Option<String>,
    pub hint: Option<String>,
    pub is_inner: bool,
    pub is_spread: bool,
    pub level: Level,
}

impl Embedding {
    /// The name of the embedding in the result.
    pub(super) fn key(&self) -> &str {
        self.alias.as_ref().unwrap_or(&self.name)
    }
}

impl Level {
    /// The position of the embedding that a parameter means by `name`. An alias wins over the name of a table.
    pub(super) fn embedding(&self, name: &str) -> Option<usize> {
        let all = || self.embeddings.iter();
        let by_key = all().position(|own| own.key() == name);
        by_key.or_else(|| all().position(|own| own.name == name))
    }
}

/// A column or a computed field, and a path into its value.
#[derive(Debug, PartialEq)]
pub(super) struct Field {
    pub name: String,
    pub path: Vec<Step>,
}

impl Field {
    /// The name of the field in a result: the last key of its path, or else its column.
    pub(super) fn label(&self) -> &str {
        let key = self.path.iter().rev().find_map(|step| match &step.part {
            Part::Key(key) => Some(key),
            Part::Index(_) => None,
        });
        key.unwrap_or(&self.name)
    }
}

/// `->part`, or `->>part` if it gives a text.
#[derive(Debug, PartialEq)]
pub(super) struct Step {
    pub gives_text: bool,
    pub part: Part,
}

#[derive(Debug, PartialEq)]
pub(super) enum Part {
    Key(String),
    Index(i64),
}

#[derive(Debug, PartialEq)]
pub(super) enum Condition {
    Filter(Field, Test),
    /// `and(…)` or `or(…)`.
    Group {
        is_negated: bool,
        is_or: bool,
        parts: Vec<Condition>,
    },
}

#[derive(Debug, PartialEq)]
pub(super) struct Test {
    pub is_negated: bool,
    pub operation: Operation,
}

#[derive(Debug, PartialEq)]
pub(super) enum Operation {
    /// `operator` is SQL's, and `quantifier` is `ANY` or `ALL`.
    Compare {
        operator: &'static str,
        quantifier: Option<&'static str>,
        value: String,
    },
    In(Vec<String>),
    /// The words after SQL's `IS`.
    Is(&'static str),
    IsDistinct(String),
    /// `function` turns the query into a `tsquery`.
    Search {
        function: &'static str,
        language: Option<String>,
        query: String,
    },
}

#[derive(Debug, PartialEq)]
pub(super) struct OrderTerm {
    /// The embedding that has the field, unless it is one of the level's own.
    pub embedding: Option<String>,
    pub field: Field,
    pub is_descending: bool,
    pub nulls_first: Option<bool>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Range {
    pub offset: i64,
    pub limit: Option<i64>,
}
