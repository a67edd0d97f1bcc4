//! Evaluates a path depth first: each item goes through the remaining steps before the next one is made.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};

use nodedb_types::datatype::table::jsonpath::{Expression, LAST_LEVEL, Step};
use nodedb_types::datetime::TimeZone;
use nodedb_types::json::{Json, negated};
use nodedb_types::numeric::Numeric;
use nodedb_types::{Failure, Result, SqlState, budget};

use super::layout::Ids;
use super::moment::Moment;

/// Parses the text of a JSON number. A number beyond the limits of `numeric` gives a suppressible JSON path error.
pub(super) fn parse_number(digits: &str) -> Outcome<Numeric> {
    budget::spend(16 * digits.len());
    Numeric::parse(digits).map_err(Stop::Error)
}

/// Converts the result of an arithmetic operation to a JSON number. If the operation failed, returns a suppressible JSON
/// path error.
pub(super) fn json_number(result: Result<Numeric>) -> Outcome<Json> {
    Ok(Json::Number(result.map_err(Stop::Error)?.to_string()))
}

/// The reason why the evaluation of a JSON path ends early.
pub(super) enum Stop {
    /// The caller needs no more items.
    Done,
    /// A JSON path error that the caller may suppress. Inside a predicate, it makes the result unknown.
    Error(Failure),
    Fatal(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Fatal(failure)
    }
}

pub(super) type Outcome<T = ()> = Result<T, Stop>;
pub(super) type Sink<'s> = &'s mut dyn FnMut(Item<'_>) -> Outcome;

pub(super) fn error<T>(code: SqlState, message: impl Into<String>) -> Outcome<T> {
    Err(Stop::Error(Failure::new(code, message)))
}

#[derive(Clone, Copy)]
pub(super) enum Item<'a> {
    Json(&'a Json),
    Moment(Moment),
}

impl Item<'_> {
    pub(super) fn to_json(self) -> Result<Json> {
        match self {
            Item::Json(json) => {
                let copy = json.clone();
                budget::reserve(0);
                Ok(copy)
            }
            Item::Moment(moment) => moment.to_text().map(Json::String),
        }
    }
}

/// An item that a JSON path yields, converted for use as an operand: a scalar, a date or time, or a container.
pub(super) enum Operand {
    Scalar(Json),
    Moment(Moment),
    Container,
}

/// The context in which a JSON path expression is evaluated, such as the current item.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    current: Item<'a>,
    /// The length of the array whose subscript is evaluated.
    length: usize,
    /// Whether to ignore structural errors. If so, a JSON path step that does not apply to its item yields nothing instead
    /// of failing.
    pub is_tolerant: bool,
}

