//! Tests of the table of settings.

use super::*;

#[test]
fn values_are_checked_and_made_canonical() {
    let mut s = Settings::new("me", [("client_encoding", "utf-8")]).expect("starts");
    assert_eq!(s.get("CLIENT_ENCODING").expect("known"), "UTF8");
    assert_eq!(s.get("session_authorization").expect("known"), "me");
    s.set("statement_timeout", "1500").expect("a duration");
    assert_eq!(s.get("statement_timeout").expect("known"), "1500ms");
    assert_eq!(s.statement_timeout_ns(), Some(1_500_000_000));
    s.set("statement_timeout", "2min").expect("a duration");
    assert_eq!(s.get("statement_timeout").expect("known"), "2min");
    let code = |r: Result<()>| r.expect_err("refused").code();
    for (given, name) in [("europe/berlin", "Europe/Berlin"), ("-7", "<-07>+07")] {
        s.set("TimeZone", given).expect("a time zone");
        assert_eq!(s.get("timezone").expect("known"), name);
        assert_eq!(s.style().zone.name(), name);
    }
    assert_eq!(
        code(s.set("TimeZone", "Mars/Olympus")),
        SqlState::InvalidParameterValue
    );
    assert_eq!(
        code(s.set("DateStyle", "x")),
        SqlState::InvalidParameterValue
    );
    assert_eq!(
        code(s.set("server_version", "1")),
        SqlState::CantChangeRuntimeParam
    );
    s.set("search_path", "a , \"$user\",\"B \"\"c\"")
        .expect("a path");
    assert_eq!(s.path(&"you".into()).setting(), "a, you, \"B \"\"c\"");
    assert_eq!(
        code(s.set("search_path", "a,,b")),
        SqlState::InvalidParameterValue
    );
    let unknown = s.set("statement_timeot", "1").expect_err("unknown");
    assert_eq!(unknown.code(), SqlState::UndefinedObject);
    assert_eq!(unknown.hint(), Some("did you mean \"statement_timeout\"?"));
    assert_eq!(s.accuracy(), Accuracy::Recall(0.98));
    s.set("hnsw.ef_search", "10").expect("in its range");
    s.set("vector_recall", "1").expect("in its range");
    assert_eq!(s.accuracy(), Accuracy::Ef(10));
    assert!(s.set("vector_recall", "1.5").is_err() && s.set("hnsw.ef_search", "0").is_err());
    s.reset("hnsw.ef_search").expect("known");
    assert_eq!(s.accuracy(), Accuracy::Recall(1.0));
}

#[test]
fn a_client_hears_of_changes_once() {
    let mut s = Settings::new("me", [("application_name", "psql")]).expect("starts");
    assert!(s.take_reported().is_empty());
    s.set("application_name", "other").expect("any");
    assert_eq!(
        s.take_reported(),
        [("application_name", "other".to_owned())]
    );
    s.reset_all();
    assert_eq!(s.take_reported(), [("application_name", "psql".to_owned())]);
    assert!(s.take_reported().is_empty());
}
