//! Building set queries: filters from functions, an order, a limit.

use nodedb_types::Value;
use nodedb_types::wire::{Argument, Order, SearchOptions, SetQuery, Term};

/// A Rust value that can be a constant in a filter. Every plain Rust type that maps to one SQL type implements this.
pub trait IntoValue {
    fn into_value(self) -> Value;
}

impl<T: Into<Value>> IntoValue for T {
    fn into_value(self) -> Value {
        self.into()
    }
}

/// A query predicate with SQL's three-valued logic. A query returns the rows for which it is true.
#[derive(Clone, Debug, PartialEq)]
pub struct Filter(Term);

impl Filter {
    pub fn and(self, other: Filter) -> Filter {
        Filter(Term::And(vec![self.0, other.0]))
    }

    pub fn or(self, other: Filter) -> Filter {
        Filter(Term::Or(vec![self.0, other.0]))
    }
}

/// Negates a filter, like SQL's `NOT`. Unknown stays unknown.
pub fn not(filter: Filter) -> Filter {
    Filter(Term::Not(Box::new(filter.0)))
}

/// Creates a filter that calls a predicate function, such as `text_match`. `name` must be lowercase. Only the server
/// checks whether the function exists.
pub fn call(name: &str, arguments: Vec<Argument>) -> Filter {
    Filter(Term::Call {
        name: name.to_owned(),
        arguments,
    })
}

fn compare(name: &str, column: &str, values: Vec<Value>) -> Filter {
    let mut arguments = vec![Argument::Column(column.to_owned())];
    arguments.extend(values.into_iter().map(Argument::Value));
    call(name, arguments)
}

pub fn eq(column: &str, value: impl IntoValue) -> Filter {
    compare("=", column, vec![value.into_value()])
}

pub fn ne(column: &str, value: impl IntoValue) -> Filter {
    compare("<>", column, vec![value.into_value()])
}

pub fn lt(column: &str, value: impl IntoValue) -> Filter {
    compare("<", column, vec![value.into_value()])
}

pub fn le(column: &str, value: impl IntoValue) -> Filter {
    compare("<=", column, vec![value.into_value()])
}

pub fn gt(column: &str, value: impl IntoValue) -> Filter {
    compare(">", column, vec![value.into_value()])
}

pub fn ge(column: &str, value: impl IntoValue) -> Filter {
    compare(">=", column, vec![value.into_value()])
}

/// Matches rows whose column lies between `low` and `high`, both inclusive.
pub fn between(column: &str, low: impl IntoValue, high: impl IntoValue) -> Filter {
    compare("between", column, vec![low.into_value(), high.into_value()])
}

pub fn is_in<V: IntoValue>(column: &str, values: impl IntoIterator<Item = V>) -> Filter {
    compare(
        "in",
        column,
        values.into_iter().map(IntoValue::into_value).collect(),
    )
}

pub fn is_null(column: &str) -> Filter {
    compare("is null", column, Vec::new())
}

/// Matches rows by the collection's full-text index. The query has the whole syntax of SQL's `text_match`, including words,
/// `AND OR NOT ( )`, `"phrases"`, `prefix*` and `column:word`.
pub fn text_match(query: &str) -> Filter {
    let query = Argument::Value(Value::Text(query.to_owned()));
    call("text_match", vec![Argument::Collection, query])
}

/// Matches rows by a full-text query in search-box syntax: words, `-word`, `"phrases"` and `or`.
pub fn text_search(query: &str) -> Filter {
    let query = Argument::Value(Value::Text(query.to_owned()));
    call("text_search", vec![Argument::Collection, query])
}

/// Creates a full-text filter that searches only `column`, using that column's text index. `query` has the syntax of
/// [`text_match`].
pub fn text_match_in(column: &str, query: &str) -> Filter {
    compare("text_match", column, vec![query.into()])
}

/// Creates a full-text filter that searches only `column`, using that column's text index. `query` has the search-box
/// syntax of [`text_search`].
pub fn text_search_in(column: &str, query: &str) -> Filter {
    compare("text_search", column, vec![query.into()])
}

/// Creates a spatial filter that matches rows whose `column` is within `metres` of a point. The point's `longitude` and
/// `latitude` are in degrees.
pub fn st_dwithin(column: &str, longitude: f64, latitude: f64, metres: f64) -> Filter {
    let mut ewkb = vec![1, 1, 0, 0, 0x20, 0xe6, 0x10, 0, 0];
    ewkb.extend_from_slice(&longitude.to_le_bytes());
    ewkb.extend_from_slice(&latitude.to_le_bytes());
    compare(
        "st_dwithin",
        column,
        vec![Value::Geography(ewkb), Value::Float8(metres)],
    )
}

/// A builder for a query on one collection, with a filter, an order and a limit.
#[derive(Clone, Debug, PartialEq)]
pub struct Query(pub(crate) SetQuery);

impl Query {
    /// Starts a query that returns all rows and columns of a collection, in no particular order.
    pub fn over(collection: &str) -> Query {
        Query(SetQuery {
            collection: collection.to_owned(),
            filter: None,
            order: Order::Any,
            limit: None,
            offset: 0,
            columns: Vec::new(),
            score: None,
            count: false,
            options: SearchOptions::default(),
        })
    }

    /// Keeps rows for which the filter is true; a second filter narrows further.
    pub fn filter(mut self, filter: Filter) -> Query {
        self.0.filter = Some(match self.0.filter.take() {
            None => filter.0,
            Some(before) => Term::And(vec![before, filter.0]),
        });
        self
    }

    /// Orders the rows by primary key.
    pub fn by_key(mut self, descending: bool) -> Query {
        self.0.order = Order::Key { descending };
        self
    }

    /// Orders the rows by a column that has an ordered index.
    pub fn by_column(mut self, column: &str, descending: bool) -> Query {
        self.0.order = Order::Column {
            name: column.to_owned(),
            descending,
        };
        self
    }

    /// Selects the columns to return.
    pub fn columns<'a>(mut self, columns: impl IntoIterator<Item = &'a str>) -> Query {
        self.0.columns = columns.into_iter().map(str::to_owned).collect();
        self
    }

    pub fn limit(mut self, rows: u64) -> Query {
        self.0.limit = Some(rows);
        self
    }

    pub fn offset(mut self, rows: u64) -> Query {
        self.0.offset = rows;
        self
    }

    pub(crate) fn into_wire(self) -> SetQuery {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_a_point_on_the_ellipsoid() {
        let Filter(Term::Call { arguments, .. }) = st_dwithin("at", 13.4, 52.5, 10.0) else {
            panic!("not a call");
        };
        let expected = nodedb_types::geo::parse_text("SRID=4326;POINT(13.4 52.5)", true, None);
        assert_eq!(
            arguments[1],
            Argument::Value(Value::Geography(expected.unwrap()))
        );
    }

    #[test]
    fn filters_narrow() {
        let query = Query::over("c")
            .filter(eq("a", 1i32))
            .filter(not(is_null("b")));
        let Some(Term::And(terms)) = query.into_wire().filter else {
            panic!("not an AND")
        };
        assert_eq!(terms.len(), 2);
    }
}
