//! The parameters of a statement, whose types are inferred while it is bound.

use std::collections::HashSet;

use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::user_type::Declared;
use nodedb_types::{DataType, Failure, Result, SqlState};

use crate::bind::literals::Literals;

/// What is known about each parameter so far. Parameters are counted from 0.
#[derive(Default)]
pub(in crate::bind) struct Parameters {
    /// The type of each parameter. `None` until it is declared or inferred.
    pub types: Vec<Option<DataType>>,
    /// For each parameter that has got its type from a domain, the OID that is reported to clients. This list may be shorter
    /// than `types`.
    pub domains: Vec<Option<u32>>,
    /// The parameters whose type is provisionally `text`. So far they have been used only with document fields, which
    /// imply no type.
    pub open: HashSet<usize>,
    /// The indexes of the statement parameters that were used without a type where any type is allowed, as in
    /// `$1 IS NULL`. If a later use gives one of them a type, binding fails with 42P08.
    pub untyped: Vec<usize>,
    /// Set if the parameters stand for literals.
    pub literals: Option<Literals>,
}

impl Parameters {
    /// Returns the type of each parameter. Fails with 42P18 if a parameter has no type, and with 42P08 if one was used
    /// before its type was known.
    pub fn final_types(&self) -> Result<Vec<DataType>> {
        let is_late = |at: &&usize| self.types[**at].is_some();
        if let Some(at) = self.untyped.iter().find(is_late) {
            return Err(Failure::new(
                SqlState::AmbiguousParameter,
                format!("could not determine data type of parameter ${}", at + 1),
            ));
        }
        self.types
            .iter()
            .enumerate()
            .map(|(i, t)| {
                t.ok_or_else(|| {
                    Failure::new(
                        SqlState::IndeterminateDatatype,
                        format!("could not determine data type of parameter ${}", i + 1),
                    )
                })
            })
            .collect()
    }

    /// Records that the expression `e` is converted to `to`, if `e` is a parameter without a type and `to` is a domain.
    pub fn note_domain(&mut self, e: &Expr, to: Declared) {
        let (Expr::Unknown(Unknown::Parameter(index)), Some(_)) = (e, to.domain) else {
            return;
        };
        if self.types.get(*index).is_some_and(Option::is_some) {
            return;
        }
        if self.domains.len() <= *index {
            self.domains.resize(*index + 1, None);
        }
        self.domains[*index] = Some(to.oid());
    }
}
