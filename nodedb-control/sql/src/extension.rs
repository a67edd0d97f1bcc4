//! Clauses of queries and writes for which sqlparser's tree has no field.
//!
//! Each is a typed value here. It is carried by a node of the tree, so that a copy of a subtree cannot lose it. That node
//! is a [`Tag`]: it has a kind of quotes that the tokenizer does not know, so no text can produce it. Only this crate makes
//! tags, and only this module reads them. The binder and the printer use the functions below.
//!
//! | clause | carried by | read with |
//! |---|---|---|
//! | `BETWEEN SYMMETRIC` | the lower bound | [`lower_bound`] |
//! | `JOIN … USING (…) AS x` | the list of columns | [`using`] |
//! | `ASOF [LEFT] JOIN` | the match condition | [`is_left_asof`] |
//! | `FOR NO KEY UPDATE`, `FOR KEY SHARE`, `OF a, b` | the name after `OF` | [`row_lock`] |
//! | `EXCLUDE` in a window frame | the window's base name | [`window_base`] |
//! | `OVERRIDING … VALUE` | the list of columns | [`insert_columns`] |
//! | `ON CONFLICT (expression) WHERE …` | the conflict target | [`arbiter`] |
//! | `SET a[expression] = …` | a part of the target's name | [`subscript_of`], [`slice_of`] |
//! | `ONLY table` | `with_ordinality` of a table without arguments | [`is_only`] |
//! | `UNSET field` | the assigned value | [`is_unset`] |
//! | `VARIADIC` before an argument | the argument | [`variadic`] |
//! | a user-defined prefix operator | the left operand | [`crate::operator::is_prefix`] |
//! | `ORDER BY … USING ~<~` | `WITH FILL` of the sort key | [`sort_operator`] |
//! | `EXPLAIN WHY key` | an option of sqlparser's `EXPLAIN` | [`explained_row`] |
//! | `GRAPH_TABLE (… MATCH …)` | the argument of a function in `FROM` | [`graph_table`] |
//! | `SEARCH`, `CYCLE` | the settings of the `WITH` query | [`clauses::Search`], [`clauses::Cycle`] |
//! | `ROWS FROM`, `CAST(…)` and its like in `FROM` | a join of calls; the argument of a call | [`clauses::RowsFrom`], [`clauses::TableCall`] |
//! | `TABLESAMPLE`, `GROUP BY DISTINCT`, `CURRENT OF` | the sample, a modifier, the condition | [`clauses`] |
//! | `SUMMARIZE` | the sample of a subquery in `FROM` | [`clauses::summarized`] |
//! | `FOR SYSTEM_TIME`, `FOR PORTION OF`, `DELETE HISTORY` | the version of a table | [`crate::temporal`] |

pub mod clauses;
pub mod graph_table;
mod pattern;
pub mod temporal;

use sqlparser::ast::{
    self, ConflictTarget, Expr, FunctionArg, FunctionArgExpr, FunctionArgOperator, Ident,
    LockClause, LockType, ObjectName, ObjectNamePart, ObjectNamePartFunction, WindowSpec,
};
use sqlparser::tokenizer::Token;

use crate::name::{ident, lowered};

pub use pattern::graph_table;
pub(crate) use pattern::graph_table_argument;

const TAG_QUOTE: char = '`';

/// Whether a table reference is written as `ONLY name`, which excludes the table's partitions.
pub fn is_only(factor: &ast::TableFactor) -> bool {
    matches!(
        factor,
        ast::TableFactor::Table {
            args: None,
            with_ordinality: true,
            ..
        }
    )
}

/// A marker on a syntax node that carries a clause for which sqlparser's tree has no field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tag {
    Symmetric,
    UsingAlias,
    InnerAsOf,
    LeftAsOf,
    KeyLock,
    Exclude(Exclusion),
    Overriding(Overriding),
    Arbiter,
    Unset,
    Variadic,
    NoOperand,
    GraphTable,
    Subscript,
    Why,
    Temporal,
    Search,
    Cycle,
    RowsFrom,
    SpecialCall,
    CurrentOf,
    Summarize,
    Sort(SortOperator),
}

