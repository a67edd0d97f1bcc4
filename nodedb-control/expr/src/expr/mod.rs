//! The one expression engine: typed expressions and how they are evaluated over Arrow batches.
//!
//! The binder makes [`Expr`]s whose every node has a PostgreSQL type and whose casts are explicit,
//! so nothing below it guesses. [`eval`] evaluates them; the short path, the cores (through
//! [`compiled`]), the writes and DataFusion (through `executor::opaque`) all use that evaluator, so
//! an expression has one meaning everywhere.

pub mod call;
mod clone;
pub mod compiled;
pub(crate) mod equivalence;
pub mod eval;
pub mod fold;
pub mod folding;
pub mod list;
pub mod partition;
pub mod quantified;
pub mod rel;
pub mod simple;
pub(crate) mod volatile;

use std::fmt;
use std::sync::Arc;

use nodedb_types::{DataType, RoleId, Value, budget};

use self::rel::Subquery;
use crate::catalog::environment::RandomCounter;
use crate::catalog::lookup::SharedLookup;
use crate::catalog::{Sequences, Sessions};
use crate::function::Function;
use crate::function::caught::TRY;
use crate::function::compare::CompareOp;
use crate::routine::Callee;
use list::ConstantSet;

/// Identifies one column of one relation in a statement. In a compiled expression, it is instead the column's position in
/// the input batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ColumnId(pub u32);

impl fmt::Debug for ColumnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}", self.0)
    }
}

/// A literal or parameter whose type is not yet determined by its context.
#[derive(Clone, Debug, PartialEq)]
pub enum Unknown {
    Null,
    /// A string literal, with its position in the statement. The position is 0 if it is not known.
    Text(String, u32),
    Parameter(usize),
}

/// The state that volatile functions such as `random()` and `nextval` need besides their arguments. All calls in one
/// statement share it.
pub struct State {
    pub random: RandomCounter,
    pub sessions: Arc<dyn Sessions>,
    /// The role whose privileges apply when a function acts on another session, for example to cancel its statement.
    pub role: RoleId,
    pub sequences: Option<Arc<dyn Sequences>>,
}

/// A typed expression. The operands of comparisons, the branches of `CASE` and the arguments of calls are already cast to
/// the required types.
pub enum Expr {
    Column {
        id: ColumnId,
        data_type: DataType,
        /// Whether the column belongs to an enclosing query, which makes this a correlated reference.
        outer: bool,
    },
    Constant(Value, DataType),
    Parameter(usize, DataType),
    /// A literal or parameter that has no type yet. It occurs only inside the binder.
    Unknown(Unknown),
    Call {
        function: &'static Function,
        arguments: Vec<Expr>,
        returns: DataType,
    },
    /// A call of a volatile function, such as `random()` or `nextval`. The state that it needs, such as access to
    /// sequences, is filled in for each execution of the plan.
    Volatile {
        function: &'static Function,
        arguments: Vec<Expr>,
        returns: DataType,
        state: Option<Arc<State>>,
    },
    /// A call of a function that reads the catalog, such as a privilege check. The node carries the catalog snapshot to
    /// read. Cores do not evaluate it.
    Access {
        function: &'static Function,
        arguments: Vec<Expr>,
        returns: DataType,
        lookup: SharedLookup,
    },
    /// A call of a routine: a user-defined function, or a built-in one that needs the session, such as `pg_sleep`.
    /// The session runs it, so only the evaluator in [`call`] can handle this node.
    Routine {
        callee: Arc<Callee>,
        arguments: Vec<Expr>,
    },
    Compare(CompareOp, Box<Expr>, Box<Expr>),
    /// `a IS NOT DISTINCT FROM b`: an equality test in which NULL equals NULL, and whose result is never NULL.
    Same(Box<Expr>, Box<Expr>),
    And(Vec<Expr>),
    Or(Vec<Expr>),
    Not(Box<Expr>),
    IsNull(Box<Expr>),
    /// `operand IN (list)`. The operand and the items have the same type.
    InList(Box<Expr>, Vec<Expr>),
    /// An [`Expr::InList`] with many constants, converted to a set once their values are known.
    InSet(Box<Expr>, Arc<ConstantSet>),
    /// Tests whether a value (the first expression) is an element of an array (the second), as in `x = ANY (array)`. The
    /// elements have the same type as the value.
    InArray(Box<Expr>, Box<Expr>),
    Case {
        branches: Vec<(Expr, Expr)>,
        otherwise: Box<Expr>,
        data_type: DataType,
    },
    Coalesce(Vec<Expr>, DataType),
    Cast {
        operand: Box<Expr>,
        to: DataType,
        /// Whether the cast is explicit. An explicit cast truncates a value that is too long, whereas an assignment cast
        /// fails.
        explicit: bool,
    },
    Subquery(Box<Subquery>),
    /// Binds a value for reuse, like `let`. The first expression is evaluated once. The second expression gives the result,
    /// and can refer to the first one's value through `Expr::Shared`.
    With(Box<Expr>, Box<Expr>),
    /// A reference to the value that the innermost enclosing [`Expr::With`] computes.
    Shared(DataType),
}

