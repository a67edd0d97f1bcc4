//! The predicates of a path. `None` is unknown, which an error of an operand also gives.

use nodedb_types::datatype::table::jsonpath::{Expression, Predicate};
use nodedb_types::json::{Json, order};
use nodedb_types::{Result, budget};

use super::evaluate::{Evaluator, Operand, Outcome, Scope, Stop};
use crate::function::pattern::with_regex;
use crate::function::posix::Options;

fn unless_error<T>(outcome: Outcome<T>) -> Outcome<Option<T>> {
    match outcome {
        Err(Stop::Error(_)) => Ok(None),
        other => other.map(Some),
    }
}

fn regex_options(flags: &str) -> Options {
    let mut options = Options::with_case(flags.contains('i'));
    options.set(match (flags.contains('s'), flags.contains('m')) {
        _ if flags.contains('q') => 'q',
        (true, true) => 'w',
        (true, false) => 's',
        (false, true) => 'n',
        (false, false) => 'p',
    });
    options
}

impl Evaluator<'_> {
    pub(super) fn test(&self, predicate: &Predicate, scope: Scope<'_>) -> Outcome<Option<bool>> {
        match predicate {
            Predicate::And(both) | Predicate::Or(both) => {
                let decisive = Some(matches!(predicate, Predicate::Or(_)));
                let left = self.test(&both[0], scope)?;
                let right = if left == decisive {
                    left
                } else {
                    self.test(&both[1], scope)?
                };
                Ok(if right == decisive {
                    right
                } else {
                    left.and(right)
                })
            }
            Predicate::Not(operand) => Ok(self.test(operand, scope)?.map(|is| !is)),
            Predicate::IsUnknown(operand) => Ok(Some(self.test(operand, scope)?.is_none())),
            Predicate::Exists(e) => unless_error(self.exists(e, scope)),
            Predicate::Compare(operator, operands) => {
                self.any_pair(operands, true, scope, |a, b| self.compare(operator, a, b))
            }
            Predicate::StartsWith(operands) => self.any_pair(operands, false, scope, |a, b| {
                Ok(match (a, b) {
                    (Operand::Scalar(Json::String(a)), Operand::Scalar(Json::String(b))) => {
                        Some(a.starts_with(b))
                    }
                    _ => None,
                })
            }),
            Predicate::LikeRegex {
                operand,
                pattern,
                flags,
            } => {
                let Some(operands) = unless_error(self.operands(operand, scope, true))? else {
                    return Ok(None);
                };
                let matches = |operand: &Operand| match operand {
                    Operand::Scalar(Json::String(text)) => {
                        with_regex(pattern, regex_options(flags), |regex| {
                            Ok(Some(regex.is_match(text)))
                        })
                    }
                    _ => Ok(None),
                };
                self.any(operands.iter().map(matches))
            }
        }
    }

    fn any_pair(
        &self,
        [left, right]: &[Expression; 2],
        unwraps_right: bool,
        scope: Scope<'_>,
        test: impl Fn(&Operand, &Operand) -> Result<Option<bool>>,
    ) -> Outcome<Option<bool>> {
        let Some(left) = unless_error(self.operands(left, scope, true))? else {
            return Ok(None);
        };
        let Some(right) = unless_error(self.operands(right, scope, unwraps_right))? else {
            return Ok(None);
        };
        let pairs = left.iter().flat_map(|a| right.iter().map(move |b| (a, b)));
        self.any(pairs.map(|(a, b)| test(a, b)))
    }

    /// In lax mode one true result decides, and in strict mode one unknown result.
    fn any(&self, results: impl Iterator<Item = Result<Option<bool>>>) -> Outcome<Option<bool>> {
        let (decisive, mut all) = ((!self.is_strict).then_some(true), Some(false));
        for result in budget::ticking(results) {
            match result? {
                result if result == decisive => return Ok(result),
                Some(false) => {}
                result => all = result,
            }
        }
        Ok(all)
    }

    fn compare(&self, operator: &str, a: &Operand, b: &Operand) -> Result<Option<bool>> {
        use Operand::Scalar;
        let order = match (a, b) {
            (Scalar(Json::Null), Scalar(Json::Null)) => Some(std::cmp::Ordering::Equal),
            (Scalar(Json::Null), _) | (_, Scalar(Json::Null)) => return Ok(Some(operator == "!=")),
            (Scalar(Json::Bool(a)), Scalar(Json::Bool(b))) => Some(a.cmp(b)),
            (Scalar(Json::String(a)), Scalar(Json::String(b))) => {
                budget::scan(a.len().min(b.len()));
                Some(a.cmp(b))
            }
            (Scalar(Json::Number(a)), Scalar(Json::Number(b))) => Some(order::compare(a, b)?),
            (Operand::Moment(a), Operand::Moment(b)) => a.compare(*b, self.zone.as_ref())?,
            _ => None,
        };
        Ok(order.map(|order| match operator {
            "==" => order.is_eq(),
            "!=" => order.is_ne(),
            "<" => order.is_lt(),
            "<=" => order.is_le(),
            ">" => order.is_gt(),
            _ => order.is_ge(),
        }))
    }
}