impl Tag {
    /// What sqlparser's own formatting shows in a message.
    fn words(self) -> &'static str {
        match self {
            Tag::Symmetric => "SYMMETRIC",
            Tag::UsingAlias => "AS",
            Tag::InnerAsOf => "ASOF",
            Tag::LeftAsOf => "ASOF LEFT",
            Tag::KeyLock => "KEY",
            Tag::Exclude(exclusion) => exclusion.words(),
            Tag::Overriding(overriding) => overriding.words(),
            Tag::Arbiter => "ON CONFLICT",
            Tag::Unset => "UNSET",
            Tag::Variadic => "VARIADIC",
            Tag::NoOperand => "NONE",
            Tag::GraphTable => "MATCH",
            Tag::Subscript => "[]",
            Tag::Why => "WHY",
            Tag::Temporal => "SYSTEM_TIME",
            Tag::Search => "SEARCH",
            Tag::Cycle => "CYCLE",
            Tag::RowsFrom => "ROWS FROM",
            Tag::SpecialCall => "CALL",
            Tag::CurrentOf => "CURRENT OF",
            Tag::Summarize => "SUMMARIZE",
            Tag::Sort(operator) => operator.symbol(),
        }
    }

    pub(crate) fn ident(self) -> Ident {
        Ident::with_quote(TAG_QUOTE, self.words())
    }

    pub(crate) fn expr(self) -> Expr {
        Expr::Identifier(self.ident())
    }

    fn is(self, node: &Ident) -> bool {
        node.quote_style == Some(TAG_QUOTE) && node.value == self.words()
    }

    pub(crate) fn is_expr(self, node: &Expr) -> bool {
        matches!(node, Expr::Identifier(node) if self.is(node))
    }

    fn is_name(self, node: &ObjectName) -> bool {
        matches!(&node.0[..], [ObjectNamePart::Identifier(node)] if self.is(node))
    }
}

/// An operator of `ORDER BY … USING` other than `<` and `>`, which are `ASC` and `DESC`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SortOperator(&'static str);

impl SortOperator {
    const ALL: [SortOperator; 4] = [
        SortOperator("~<~"),
        SortOperator("~>~"),
        SortOperator("*<"),
        SortOperator("*>"),
    ];

    pub fn named(symbol: &str) -> Option<SortOperator> {
        SortOperator::ALL.into_iter().find(|own| own.0 == symbol)
    }

    pub fn symbol(self) -> &'static str {
        self.0
    }

    pub fn is_descending(self) -> bool {
        self.0.contains('>')
    }

    /// Whether it orders rows by their images. The others order texts by their bytes.
    pub fn is_of_rows(self) -> bool {
        self.0.starts_with('*')
    }

    pub(crate) fn token(self) -> Token {
        Token::make_word(self.0, Some(TAG_QUOTE))
    }
}

/// Returns the operator after `USING` in a sort key. The key's `asc` has the direction of that operator.
pub fn sort_operator(key: &ast::OrderByExpr) -> Option<SortOperator> {
    let tag = key.with_fill.as_ref()?.from.as_ref()?;
    let mut all = SortOperator::ALL.into_iter();
    all.find(|own| Tag::Sort(*own).is_expr(tag))
}

pub(crate) fn symmetric(low: Expr) -> Expr {
    Expr::Tuple(vec![Tag::Symmetric.expr(), low])
}

/// Returns the lower bound of a `BETWEEN`, and whether it is `BETWEEN SYMMETRIC`. The parser packs both into the `low`
/// operand, because sqlparser's tree has no field for `SYMMETRIC`.
pub fn lower_bound(low: &Expr) -> (&Expr, bool) {
    match low {
        Expr::Tuple(pair) if pair.len() == 2 && Tag::Symmetric.is_expr(&pair[0]) => {
            (&pair[1], true)
        }
        low => (low, false),
    }
}

