//! Values that a statement must not overwrite or delete by the way.

use crate::answers::check;

#[test]
fn a_mask_is_not_stored_through_an_item_of_from() {
    let setup = "CREATE ROLE clerk; CREATE TABLE t (id int PRIMARY KEY, pay int);
        INSERT INTO t VALUES (1, 51234); ALTER TABLE t ALTER pay SET MASK (round(pay, -4));
        GRANT ALL ON t TO clerk; SET ROLE clerk";
    let cases = [
        (
            "UPDATE t SET pay = x FROM unnest(ARRAY[pay + 1]) x",
            "42501",
        ),
        (
            "UPDATE t SET pay = x FROM LATERAL (SELECT t.pay + 1 AS x) y",
            "42501",
        ),
        (
            "UPDATE t SET pay = x FROM unnest(ARRAY[7]) x WHERE pay = 1",
            "",
        ),
        ("RESET ROLE; SELECT pay FROM t", "51234"),
    ];
    check(setup, &cases);
}

#[test]
fn an_aggregate_by_local_days_outlives_its_rows() {
    let view = |name: &str, day: &str| {
        format!(
            "CREATE MATERIALIZED VIEW {name} WITH (incremental) AS SELECT {day} AS day, count(*) FROM t GROUP BY 1"
        )
    };
    let east = view("east", "date_trunc('day', at AT TIME ZONE 'Asia/Tokyo')");
    let west = view("west", "(at AT TIME ZONE 'America/Lima')::date");
    let setup =
        "CREATE TABLE t (at timestamptz NOT NULL) PARTITION BY RANGE (at) WITH (period = '1 day');
        CREATE PARTITIONS OF t FROM ('2001-01-01') TO ('2001-01-02');
        INSERT INTO t VALUES ('2001-01-01 01:00Z'), ('2001-01-01 20:00Z')";
    let days = |name: &str| format!("SELECT day::date, count FROM {name} ORDER BY 1");
    let cases = [
        (&*east, ""),
        (&west, ""),
        ("ALTER TABLE t SET (retention = '10 days')", ""),
        ("MAINTAIN PARTITIONS OF t", ""),
        ("SELECT count(*) FROM t", "0"),
        ("WAIT FOR CONSUMER east", ""),
        ("REFRESH MATERIALIZED VIEW west", ""),
        (&days("east"), "2001-01-01|1\n2001-01-02|1"),
        (&days("west"), "2000-12-31|1\n2001-01-01|1"),
    ];
    check(setup, &cases);
}
