//! The parameters of a statement, whose types are inferred while it is bound.

use std::collections::HashSet;

use nodedb_expr::catalog::CatalogType;
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_types::{DataType, Failure, Result, SqlState};

/// What is known about each parameter so far. Parameters are counted from 0.
#[derive(Default)]
pub(in crate::bind) struct Parameters {
    /// The type of each parameter. `None` until it is declared or inferred.
    pub types: Vec<Option<DataType>>,
    /// The type of the catalog that clients see each parameter as, if any. It may be shorter than `types`.
    pub shown: Vec<Option<CatalogType>>,
    /// The parameters that are text only because nothing but fields of documents has stood beside them.
    pub open: HashSet<usize>,
    /// The parameters that were used where any type is accepted, before their own type was inferred.
    pub untyped: Vec<usize>,
}

impl Parameters {
    /// The type of each parameter. 42P18 for one that has none, 42P08 for one that was used before its
    /// type was known.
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

    /// A parameter without a type takes that of what it stands beside, in a client's eyes too.
    pub fn show_as(&mut self, e: &Expr, shown: Option<CatalogType>) {
        let (Expr::Unknown(Unknown::Parameter(index)), Some(shown)) = (e, shown) else {
            return;
        };
        if self.types.get(*index).is_some_and(Option::is_some) {
            return;
        }
        if self.shown.len() <= *index {
            self.shown.resize(*index + 1, None);
        }
        self.shown[*index] = Some(shown);
    }
}