/// Builds the syntax tree of `EXPLAIN WHY key query`.
pub fn explain_why(key: Expr, query: ast::Statement) -> ast::Statement {
    ast::Statement::Explain {
        describe_alias: ast::DescribeAlias::Explain,
        analyze: false,
        verbose: false,
        query_plan: false,
        estimate: false,
        statement: Box::new(query),
        format: None,
        options: Some(vec![ast::UtilityOption {
            name: Tag::Why.ident(),
            arg: Some(key),
        }]),
    }
}

/// Returns the `key` and `query` of `EXPLAIN WHY key query`, or `None` for any other statement. `key` is the primary
/// key of the row to explain.
pub fn explained_row(statement: &ast::Statement) -> Option<(&Expr, &ast::Query)> {
    let ast::Statement::Explain {
        statement,
        options: Some(options),
        ..
    } = statement
    else {
        return None;
    };
    match (&options[..], &**statement) {
        ([why], ast::Statement::Query(query)) if Tag::Why.is(&why.name) => {
            Some((why.arg.as_ref()?, query))
        }
        _ => None,
    }
}

pub(crate) fn as_variadic(operand: Expr) -> Expr {
    Expr::Tuple(vec![Tag::Variadic.expr(), operand])
}

/// Returns the expression after `VARIADIC`, or `None` if the argument is not marked `VARIADIC`.
pub fn variadic(argument: &Expr) -> Option<&Expr> {
    match argument {
        Expr::Tuple(pair) if pair.len() == 2 && Tag::Variadic.is_expr(&pair[0]) => Some(&pair[1]),
        _ => None,
    }
}

pub(crate) fn using_list(mut columns: Vec<Ident>, alias: Option<Ident>) -> ast::JoinConstraint {
    columns.extend(
        alias
            .into_iter()
            .flat_map(|alias| [Tag::UsingAlias.ident(), alias]),
    );
    ast::JoinConstraint::Using(columns.into_iter().map(ObjectName::from).collect())
}

pub(crate) fn asof_join(is_left: bool, constraint: ast::JoinConstraint) -> ast::JoinOperator {
    let tag = if is_left {
        Tag::LeftAsOf
    } else {
        Tag::InnerAsOf
    };
    ast::JoinOperator::AsOf {
        match_condition: tag.expr(),
        constraint,
    }
}

/// Splits the list of a `JOIN … USING` clause into its columns and its optional alias.
pub fn using(list: &[ObjectName]) -> (&[ObjectName], Option<&ObjectName>) {
    match list {
        [columns @ .., tag, alias] if Tag::UsingAlias.is_name(tag) => (columns, Some(alias)),
        columns => (columns, None),
    }
}

/// Decodes the kind of an `ASOF JOIN`: true for a left join, false for an inner join. The parser stores the kind in
/// `match_condition`. Returns `None` if that holds a real `MATCH_CONDITION` clause instead.
pub fn is_left_asof(match_condition: &Expr) -> Option<bool> {
    let is_left = Tag::LeftAsOf.is_expr(match_condition);
    (is_left || Tag::InnerAsOf.is_expr(match_condition)).then_some(is_left)
}

/// The strength of a row lock. The variants are ordered from strongest to weakest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockStrength {
    Update,
    NoKeyUpdate,
    Share,
    KeyShare,
}

pub(crate) fn lock_clause(
    strength: LockStrength,
    tables: Vec<Ident>,
    nonblock: Option<ast::NonBlock>,
) -> LockClause {
    let (lock_type, is_of_key) = match strength {
        LockStrength::Update => (LockType::Update, false),
        LockStrength::NoKeyUpdate => (LockType::Update, true),
        LockStrength::Share => (LockType::Share, false),
        LockStrength::KeyShare => (LockType::Share, true),
    };
    let tag = is_of_key.then(|| Tag::KeyLock.ident());
    let names: Vec<Ident> = tag.into_iter().chain(tables).collect();
    let of = (!names.is_empty()).then(|| names.into());
    LockClause {
        lock_type,
        of,
        nonblock,
    }
}

