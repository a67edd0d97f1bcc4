//! Tests of the sources of settings, and of their values.

use super::*;

fn pairs(list: &[(&str, &str)]) -> impl Iterator<Item = (String, String)> {
    let list: Vec<_> = list
        .iter()
        .map(|(a, b)| ((*a).to_owned(), (*b).to_owned()))
        .collect();
    list.into_iter()
}

#[test]
fn later_layers_win() {
    let environment = [
        ("NODEDB_PG_PORT", "1"),
        ("NODEDB_CORES", "2"),
        ("NODEDB_TEST_X", "y"),
        ("NODEDB_TOKEN", "z"),
        ("HOME", "/"),
    ];
    let config = Config::load(None, pairs(&environment), pairs(&[("pg_port", "7")])).unwrap();
    assert_eq!((config.pg_port, config.cores), (7, Some(2)));
}

#[test]
fn a_file_can_have_a_fraction() {
    let file = std::env::temp_dir().join(format!("ndb-ratio-{}.toml", std::process::id()));
    std::fs::write(&file, "trace_ratio = 0.25").unwrap();
    let config = Config::load(Some(&file), pairs(&[]), pairs(&[]));
    std::fs::remove_file(&file).unwrap();
    assert_eq!(config.unwrap().traces.ratio, Some(0.25));
}

#[test]
fn unknown_keys_have_a_suggestion() {
    let failure = Config::default().set("pgport", "1", "x").unwrap_err();
    assert_eq!(failure.hint(), Some("did you mean \"pg_port\"?"));
    let failure = Config::default().set("quux", "1", "x").unwrap_err();
    assert_eq!(failure.hint(), None);
    let failure = Config::default().set("cores", "x", "c.toml").unwrap_err();
    assert_eq!(
        failure.message(),
        "cores in c.toml: \"x\" is not a number in range"
    );
}

#[test]
fn variables_of_other_programs_are_ignored() {
    let environment = [
        ("NODEDB_PGPORT", "1"),
        ("NODEDB_SERVICE_HOST", "192.0.2.1"),
        ("NODEDB_HTTP_PORT", "tcp://192.0.2.1:6480"),
    ];
    let config = Config::load(None, pairs(&environment), pairs(&[])).unwrap();
    assert!(config.given.is_empty());
    let meant: Vec<_> = config
        .ignored
        .iter()
        .map(|(_, near)| near.as_deref())
        .collect();
    assert_eq!(meant, [Some("NODEDB_PG_PORT"), None, None]);
}

#[test]
fn values_are_checked() {
    for (name, value) in [
        ("shards", "5"),
        ("shards", "512"),
        ("cores", "0"),
        ("io", "x"),
        ("pg_port", "70000"),
        ("tls_cert", "cert.pem"),
    ] {
        assert!(
            Config::load(None, pairs(&[]), pairs(&[(name, value)])).is_err(),
            "{name}"
        );
    }
    assert_eq!(bytes("4GB"), Ok(4 << 30));
    assert_eq!(bytes("10"), Ok(10));
    assert!(bytes("4XB").is_err());
}
