//! `SELECT set_config(name, value, is_local)`: a query by its form, a statement about settings by what it does.

use sqlparser::ast::{self, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, SelectItem};

use crate::name::fold;

/// A query of only `set_config` calls, optionally after `current_setting` calls.
#[derive(Debug, Clone)]
pub struct SetConfig {
    /// What the columns are called, one for each call.
    pub names: Vec<String>,
    /// The number of `current_setting` calls.
    pub reads: usize,
    /// A query for the `current_setting` calls, then for text, text and bool of each `set_config` call.
    pub arguments: ast::Statement,
}

/// Reads a query as that; `None` where it says more.
pub(crate) fn set_config(statement: &ast::Statement) -> Option<SetConfig> {
    let ast::Statement::Query(query) = statement else {
        return None;
    };
    let ast::SetExpr::Select(select) = &*query.body else {
        return None;
    };
    let items = select.projection.iter();
    let read = |item| call(item, "current_setting");
    let reads: Vec<Call<'_>> = items.clone().map_while(read).collect();
    let set = |item| call(item, "set_config").filter(|call| call.arguments.len() == 3);
    let calls = items.skip(reads.len()).map(set);
    let calls: Vec<Call<'_>> = calls.collect::<Option<_>>()?;
    if calls.is_empty() {
        return None;
    }
    // The same calls with nothing around them.
    let plain = select.projection.iter().map(ToString::to_string);
    let plain = format!("SELECT {}", plain.collect::<Vec<_>>().join(", "));
    if query.to_string() != plain {
        return None;
    }
    let mut values: Vec<Expr> = reads.iter().map(|read| read.whole.clone()).collect();
    for call in &calls {
        let types = [
            ast::DataType::Text,
            ast::DataType::Text,
            ast::DataType::Boolean,
        ];
        for (argument, data_type) in call.arguments.iter().zip(types) {
            values.push(Expr::Cast {
                kind: ast::CastKind::Cast,
                expr: Box::new(Expr::Nested(Box::new((*argument).clone()))),
                data_type,
                array: false,
                format: None,
            });
        }
    }
    let (mut arguments, mut select) = (query.clone(), select.clone());
    select.projection = values.into_iter().map(SelectItem::UnnamedExpr).collect();
    *arguments.body = ast::SetExpr::Select(select);
    Some(SetConfig {
        reads: reads.len(),
        names: reads
            .into_iter()
            .chain(calls)
            .map(|call| call.name)
            .collect(),
        arguments: ast::Statement::Query(arguments),
    })
}

struct Call<'a> {
    /// The column's name.
    name: String,
    whole: &'a Expr,
    arguments: Vec<&'a Expr>,
}

/// Reads an item as a call of this function of the catalog.
fn call<'a>(item: &'a SelectItem, of: &str) -> Option<Call<'a>> {
    let (name, whole) = match item {
        SelectItem::UnnamedExpr(expression) => (of.to_owned(), expression),
        SelectItem::ExprWithAlias { expr, alias } => (fold(alias).ok()?, expr),
        _ => return None,
    };
    let Expr::Function(function) = whole else {
        return None;
    };
    let called = function.name.to_string().to_lowercase();
    let FunctionArguments::List(list) = &function.args else {
        return None;
    };
    if called.strip_prefix("pg_catalog.").unwrap_or(&called) != of {
        return None;
    }
    let arguments = list.args.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expression)) => Some(expression),
        _ => None,
    });
    Some(Call {
        name,
        whole,
        arguments: arguments.collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use crate::parse;

    #[test]
    fn only_calls_that_stand_alone_are_read() {
        let names = |text: &str| match parse::parse(text).expect(text).remove(0).statement {
            parse::Statement::SetConfig(set) => Some(set.names),
            _ => None,
        };
        let two =
            "SELECT set_config('a.b', $1, true) AS Own, pg_catalog.set_config('c', 'd', false);";
        assert_eq!(
            names(two),
            Some(vec!["own".to_owned(), "set_config".to_owned()])
        );
        for text in [
            "SELECT set_config('a.b', 'c')",
            "SELECT set_config('a.b', 'c', false) || 'd'",
            "SELECT set_config('a.b', 'c', false) FROM t",
            "SELECT set_config('a.b', 'c', false) LIMIT 1",
            "SELECT 1, set_config('a.b', 'c', false)",
            "SELECT set_config('a.b', 'c', false), current_setting('a.b')",
            "SELECT current_setting('a.b')",
        ] {
            assert_eq!(names(text), None, "{text}");
        }
    }
}
