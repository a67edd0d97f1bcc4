//! Writes the canonical text of a path, as PostgreSQL prints it. The parser reads it back as the same tree.

use super::{Expression, LAST_LEVEL, Path, Predicate, Step};
use crate::budget;
use crate::json::{Json, quote};

/// The precedence of what never needs parentheses.
const ATOM: u8 = 6;

impl Path {
    pub(super) fn to_text(&self) -> String {
        let mut out = String::from(if self.is_strict { "strict " } else { "" });
        self.root.print(true, &mut out);
        out
    }
}

fn enclosed(is_enclosed: bool, out: &mut String, print: impl FnOnce(&mut String)) {
    budget::tick();
    out.extend(is_enclosed.then_some('('));
    print(out);
    out.extend(is_enclosed.then_some(')'));
}

impl Expression {
    fn precedence(&self) -> u8 {
        match self {
            Expression::Predicate(predicate) => predicate.precedence(),
            Expression::Arithmetic('+' | '-', _) => 3,
            Expression::Arithmetic(..) => 4,
            Expression::Sign(..) => 5,
            _ => ATOM,
        }
    }

    /// `is_enclosed`: an operator gets parentheses.
    fn print(&self, is_enclosed: bool, out: &mut String) {
        match self {
            Expression::Literal(scalar) => scalar.write(out),
            Expression::Root => out.push('$'),
            Expression::Current => out.push('@'),
            Expression::Last => out.push_str("last"),
            Expression::Variable(name) => {
                out.push('$');
                quote(name, out);
            }
            Expression::Sign(sign, operand) => enclosed(is_enclosed, out, |out| {
                out.push(*sign);
                operand.print(operand.precedence() <= self.precedence(), out);
            }),
            Expression::Arithmetic(operator, operands) => enclosed(is_enclosed, out, |out| {
                infix(operands, &operator.to_string(), self.precedence(), out);
            }),
            Expression::Predicate(predicate) => predicate.print(is_enclosed, out),
            Expression::Chain(start, steps) => {
                let is_open = start.precedence() < ATOM
                    || matches!(
                        **start,
                        Expression::Literal(Json::Number(_)) | Expression::Predicate(_)
                    );
                enclosed(is_open, out, |out| start.print(false, out));
                steps.iter().for_each(|step| step.print(out));
            }
        }
    }
}

fn infix([left, right]: &[Expression; 2], operator: &str, precedence: u8, out: &mut String) {
    left.print(left.precedence() <= precedence, out);
    out.extend([" ", operator, " "]);
    right.print(right.precedence() <= precedence, out);
}

impl Predicate {
    fn precedence(&self) -> u8 {
        match self {
            Predicate::Or(_) => 0,
            Predicate::And(_) => 1,
            Predicate::Compare(..) | Predicate::StartsWith(_) => 2,
            _ => ATOM,
        }
    }

    fn print(&self, is_enclosed: bool, out: &mut String) {
        let own = self.precedence();
        match self {
            Predicate::And(operands) | Predicate::Or(operands) => {
                enclosed(is_enclosed, out, |out| {
                    operands[0].print(operands[0].precedence() <= own, out);
                    out.push_str(if own == 0 { " || " } else { " && " });
                    operands[1].print(operands[1].precedence() <= own, out);
                })
            }
            Predicate::Not(operand) => {
                out.push('!');
                enclosed(true, out, |out| operand.print(false, out));
            }
            Predicate::IsUnknown(operand) => {
                enclosed(true, out, |out| operand.print(false, out));
                out.push_str(" is unknown");
            }
            Predicate::Exists(operand) => {
                out.push_str("exists ");
                enclosed(true, out, |out| operand.print(false, out));
            }
            Predicate::Compare(operator, operands) => {
                enclosed(is_enclosed, out, |out| infix(operands, operator, own, out));
            }
            Predicate::StartsWith(operands) => {
                enclosed(is_enclosed, out, |out| {
                    infix(operands, "starts with", own, out)
                });
            }
            Predicate::LikeRegex {
                operand,
                pattern,
                flags,
            } => enclosed(is_enclosed, out, |out| {
                operand.print(true, out);
                out.push_str(" like_regex ");
                quote(pattern, out);
                if !flags.is_empty() {
                    out.extend([" flag \"", flags, "\""]);
                }
            }),
        }
    }
}

impl Step {
    fn print(&self, out: &mut String) {
        let level = |level: u32| match level {
            LAST_LEVEL => "last".to_owned(),
            level => level.to_string(),
        };
        match self {
            Step::Key(key) => {
                out.push('.');
                quote(key, out);
            }
            Step::Members => out.push_str(".*"),
            Step::Elements => out.push_str("[*]"),
            Step::Subscripts(subscripts) => {
                for (at, (from, to)) in subscripts.iter().enumerate() {
                    out.push(if at == 0 { '[' } else { ',' });
                    from.print(false, out);
                    if let Some(to) = to {
                        out.push_str(" to ");
                        to.print(false, out);
                    }
                }
                out.push(']');
            }
            Step::Descendants(0, LAST_LEVEL) => out.push_str(".**"),
            Step::Descendants(first, last) if first == last => {
                out.extend([".**{", &level(*first), "}"])
            }
            Step::Descendants(first, last) => {
                out.extend([".**{", &level(*first), " to ", &level(*last), "}"])
            }
            Step::Filter(condition) => {
                out.push('?');
                enclosed(true, out, |out| condition.print(false, out));
            }
            Step::Method(method) => out.extend([".", method.name(), "()"]),
            Step::Datetime(template) => {
                out.push_str(".datetime");
                enclosed(true, out, |out| {
                    template.iter().for_each(|text| quote(text, out))
                });
            }
        }
    }
}
