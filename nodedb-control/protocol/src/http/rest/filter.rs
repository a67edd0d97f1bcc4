//! Builds the conditions of filters.

use std::cell::Cell;
use std::ops::Range;

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::DataType;
use nodedb_types::datatype::table::tsvector::TSVECTOR;

use super::builder::{Builder, Source, array_text};
use super::error::Result;
use super::syntax::{Condition, Operation};

/// The condition that an embedding has a row.
pub(super) struct Presence<'a> {
    /// The name of the embedding in the result.
    pub key: &'a str,
    pub condition: Sql,
    /// At least the number of terms in the condition.
    pub terms: usize,
    /// The positions of the embedding's parameters, for as long as the statement has none of them.
    pub unused: Cell<Range<usize>>,
}

impl Presence<'_> {
    /// Returns the condition for one more place in the statement.
    pub(super) fn repeat(&self, builder: &mut Builder<'_>) -> Result<Sql> {
        builder.count_terms(self.terms)?;
        self.unused.take();
        Ok(self.condition.clone())
    }
}

fn negated(condition: Sql, is_negated: bool) -> Sql {
    if is_negated {
        sql!("(NOT ({}))", condition)
    } else {
        sql!("({})", condition)
    }
}

/// Builds a condition on the rows of `source`. A test for NULL can also name one of the `embedded`.
pub(super) fn condition(
    builder: &mut Builder<'_>,
    source: &Source,
    embedded: &[Presence<'_>],
    condition: &Condition,
) -> Result<Sql> {
    builder.count_terms(1)?;
    match condition {
        Condition::Group {
            is_negated,
            is_or,
            parts,
        } => {
            let parts = (parts.iter()).map(|part| self::condition(builder, source, embedded, part));
            let parts = parts.collect::<Result<Vec<_>>>()?;
            let separator = if *is_or { " OR " } else { " AND " };
            Ok(negated(Sql::join(separator, parts), *is_negated))
        }
        Condition::Filter(field, test) => {
            if let Operation::Is(truth @ ("NULL" | "NOT NULL")) = test.operation
                && field.path.is_empty()
                && let Some(presence) = embedded.iter().find(|own| own.key == field.name)
            {
                let is_absent = (truth == "NULL") != test.is_negated;
                return Ok(negated(presence.repeat(builder)?, is_absent));
            }
            let (value, of) = builder.field(source, field);
            let tested = operation(builder, value, of, &test.operation)?;
            Ok(negated(tested, test.is_negated))
        }
    }
}

/// Applies an operation to `left`, which has the type `of`.
fn operation(
    builder: &mut Builder<'_>,
    left: Sql,
    of: Option<DataType>,
    operation: &Operation,
) -> Result<Sql> {
    let words = |words| Sql::fill(words, &[]);
    Ok(match operation {
        Operation::Compare {
            operator,
            quantifier,
            value,
        } => {
            let mut right = if operator.ends_with("LIKE") {
                builder.text(value.replace('*', "%"))?
            } else {
                builder.text(value)?
            };
            if let Some(quantifier) = quantifier {
                right = sql!("{} ({})", words(quantifier), right);
            }
            sql!("{} {} {}", left, words(operator), right)
        }
        Operation::In(elements) => {
            let elements = match &elements[..] {
                [only] if only.is_empty() => &[],
                all => all,
            };
            if of.is_some() || elements.is_empty() {
                // One parameter, so that lists of all lengths share a plan.
                return Ok(sql!(
                    "{} = ANY ({})",
                    left,
                    builder.text(array_text(elements))?
                ));
            }
            // The field of a document is compared with each value as a text, a number or a Boolean.
            builder.count_terms(elements.len())?;
            let list = elements.iter().map(|own| builder.text(own));
            sql!(
                "{} IN ({})",
                left,
                Sql::list(list.collect::<Result<Vec<_>>>()?)
            )
        }
        Operation::Is(truth) => sql!("{} IS {}", left, words(truth)),
        // Only `=` compares the field of a document as a number or a Boolean too.
        Operation::IsDistinct(value) if of.is_none() => {
            sql!("({} = {}) IS NOT TRUE", left, builder.text(value)?)
        }
        Operation::IsDistinct(value) => sql!("{} IS DISTINCT FROM {}", left, builder.text(value)?),
        Operation::Search {
            function,
            language,
            query,
        } => {
            // As a constant, because an index on the expression has one.
            let language = language.as_ref().map(|own| sql!("{},", Sql::string(own)));
            let (language, query) = (language.unwrap_or_default(), builder.text(query)?);
            let vector = if of == Some(TSVECTOR) {
                left
            } else {
                sql!("pg_catalog.to_tsvector({} {})", language, left)
            };
            let function = words(function);
            sql!(
                "{} @@ pg_catalog.{}({} {})",
                vector,
                function,
                language,
                query
            )
        }
    })
}