/// The operands of an expression by `&` or `&mut`. Every statement walks over its expressions, so this allocates nothing.
macro_rules! operands {
    ($expr:expr, $($by:tt)+) => {{
        budget::tick();
        let (mut first, mut list, mut pairs, mut last) = (None, None, None, None);
        match $expr {
            Expr::Column { .. } | Expr::Constant(..) | Expr::Parameter(..) | Expr::Unknown(_) => {}
            Expr::Shared(_) => {}
            Expr::Call { arguments, .. }
            | Expr::Volatile { arguments, .. }
            | Expr::Routine { arguments, .. }
            | Expr::Access { arguments, .. } => list = Some(arguments),
            Expr::Compare(_, l, r) | Expr::Same(l, r) | Expr::InArray(l, r) | Expr::With(l, r) => {
                (first, last) = (Some($($by)+ **l), Some($($by)+ **r));
            }
            Expr::And(terms) | Expr::Or(terms) | Expr::Coalesce(terms, _) => list = Some(terms),
            Expr::Not(e) | Expr::IsNull(e) | Expr::InSet(e, _) | Expr::Cast { operand: e, .. } => {
                first = Some($($by)+ **e);
            }
            Expr::InList(e, items) => (first, list) = (Some($($by)+ **e), Some(items)),
            Expr::Case { branches, otherwise, .. } => {
                (pairs, last) = (Some(branches), Some($($by)+ **otherwise));
            }
            Expr::Subquery(subquery) => first = ($($by)+ subquery.operand).into_iter().next(),
        }
        let pairs = pairs.into_iter().flatten().flat_map(|(condition, result)| [condition, result]);
        first.into_iter().chain(list.into_iter().flatten()).chain(pairs).chain(last)
    }};
}

impl Expr {
    pub fn data_type(&self) -> DataType {
        match self {
            Expr::Column { data_type, .. }
            | Expr::Constant(_, data_type)
            | Expr::Parameter(_, data_type)
            | Expr::Call {
                returns: data_type, ..
            }
            | Expr::Volatile {
                returns: data_type, ..
            }
            | Expr::Access {
                returns: data_type, ..
            }
            | Expr::Case { data_type, .. }
            | Expr::Coalesce(_, data_type)
            | Expr::Shared(data_type)
            | Expr::Cast { to: data_type, .. } => data_type.unrounded(),
            Expr::Routine { callee, .. } => callee.returns,
            Expr::Unknown(_) => DataType::Text(None),
            Expr::Compare(..)
            | Expr::Same(..)
            | Expr::And(_)
            | Expr::Or(_)
            | Expr::Not(_)
            | Expr::IsNull(_)
            | Expr::InList(..)
            | Expr::InSet(..)
            | Expr::InArray(..) => DataType::Bool,
            Expr::Subquery(subquery) => subquery.data_type(),
            Expr::With(_, body) => body.data_type(),
        }
    }

    pub fn is_unknown(&self) -> bool {
        matches!(self, Expr::Unknown(_))
    }

    pub fn column(id: ColumnId, data_type: DataType) -> Expr {
        Expr::Column {
            id,
            data_type: data_type.unrounded(),
            outer: false,
        }
    }

    pub fn bool(value: bool) -> Expr {
        Expr::Constant(Value::Bool(value), DataType::Bool)
    }

    pub fn negate(self) -> Expr {
        match self {
            Expr::Not(inner) => *inner,
            other => Expr::Not(Box::new(other)),
        }
    }

