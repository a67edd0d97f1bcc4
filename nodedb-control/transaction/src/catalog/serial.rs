//! Sequences as column defaults name them, and the definition of a sequence without options.

use nodedb_expr::catalog::Registry;
use nodedb_expr::name::qualified;
use nodedb_query::ObjectLiteral;
use nodedb_sql::build::Sql;
use nodedb_sql::print::Edits;
use nodedb_sql::{name, parse, sql};
use nodedb_types::name::PUBLIC;
use nodedb_types::quote::quoted;
use nodedb_types::sequence::Sequence;
use nodedb_types::{DataType, RelationName, SequenceId};
use sqlparser::ast::{self, Expr, FunctionArg, FunctionArgExpr, FunctionArguments};

/// Creates the definition of a sequence with the default options.
pub fn new(name: RelationName) -> Sequence {
    Sequence {
        id: SequenceId(0),
        name,
        data_type: DataType::Int8,
        start: 1,
        increment: 1,
        min: 1,
        max: i64::MAX,
        cache: 1,
        is_cycle: false,
        owner: None,
        values: 0,
        first: 1,
        comments: Default::default(),
        access: Default::default(),
    }
}

/// Returns the `regclass` literal that names a sequence in a stored column default. It means the same sequence in every
/// session.
pub fn literal(name: &RelationName) -> Sql {
    let shown = match name.schema() {
        PUBLIC => quoted(name),
        _ => qualified(name),
    };
    sql!("{}::regclass", Sql::string(&shown))
}

/// Qualifies a relation name from a stored expression, such as the `s` in `nextval('s')`. A missing schema means
/// `public`. The search path is not used.
pub fn kept(schema: Option<&str>, name: &str) -> RelationName {
    RelationName::new(schema.unwrap_or(PUBLIC), name)
}

/// Returns the literal of a call such as `nextval('s.q')`. Returns `None` for any other expression.
pub(super) fn literal_in_call(e: &Expr) -> Option<ObjectLiteral> {
    let FunctionArguments::List(list) = &sequence_call(e)?.args else {
        return None;
    };
    let FunctionArg::Unnamed(FunctionArgExpr::Expr(first)) = list.args.first()? else {
        return None;
    };
    Some(ObjectLiteral {
        registry: Registry::Relation,
        text: sequence_text(first)?.to_owned(),
    })
}

/// Finds the sequences that a column default names in calls such as `nextval('s')`. The callback `meant` resolves each
/// (schema, name) as written to a qualified name. Returns the qualified names, and `default` rewritten to use them.
pub fn called(
    default: &str,
    meant: impl Fn(Option<&str>, &str) -> RelationName,
) -> (Vec<RelationName>, String) {
    let Ok(tree) = parse::expression(default) else {
        return (Vec::new(), default.to_owned());
    };
    let mut names = Vec::new();
    let text = Edits::default().text_with(&tree, &mut |part| {
        let mut call = sequence_call(part)?.clone();
        let FunctionArguments::List(list) = &mut call.args else {
            return None;
        };
        let FunctionArg::Unnamed(FunctionArgExpr::Expr(first)) = list.args.first_mut()? else {
            return None;
        };
        let (schema, name) = nodedb_expr::name::relation_name(sequence_text(first)?).ok()?;
        let name = meant(schema.as_deref(), &name);
        *first = literal(&name).expr().ok()?;
        names.push(name);
        Some(Expr::Function(call))
    });
    (names, text)
}

/// The expression, if it calls a function of sequences.
fn sequence_call(part: &Expr) -> Option<&ast::Function> {
    let Expr::Function(call) = part else {
        return None;
    };
    let function = name::lowered(call.name.0.last()?.as_ident()?);
    ["nextval", "currval", "setval", "pg_sequence_last_value"]
        .contains(&&*function)
        .then_some(call)
}

/// The name in `'name'` or `'name'::regclass`. A value of type `text` is looked up at each call instead.
fn sequence_text(argument: &Expr) -> Option<&str> {
    match argument {
        Expr::Value(ast::ValueWithSpan {
            value: ast::Value::SingleQuotedString(text),
            ..
        }) => Some(text),
        Expr::Cast {
            expr,
            data_type: ast::DataType::Regclass,
            ..
        }
        | Expr::Nested(expr) => sequence_text(expr),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_tell_their_sequences() {
        let (names, text) = called("nextval('public.s') + 1", kept);
        assert_eq!(
            (names, text.as_str()),
            (vec!["s".into()], "nextval('s'::regclass) + 1")
        );
        let (names, text) = called("nextval('public.\"S x\"'::REGCLASS)", kept);
        assert_eq!(
            (names, text.as_str()),
            (vec!["S x".into()], "nextval('\"S x\"'::regclass)")
        );
        let (names, text) = called("nextval('o.s')", kept);
        assert_eq!(
            (names, text.as_str()),
            (
                vec![RelationName::new("o", "s")],
                "nextval('o.s'::regclass)"
            )
        );
        let other = "'nextval(''s'')' || 'é'";
        assert_eq!(called(other, kept), (Vec::new(), other.to_owned()));
        assert!(called("nextval('s'::text)", kept).0.is_empty());
    }
}