/// Returns the strength of a locking clause such as `FOR UPDATE`, and the tables in its `OF` list.
pub fn row_lock(clause: &LockClause) -> (LockStrength, Vec<&Ident>) {
    let parts = clause.of.iter().flat_map(|name| &name.0);
    let mut tables = parts.filter_map(ObjectNamePart::as_ident).peekable();
    let is_of_key = tables.next_if(|first| Tag::KeyLock.is(first)).is_some();
    let strength = match (clause.lock_type, is_of_key) {
        (LockType::Update, false) => LockStrength::Update,
        (LockType::Update, true) => LockStrength::NoKeyUpdate,
        (LockType::Share, false) => LockStrength::Share,
        (LockType::Share, true) => LockStrength::KeyShare,
    };
    (strength, tables.collect())
}

/// The `EXCLUDE` clause of a window function's frame, such as `EXCLUDE CURRENT ROW`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exclusion {
    NoOthers,
    CurrentRow,
    Group,
    Ties,
}

impl Exclusion {
    pub(crate) const ALL: [Exclusion; 4] =
        [Self::NoOthers, Self::CurrentRow, Self::Group, Self::Ties];

    pub(crate) fn words(self) -> &'static str {
        match self {
            Exclusion::NoOthers => "EXCLUDE NO OTHERS",
            Exclusion::CurrentRow => "EXCLUDE CURRENT ROW",
            Exclusion::Group => "EXCLUDE GROUP",
            Exclusion::Ties => "EXCLUDE TIES",
        }
    }

    /// Encodes this `EXCLUDE` clause and the optional name of the base window into one token. The token goes where
    /// sqlparser expects the base window's name.
    pub(crate) fn with_base(self, base: Option<&Ident>) -> Token {
        let base = base.map(lowered).unwrap_or_default();
        Token::make_word(&format!("{}{base}", self.words()), Some(TAG_QUOTE))
    }
}

/// Returns two optional parts of a window definition: the named window that it extends (`w` in `OVER (w ORDER BY x)`),
/// and its frame's `EXCLUDE` clause.
pub fn window_base(window: &WindowSpec) -> (Option<Ident>, Option<Exclusion>) {
    let name = window.window_name.as_ref();
    let tag = name.filter(|name| name.quote_style == Some(TAG_QUOTE));
    let found = tag.and_then(|tag| {
        let with =
            |exclusion: Exclusion| Some((tag.value.strip_prefix(exclusion.words())?, exclusion));
        let (base, exclusion) = Exclusion::ALL.into_iter().find_map(with)?;
        let base = (!base.is_empty()).then(|| Ident {
            span: tag.span,
            ..ident(base)
        });
        Some((base, Some(exclusion)))
    });
    found.unwrap_or((name.cloned(), None))
}

/// Returns the `window_name` to use once the named window `w` in `OVER (w …)` has been inlined. The parser also stores
/// the frame's `EXCLUDE` clause in that field, so the result keeps only that clause, if there is one.
pub fn without_base(window: &WindowSpec) -> Option<Ident> {
    let (_, exclusion) = window_base(window);
    exclusion.map(|exclusion| Tag::Exclude(exclusion).ident())
}

/// The `OVERRIDING` clause of an `INSERT`. It decides whether an identity column takes the given value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overriding {
    /// `OVERRIDING SYSTEM VALUE`: the given value is used, even in a `GENERATED ALWAYS` column.
    System,
    /// `OVERRIDING USER VALUE`: the given value is ignored, and the sequence supplies one.
    User,
}

impl Overriding {
    pub(crate) fn words(self) -> &'static str {
        match self {
            Overriding::System => "OVERRIDING SYSTEM VALUE",
            Overriding::User => "OVERRIDING USER VALUE",
        }
    }

    /// Encodes this `OVERRIDING` clause in the column list of an `INSERT`, because sqlparser's tree has no field for it.
    pub fn add_to(self, columns: &mut Vec<ObjectName>) {
        columns.push(Tag::Overriding(self).ident().into());
    }
}

/// Splits the parsed column list of an `INSERT` into the actual columns and the `OVERRIDING` clause that is encoded in the
/// list.
pub fn insert_columns(list: &[ObjectName]) -> (&[ObjectName], Option<Overriding>) {
    let found = list.split_last().and_then(|(last, columns)| {
        let mut both = [Overriding::System, Overriding::User].into_iter();
        let overriding = both.find(|clause| Tag::Overriding(*clause).is_name(last))?;
        Some((columns, Some(overriding)))
    });
    found.unwrap_or((list, None))
}