    /// Combines the conditions `terms` with `AND`. Returns the constant `true` if the list is empty.
    pub fn all(mut terms: Vec<Expr>) -> Expr {
        match terms.len() {
            0 => Expr::bool(true),
            1 => terms.remove(0),
            _ => Expr::And(terms),
        }
    }

    /// Splits a condition at its `AND`s: `a AND (b AND c)` gives `[a, b, c]`. The constant `true` gives an empty list.
    pub fn conjuncts(self) -> Vec<Expr> {
        match self {
            Expr::And(terms) => terms.into_iter().flat_map(Expr::conjuncts).collect(),
            Expr::Constant(Value::Bool(true), _) => Vec::new(),
            other => vec![other],
        }
    }

    /// Returns `try(self)`, which is NULL where the expression fails ([`TRY`]).
    pub fn into_try(self) -> Expr {
        Expr::Call {
            function: &TRY,
            returns: self.data_type(),
            arguments: vec![self],
        }
    }

    /// If the expression is `try(e)`, returns `e`.
    pub fn tried(&self) -> Option<&Expr> {
        self.argument_of(&TRY)
    }

    /// If the expression is a call of `called`, returns its first argument.
    pub fn argument_of(&self, called: &Function) -> Option<&Expr> {
        match self {
            Expr::Call {
                function,
                arguments,
                ..
            } if std::ptr::eq(*function, called) => arguments.first(),
            _ => None,
        }
    }

    pub fn constant(&self) -> Option<&Value> {
        match self {
            Expr::Constant(value, _) => Some(value),
            _ => None,
        }
    }

    /// Returns the expression without its outer lossless casts. For an `integer` column `n`, `n::bigint` gives `n`.
    pub fn without_widening(&self) -> &Expr {
        match self {
            Expr::Cast { operand, to, .. }
                if crate::coercion::is_lossless(operand.data_type(), *to) =>
            {
                operand.without_widening()
            }
            other => other,
        }
    }

    /// Returns the column's id if the expression is just a column reference. Lossless casts around it, such as from
    /// `integer` to `bigint`, are ignored.
    pub fn as_column(&self) -> Option<ColumnId> {
        match self.without_widening() {
            Expr::Column { id, .. } => Some(*id),
            _ => None,
        }
    }

    /// Returns both columns if the expression is an equality of two columns.
    pub fn equated(&self) -> Option<(ColumnId, ColumnId)> {
        match self {
            Expr::Compare(CompareOp::Eq, l, r) => l.as_column().zip(r.as_column()),
            _ => None,
        }
    }

    /// Iterates over the expression's direct operands, in order. For `x IN (SELECT …)`, it yields only `x` and nothing from
    /// inside the subquery.
    pub fn children(&self) -> impl Iterator<Item = &Expr> {
        operands!(self, &)
    }

    fn children_mut(&mut self) -> impl Iterator<Item = &mut Expr> {
        operands!(self, &mut)
    }

    /// Replaces each direct operand of the expression with the result of `f`.
    pub fn map_children<E>(
        mut self,
        f: &mut dyn FnMut(Expr) -> Result<Expr, E>,
    ) -> Result<Expr, E> {
        for child in self.children_mut() {
            let taken = std::mem::replace(child, Expr::bool(true));
            *child = f(taken)?;
        }
        Ok(self)
    }

    /// Rewrites the expression tree bottom-up, by applying `f` to every node.
    pub fn transform<E>(mut self, f: &mut dyn FnMut(Expr) -> Result<Expr, E>) -> Result<Expr, E> {
        for child in self.children_mut() {
            let taken = std::mem::replace(child, Expr::bool(true));
            *child = taken.transform(f)?;
        }
        f(self)
    }

    /// Rewrites the expression from the top down. Where `f` returns `Some`, that result replaces the subexpression and is
    /// not searched further.
    pub fn replace(mut self, f: &dyn Fn(&Expr) -> Option<Expr>) -> Expr {
        if let Some(other) = f(&self) {
            budget::tick();
            return other;
        }
        for child in self.children_mut() {
            let taken = std::mem::replace(child, Expr::bool(true));
            *child = taken.replace(f);
        }
        self
    }

    /// Visits every node, top down.
    pub fn visit(&self, f: &mut dyn FnMut(&Expr)) {
        f(self);
        for child in self.children() {
            child.visit(f);
        }
    }

