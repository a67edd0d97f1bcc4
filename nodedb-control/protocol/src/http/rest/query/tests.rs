//! The grammar of query strings, and its errors.

use super::super::syntax::{Operation, Part};
use super::*;

fn read(text: &str) -> Query {
    Query::read(text, false).unwrap_or_else(|error| panic!("{text}: {error:?}"))
}

fn operation(value: &str) -> Operation {
    match read(&format!("a={value}")).root.conditions.pop() {
        Some(Condition::Filter(_, test)) => test.operation,
        other => panic!("{other:?}"),
    }
}

/// The message and the details of the error of a query string.
fn error(text: &str) -> (String, String) {
    let json = Query::read(text, false).expect_err(text).json();
    let part = |name: &str| json[name].as_str().unwrap_or_default().to_owned();
    (part("message"), part("details"))
}

#[test]
fn a_select_has_items_and_embeddings() {
    let root = read("select=*, n:d->a->>-1::int.sum()::text,count(),b:t!k!inner(x,...u(y))").root;
    let [Item::All, Item::Value(sum), Item::Value(count)] = &root.items[..] else {
        panic!("{root:?}");
    };
    let field = sum.field.as_ref().expect("a field");
    assert_eq!(
        (field.label(), &field.path[1].part),
        ("a", &Part::Index(-1))
    );
    assert_eq!(sum.cast.as_deref(), Some("int"));
    let cast = sum.aggregate.as_ref().and_then(|own| own.cast.as_deref());
    assert_eq!((cast, &count.field), (Some("text"), &None));
    let outer = &root.embeddings[0];
    assert_eq!((outer.key(), outer.hint.as_deref()), ("b", Some("k")));
    assert!(outer.is_inner && outer.level.embeddings[0].is_spread);
}

#[test]
fn parameters_reach_their_level() {
    let text = "select=a:t(u(*)),t(*)&a.u.x=eq.1&t.limit=2&a.not.or=(x.is.null,and(y.cs.{1,2}))";
    let root = read(text).root;
    let [aliased, plain] = [0, 1].map(|at| &root.embeddings[at].level);
    assert_eq!(aliased.embeddings[0].level.conditions.len(), 1);
    assert!(matches!(
        aliased.conditions[..],
        [Condition::Group {
            is_negated: true,
            is_or: true,
            ..
        }]
    ));
    assert_eq!((aliased.range.limit, plain.range.limit), (None, Some(2)));
    assert!(error("t.x=eq.1").0.contains("'t' is not an embedded"));
}

#[test]
fn values_keep_their_reserved_characters() {
    let list = ["a,b", "c\"d", "e\"f", ""].map(str::to_owned).to_vec();
    assert_eq!(operation(r#"in.("a,b","c\"d",e"f,)"#), Operation::In(list));
    assert_eq!(operation("is.NoT_nULL"), Operation::Is("NOT NULL"));
    let compare = Operation::Compare {
        operator: "LIKE",
        quantifier: Some("ALL"),
        value: "{a.b,(c)}".to_owned(),
    };
    assert_eq!(operation("like(all).{a.b,(c)}"), compare);
}

#[test]
fn arguments_are_the_parameters_without_an_operator() {
    let query = Query::read("id=5&id=gt.2&name=eq&v=1&v=2", true).expect("parses");
    assert_eq!((query.arguments.len(), query.root.conditions.len()), (4, 1));
    assert_eq!(query.canonical, "id=5,gt.2&name=eq&v=1,2");
}

#[test]
fn errors_say_what_was_expected() {
    for (text, column, details) in [
        (
            "id=0",
            1,
            r#""0" expecting "not" or operator (eq, gt, ...)"#,
        ),
        ("id=eq", 3, "end of input expecting operator (eq, gt, ...)"),
        ("select=data->>--34", 9, r#""-" expecting digit"#),
        (
            "order=id.asc.nullslasttt",
            17,
            r#"'t' expecting "," or end of input"#,
        ),
        ("or=eq.(a)", 3, r#""e" expecting "(""#),
        (
            "or=()",
            4,
            r#"")" expecting field name (* or [a..z0..9_$]), negation"#,
        ),
    ] {
        let (message, found) = error(text);
        assert!(message.ends_with(&format!("column {column})")), "{message}");
        assert!(
            found.starts_with(&format!("unexpected {details}")),
            "{found}"
        );
    }
}

#[test]
fn nesting_is_bounded() {
    for text in [
        format!("select={}", "t(".repeat(5000)),
        format!("or=({}", "or(".repeat(5000)),
        format!("select=a{}", "->b".repeat(5000)),
    ] {
        assert!(error(&text).1.contains("expecting at most"), "{text:.20}");
    }
}