/// The part of an `INSERT` between `ON CONFLICT` and `DO`. It selects the unique index or constraint whose conflicts
/// are handled.
pub enum Arbiter<'a> {
    Columns(&'a [Ident]),
    /// `ON CONFLICT (columns) [WHERE condition]`: selects a unique index by its columns or expressions. A partial index
    /// matches only if the condition implies the index's predicate.
    Index(Vec<&'a Expr>, Option<&'a Expr>),
    Constraint(&'a ObjectName),
}

pub(crate) fn index_arbiter(elements: Vec<Expr>, condition: Option<Expr>) -> ConflictTarget {
    let elements = elements.into_iter().map(FunctionArgExpr::Expr);
    let condition = condition.map(|condition| FunctionArg::Named {
        name: Ident::new("WHERE"),
        arg: FunctionArgExpr::Expr(condition),
        operator: FunctionArgOperator::RightArrow,
    });
    let node = ObjectNamePartFunction {
        name: Tag::Arbiter.ident(),
        args: elements
            .map(FunctionArg::Unnamed)
            .chain(condition)
            .collect(),
    };
    ConflictTarget::OnConstraint(ObjectName(vec![ObjectNamePart::Function(node)]))
}

pub fn arbiter(target: &ConflictTarget) -> Arbiter<'_> {
    let name = match target {
        ConflictTarget::Columns { columns, .. } => return Arbiter::Columns(columns),
        ConflictTarget::OnConstraint(name) => name,
    };
    let [ObjectNamePart::Function(node)] = &name.0[..] else {
        return Arbiter::Constraint(name);
    };
    let (mut elements, mut condition) = (Vec::new(), None);
    for argument in &node.args {
        match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(element)) => elements.push(element),
            FunctionArg::Named {
                arg: FunctionArgExpr::Expr(given),
                ..
            } => condition = Some(given),
            _ => {}
        }
    }
    Arbiter::Index(elements, condition)
}

pub(crate) fn subscript(position: Expr) -> ObjectNamePart {
    ObjectNamePart::Function(ObjectNamePartFunction {
        name: Tag::Subscript.ident(),
        args: vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(position))],
    })
}

/// Returns the subscript `i` if `part` is the `[i]` of an assignment target, as in `SET a[i] = …`. Returns `None` for a
/// constant subscript or any other part.
pub fn subscript_of(part: &ObjectNamePart) -> Option<&Expr> {
    match part {
        ObjectNamePart::Function(node) if Tag::Subscript.is(&node.name) => match &node.args[..] {
            [FunctionArg::Unnamed(FunctionArgExpr::Expr(position))] => Some(position),
            _ => None,
        },
        _ => None,
    }
}

pub(crate) fn slice(bounds: [Option<Expr>; 2]) -> ObjectNamePart {
    let argument = |bound: Option<Expr>| {
        FunctionArg::Unnamed(bound.map_or(FunctionArgExpr::Wildcard, FunctionArgExpr::Expr))
    };
    ObjectNamePart::Function(ObjectNamePartFunction {
        name: Tag::Subscript.ident(),
        args: bounds.map(argument).into(),
    })
}

/// Returns the two bounds if `part` is the array slice of an assignment target, as in `SET a[2:5] = …`. An omitted
/// bound is `None`.
pub fn slice_of(part: &ObjectNamePart) -> Option<[Option<&Expr>; 2]> {
    let bounds: &[FunctionArg; 2] = match part {
        ObjectNamePart::Function(node) if Tag::Subscript.is(&node.name) => {
            node.args[..].try_into().ok()?
        }
        _ => return None,
    };
    Some(bounds.each_ref().map(|bound| match bound {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(bound)) => Some(bound),
        _ => None,
    }))
}

/// Whether the assigned `value` is the marker for `UNSET`, which removes a field from a document.
pub fn is_unset(value: &Expr) -> bool {
    Tag::Unset.is_expr(value)
}