    pub fn any(&self, mut test: impl FnMut(&Expr) -> bool) -> bool {
        let mut found = false;
        self.visit(&mut |e| found |= test(e));
        found
    }

    /// Returns the columns that the expression reads, each once, in the order of their first use.
    pub fn columns(&self) -> Vec<(ColumnId, DataType)> {
        let mut seen = Vec::new();
        self.visit(&mut |e| {
            if let Expr::Column { id, data_type, .. } = e
                && !seen.iter().any(|(s, _)| s == id)
            {
                budget::spend(seen.len() / 4);
                seen.push((*id, *data_type));
            }
        });
        seen
    }

    /// Counts the expression's calls of sequence, advisory lock and notification functions.
    pub fn sequence_calls(&self) -> usize {
        let mut calls = 0;
        self.visit(&mut |e| {
            let is_call =
                matches!(e, Expr::Volatile { function, .. } if function.is_of_sequences());
            calls += usize::from(is_call);
        });
        calls
    }

    pub fn has_subquery(&self) -> bool {
        self.any(|e| matches!(e, Expr::Subquery(_)))
    }

    /// Whether evaluating the expression could fail or have a side effect, for at least one possible row.
    pub fn may_fail(&self) -> bool {
        self.any(|e| !e.is_comparing())
    }

    /// Whether the top node is a column, a constant, a comparison or a logical operator that neither fails nor needs much
    /// memory. Row values can differ in their fields, and documents and arrays are decoded to be compared.
    fn is_comparing(&self) -> bool {
        /// Each evaluation copies a constant.
        const CONSTANT_BYTES_MAX: usize = 64 << 10;
        match self {
            Expr::Column { .. } | Expr::And(_) | Expr::Or(_) | Expr::Not(_) | Expr::IsNull(_) => {
                true
            }
            // Batches count nanoseconds.
            Expr::Constant(Value::Interval(interval), _) => {
                interval.micros.checked_mul(1000).is_some()
            }
            Expr::Constant(value, _) => crate::size::heap_bytes(value) <= CONSTANT_BYTES_MAX,
            Expr::Compare(_, operand, _)
            | Expr::Same(operand, _)
            | Expr::InList(operand, _)
            | Expr::InSet(operand, _) => !matches!(
                operand.data_type(),
                DataType::Jsonb | DataType::Array(_) | DataType::Record(_)
            ),
            _ => false,
        }
    }

    /// Whether the expression is leakproof: it cannot fail and has no side effects, so evaluating it reveals nothing about
    /// a row.
    pub fn is_leakproof(&self) -> bool {
        let bare = |e: &Expr| e.as_column().map(|_| e.without_widening().clone());
        !self.clone().replace(&bare).may_fail()
    }

    /// Whether the expression has no column, parameter, subquery or volatile call.
    pub fn is_constant(&self) -> bool {
        !self.any(|e| {
            matches!(
                e,
                Expr::Column { .. }
                    | Expr::Parameter(..)
                    | Expr::Unknown(_)
                    | Expr::Volatile { .. }
                    | Expr::Routine { .. }
                    | Expr::Subquery(_)
                    | Expr::Shared(_)
            )
        })
    }
}

/// Prints SQL, close to what was written.
impl fmt::Debug for Expr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.show(f, &|id| format!("{id:?}"))
    }
}