pub(super) struct Evaluator<'a> {
    /// The two inputs of a JSON path: the document that `$` refers to, and the object with the values of `$name` variables.
    pub roots: [&'a Json; 2],
    pub is_strict: bool,
    /// The time zone used to compare a time that has a zone with one that has none. If it is `None`, such a comparison
    /// fails.
    pub zone: Option<TimeZone>,
    pub ids: OnceCell<Ids>,
    /// The number of objects that the JSON path method `.keyvalue()` has created so far. It is used to compute their `id`
    /// fields.
    pub made: Cell<i64>,
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(
        roots: [&'a Json; 2],
        is_strict: bool,
        zone: Option<TimeZone>,
    ) -> Evaluator<'a> {
        Evaluator {
            roots,
            is_strict,
            zone,
            ids: OnceCell::new(),
            made: Cell::new(0),
        }
    }

    pub(super) fn top(&self) -> Scope<'a> {
        Scope {
            current: Item::Json(self.roots[0]),
            length: 0,
            is_tolerant: !self.is_strict,
        }
    }

    /// Whether a path expression yields any item. Lax mode stops at the first item. Strict mode continues, so that a later
    /// error is still reported.
    pub(super) fn exists(&self, e: &Expression, scope: Scope<'_>) -> Outcome<bool> {
        if let (Expression::Sign(_, operand), false) = (e, self.is_strict) {
            let operands = self.operands(operand, scope, true)?;
            return Ok(operands
                .iter()
                .any(|own| matches!(own, Operand::Scalar(Json::Number(_)))));
        }
        let mut has_item = false;
        let outcome = self.each(e, scope, &mut |_| {
            has_item = true;
            if self.is_strict {
                Ok(())
            } else {
                Err(Stop::Done)
            }
        });
        match outcome {
            Ok(()) | Err(Stop::Done) => Ok(has_item),
            Err(stop) => Err(stop),
        }
    }

    /// The item itself, or in lax mode the elements of an array.
    fn unwrapped(&self, item: Item<'_>, sink: Sink<'_>) -> Outcome {
        match item {
            Item::Json(Json::Array(items)) if !self.is_strict => {
                budget::ticking(items).try_for_each(|item| sink(Item::Json(item)))
            }
            item => sink(item),
        }
    }

    pub(super) fn operands(
        &self,
        e: &Expression,
        scope: Scope<'_>,
        unwraps: bool,
    ) -> Outcome<Vec<Operand>> {
        let mut all = Vec::new();
        let mut keep = |item: Item<'_>| {
            all.push(match item {
                Item::Json(Json::Array(_) | Json::Object(_)) => Operand::Container,
                Item::Json(scalar) => Operand::Scalar(scalar.clone()),
                Item::Moment(moment) => Operand::Moment(moment),
            });
            Ok(())
        };
        self.each(e, scope, &mut |item| {
            if unwraps {
                self.unwrapped(item, &mut keep)
            } else {
                keep(item)
            }
        })?;
        Ok(all)
    }

    /// Evaluates a JSON path expression and passes each resulting item to `sink`.
    pub(super) fn each(&self, e: &Expression, scope: Scope<'_>, sink: Sink<'_>) -> Outcome {
        budget::spend(4);
        let value = match e {
            Expression::Literal(scalar) => Cow::Borrowed(scalar),
            Expression::Root => Cow::Borrowed(self.roots[0]),
            Expression::Current => return sink(scope.current),
            Expression::Last => Cow::Owned(Json::Number((scope.length as i64 - 1).to_string())),
            Expression::Variable(name) => {
                Cow::Borrowed(self.roots[1].get(name).ok_or_else(|| {
                    Failure::new(
                        SqlState::UndefinedObject,
                        format!("could not find jsonpath variable \"{name}\""),
                    )
                })?)
            }
            Expression::Predicate(predicate) => {
                Cow::Owned(self.test(predicate, scope)?.map_or(Json::Null, Json::Bool))
            }
            Expression::Arithmetic(operator, operands) => {
                Cow::Owned(self.arithmetic(*operator, operands, scope)?)
            }
            Expression::Sign(sign, operand) => return self.signed(*sign, operand, scope, sink),
            Expression::Chain(start, steps) => {
                return self.each(start, scope, &mut |item| {
                    self.follow(steps, item, scope, sink)
                });
            }
        };
        sink(Item::Json(&value))
    }

    fn arithmetic(
        &self,
        operator: char,
        [left, right]: &[Expression; 2],
        scope: Scope<'_>,
    ) -> Outcome<Json> {
        let (left, right) = (
            self.operands(left, scope, true)?,
            self.operands(right, scope, true)?,
        );
        let number = |side: &str, operands: &[Operand]| match operands {
            [Operand::Scalar(Json::Number(digits))] => parse_number(digits),
            _ => error(
                SqlState::SingletonJsonItemRequired,
                format!(
                    "{side} operand of jsonpath operator {operator} is not a single numeric value"
                ),
            ),
        };
        let (left, right) = (number("left", &left)?, number("right", &right)?);
        json_number(match operator {
            '+' => left.checked_add(&right),
            '-' => left.checked_sub(&right),
            '*' => left.checked_mul(&right),
            '%' => left.checked_rem(&right),
            _ => left.checked_div(&right),
        })
    }

    fn signed(
        &self,
        sign: char,
        operand: &Expression,
        scope: Scope<'_>,
        sink: Sink<'_>,
    ) -> Outcome {
        for operand in self.operands(operand, scope, true)? {
            let Operand::Scalar(Json::Number(digits)) = operand else {
                let message =
                    format!("operand of unary jsonpath operator {sign} is not a numeric value");
                return error(SqlState::JsonNumberNotFound, message);
            };
            sink(Item::Json(&Json::Number(if sign == '-' {
                negated(&digits)
            } else {
                digits
            })))?;
        }
        Ok(())
    }

    fn follow(
        &self,
        steps: &[Step],
        item: Item<'_>,
        mut scope: Scope<'_>,
        sink: Sink<'_>,
    ) -> Outcome {
        budget::spend(4);
        let Some((step, rest)) = steps.split_first() else {
            return sink(item);
        };
        scope.is_tolerant |= matches!(step, Step::Descendants(..));
        let next: Sink<'_> = &mut |item| self.follow(rest, item, scope, sink);
        match step {
            Step::Descendants(first, last) => descend(item, *first, *last, next),
            Step::Elements | Step::Subscripts(_) => self.elements(step, item, scope, next),
            Step::Method(method) if !super::method::unwraps(*method) => {
                self.call(*method, item, scope, next)
            }
            _ => self.unwrapped(item, &mut |item| self.apply(step, item, scope, next)),
        }
    }

    /// A step that is applied to each element of an array in lax mode.
    fn apply(&self, step: &Step, item: Item<'_>, scope: Scope<'_>, next: Sink<'_>) -> Outcome {
        let (code, message) = match (step, item) {
            (Step::Filter(condition), _) => {
                let holds = self.test(
                    condition,
                    Scope {
                        current: item,
                        ..scope
                    },
                )?;
                return if holds == Some(true) {
                    next(item)
                } else {
                    Ok(())
                };
            }
            (Step::Method(method), _) => return self.call(*method, item, scope, next),
            (Step::Datetime(template), _) => {
                return next(Item::Moment(Moment::read(item, template.as_deref())?));
            }
            (Step::Members, Item::Json(Json::Object(members))) => {
                return members
                    .iter()
                    .try_for_each(|(_, value)| next(Item::Json(value)));
            }
            (Step::Key(key), Item::Json(object)) if let Some(value) = object.get(key) => {
                return next(Item::Json(value));
            }
            _ if scope.is_tolerant => return Ok(()),
            (Step::Key(key), Item::Json(Json::Object(_))) => (
                SqlState::JsonMemberNotFound,
                format!("JSON object does not contain key \"{key}\""),
            ),
            (Step::Key(_), _) => (
                SqlState::JsonMemberNotFound,
                "jsonpath member accessor can only be applied to an object".to_owned(),
            ),
            _ => (
                SqlState::JsonObjectNotFound,
                "jsonpath wildcard member accessor can only be applied to an object".to_owned(),
            ),
        };
        error(code, message)
    }

    fn elements(&self, step: &Step, item: Item<'_>, scope: Scope<'_>, next: Sink<'_>) -> Outcome {
        let array = match item {
            Item::Json(Json::Array(items)) => Some(items),
            _ if !self.is_strict => None,
            _ if scope.is_tolerant => return Ok(()),
            _ => {
                let kind = if matches!(step, Step::Elements) {
                    "wildcard "
                } else {
                    ""
                };
                let message =
                    format!("jsonpath {kind}array accessor can only be applied to an array");
                return error(SqlState::JsonArrayNotFound, message);
            }
        };
        let length = array.map_or(1, Vec::len);
        let mut give = |at: usize| next(array.map_or(item, |items| Item::Json(&items[at])));
        let Step::Subscripts(subscripts) = step else {
            return (0..length).try_for_each(give);
        };
        for (from, to) in subscripts {
            let from = self.position(from, Scope { length, ..scope })?;
            let to = to
                .as_ref()
                .map_or(Ok(from), |to| self.position(to, Scope { length, ..scope }))?;
            if !scope.is_tolerant && (from < 0 || from > to || to >= length as i64) {
                return error(
                    SqlState::InvalidJsonSubscript,
                    "jsonpath array subscript is out of bounds",
                );
            }
            (from.max(0)..=to.min(length as i64 - 1)).try_for_each(|at| give(at as usize))?;
        }
        Ok(())
    }

    fn position(&self, e: &Expression, scope: Scope<'_>) -> Outcome<i64> {
        let problem = match &self.operands(e, scope, false)?[..] {
            [Operand::Scalar(Json::Number(digits))] => {
                match digits.split('.').next().map(str::parse::<i32>) {
                    Some(Ok(position)) => return Ok(position.into()),
                    _ => "is out of integer range",
                }
            }
            _ => "is not a single numeric value",
        };
        error(
            SqlState::InvalidJsonSubscript,
            format!("jsonpath array subscript {problem}"),
        )
    }
}

/// The item and all below it, from level `first` to `last`. `{last}` alone means the scalars.
fn descend(item: Item<'_>, first: u32, last: u32, next: Sink<'_>) -> Outcome {
    let mut pending = vec![(item, 0)];
    while let Some((item, level)) = pending.pop() {
        budget::tick();
        let is_leaf = !matches!(item, Item::Json(Json::Array(_) | Json::Object(_)));
        if level >= first || first == LAST_LEVEL && last == LAST_LEVEL && is_leaf && level > 0 {
            next(item)?;
        }
        let below = |child| (Item::Json(child), level + 1);
        match item {
            Item::Json(Json::Array(items)) if level < last => {
                pending.extend(items.iter().rev().map(below))
            }
            Item::Json(Json::Object(members)) if level < last => {
                pending.extend(members.iter().rev().map(|(_, value)| below(value)));
            }
            _ => {}
        }
    }
    Ok(())
}