impl Expr {
    /// Formats the expression as SQL text. `name` supplies the names of columns.
    pub fn display(&self, name: &dyn Fn(ColumnId) -> String) -> String {
        struct Shown<'a>(&'a Expr, &'a dyn Fn(ColumnId) -> String);
        impl fmt::Display for Shown<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.show(f, self.1)
            }
        }
        Shown(self, name).to_string()
    }

    fn show(&self, f: &mut fmt::Formatter<'_>, name: &dyn Fn(ColumnId) -> String) -> fmt::Result {
        budget::tick();
        let list = |f: &mut fmt::Formatter<'_>, items: &[Expr], between: &str| {
            for (i, item) in items.iter().enumerate() {
                if i > 0 {
                    f.write_str(between)?;
                }
                item.show(f, name)?;
            }
            Ok(())
        };
        match self {
            Expr::Column { id, .. } => f.write_str(&name(*id)),
            Expr::Constant(value, data_type) => show_constant(f, value, data_type),
            Expr::Parameter(i, _) | Expr::Unknown(Unknown::Parameter(i)) => {
                write!(f, "${}", i + 1)
            }
            Expr::Unknown(Unknown::Null) => f.write_str("NULL"),
            Expr::Unknown(Unknown::Text(text, _)) => write!(f, "'{}'", text.replace('\'', "''")),
            Expr::Call {
                function,
                arguments,
                ..
            } => {
                if function.is_operator() {
                    f.write_str("(")?;
                    if let [operand] = &arguments[..] {
                        f.write_str(function.name)?;
                        operand.show(f, name)?;
                    } else {
                        list(f, arguments, &format!(" {} ", function.name))?;
                    }
                } else {
                    write!(f, "{}(", function.name)?;
                    list(f, arguments, ", ")?;
                }
                f.write_str(")")
            }
            Expr::Volatile {
                function,
                arguments,
                ..
            }
            | Expr::Access {
                function,
                arguments,
                ..
            } => {
                write!(f, "{}(", function.name)?;
                list(f, arguments, ", ")?;
                f.write_str(")")
            }
            Expr::Routine { callee, arguments } => {
                write!(f, "{}(", callee.routine.name.wanted())?;
                list(f, arguments, ", ")?;
                f.write_str(")")
            }
            Expr::Compare(op, l, r) => {
                f.write_str("(")?;
                l.show(f, name)?;
                write!(f, " {} ", op.symbol())?;
                r.show(f, name)?;
                f.write_str(")")
            }
            Expr::Same(l, r) => {
                f.write_str("(")?;
                l.show(f, name)?;
                f.write_str(" IS NOT DISTINCT FROM ")?;
                r.show(f, name)?;
                f.write_str(")")
            }
            Expr::And(terms) | Expr::Or(terms) => {
                f.write_str("(")?;
                let word = if matches!(self, Expr::And(_)) {
                    " AND "
                } else {
                    " OR "
                };
                list(f, terms, word)?;
                f.write_str(")")
            }
            Expr::Not(e) => {
                f.write_str("(NOT ")?;
                e.show(f, name)?;
                f.write_str(")")
            }
            Expr::IsNull(e) => {
                f.write_str("(")?;
                e.show(f, name)?;
                f.write_str(" IS NULL)")
            }
            Expr::InList(e, items) => {
                f.write_str("(")?;
                e.show(f, name)?;
                f.write_str(" IN (")?;
                list(f, items, ", ")?;
                f.write_str("))")
            }
            Expr::InSet(e, set) => {
                f.write_str("(")?;
                e.show(f, name)?;
                write!(f, " IN ({set:?}))")
            }
            Expr::InArray(operand, array) => {
                f.write_str("(")?;
                operand.show(f, name)?;
                f.write_str(" = ANY (")?;
                array.show(f, name)?;
                f.write_str("))")
            }
            Expr::Case {
                branches,
                otherwise,
                ..
            } => {
                f.write_str("CASE")?;
                for (condition, result) in branches {
                    f.write_str(" WHEN ")?;
                    condition.show(f, name)?;
                    f.write_str(" THEN ")?;
                    result.show(f, name)?;
                }
                f.write_str(" ELSE ")?;
                otherwise.show(f, name)?;
                f.write_str(" END")
            }
            Expr::Coalesce(items, _) => {
                f.write_str("COALESCE(")?;
                list(f, items, ", ")?;
                f.write_str(")")
            }
            Expr::Cast { operand, to, .. } => {
                operand.show(f, name)?;
                write!(f, "::{}", to.name())
            }
            Expr::Subquery(s) => write!(f, "{s:?}"),
            Expr::With(value, body) => {
                f.write_str("(")?;
                body.show(f, name)?;
                f.write_str(" WITH VALUE = ")?;
                value.show(f, name)?;
                f.write_str(")")
            }
            Expr::Shared(_) => f.write_str("VALUE"),
        }
    }
}

fn show_constant(f: &mut fmt::Formatter<'_>, value: &Value, data_type: &DataType) -> fmt::Result {
    if value.is_null() {
        return write!(f, "NULL::{}", data_type.name());
    }
    let mut text = String::new();
    nodedb_types::text::format(value, &mut text);
    match data_type {
        DataType::Int2 | DataType::Int4 | DataType::Int8 | DataType::Bool => f.write_str(&text),
        _ => write!(f, "'{}'::{}", text.replace('\'', "''"), data_type.name()),
    }
}
