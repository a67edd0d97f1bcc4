//! Everyday reads take their seek plans. A plan that gives up returns the same rows, so only the metrics show it.

use nodedb_server::Node;
use tokio_postgres::Client;
use tokio_postgres::types::{ToSql, Type};

use crate::http::ask;
use crate::node::{Folder, block_on, connect, open};
use crate::transactions::{rows, run};

const RUNS: &str = "ndb_seek_plan_runs_total";
const FALLBACKS: &str = "ndb_seek_plan_fallbacks_total";

/// A small form of the shop in `benches/everyday.py`.
const SHOP: &[&str] = &[
    "CREATE TABLE customers (id bigint PRIMARY KEY, email text NOT NULL UNIQUE, name text NOT NULL, \
     active boolean NOT NULL)",
    "CREATE TABLE categories (id int PRIMARY KEY, parent_id int REFERENCES categories, name text NOT NULL)",
    "CREATE TABLE products (id bigint PRIMARY KEY, category_id int NOT NULL REFERENCES categories, \
     name text NOT NULL, price numeric(10,2) NOT NULL)",
    "CREATE TABLE orders (id bigint PRIMARY KEY, customer_id bigint NOT NULL REFERENCES customers, \
     status text NOT NULL, total numeric(12,2) NOT NULL, created_at timestamptz NOT NULL)",
    "CREATE TABLE items (order_id bigint NOT NULL REFERENCES orders, line int NOT NULL, \
     product_id bigint NOT NULL REFERENCES products, quantity int NOT NULL, price numeric(10,2) NOT NULL, \
     PRIMARY KEY (order_id, line))",
    "INSERT INTO customers SELECT g, 'user' || g || '@example.org', 'Name ' || g, g % 10 > 0 \
     FROM generate_series(1, 2000) g",
    "INSERT INTO categories SELECT g, nullif(g / 4, 0), 'Category ' || g FROM generate_series(1, 60) g",
    "INSERT INTO products SELECT g, 1 + g % 60, 'Product ' || g, g % 97 * 1.25 FROM generate_series(1, 3000) g",
    "INSERT INTO orders SELECT g, 1 + g * 7 % 2000, CASE WHEN g % 3 = 0 THEN 'open' ELSE 'paid' END, g % 89 * 2.5, \
     to_timestamp(1600000000 + g * 20) FROM generate_series(1, 6000) g",
    "INSERT INTO items SELECT g, n, 1 + (g * 3 + n) % 3000, 1 + g % 7, 9.99 \
     FROM generate_series(1, 6000) g, generate_series(1, 3) n",
    "CREATE INDEX ON orders (customer_id, created_at)",
    "CREATE INDEX ON orders (created_at)",
    "CREATE INDEX ON items (product_id)",
    "CREATE INDEX ON products (category_id, price)",
    "CREATE INDEX ON categories (parent_id)",
    "CREATE INDEX ON customers (lower(name))",
    "CREATE VIEW order_summaries AS SELECT o.id, o.customer_id, c.email, o.total \
     FROM orders o JOIN customers c ON c.id = o.customer_id",
    "CREATE FUNCTION spent(customer bigint) RETURNS numeric LANGUAGE plpgsql STABLE AS $$ DECLARE result numeric; \
     BEGIN SELECT sum(total) INTO result FROM orders WHERE customer_id = customer; RETURN coalesce(result, 0); END $$",
    "ANALYZE",
];

/// The reads of `benches/everyday.py`, except the point select, which has a shorter path.
const READS: &[&str] = &[
    "SELECT id, name FROM customers WHERE email = 'user' || $1::int || '@example.org'",
    "SELECT id FROM customers WHERE lower(name) = 'name ' || $1::int ORDER BY id",
    "SELECT id, name, price FROM products WHERE id IN ($1, $1 + 1, $1 + 7, $1 + 20, $1 + 99) ORDER BY id",
    "SELECT * FROM items WHERE order_id = $1 ORDER BY line",
    "SELECT * FROM orders WHERE customer_id = $1 ORDER BY created_at DESC, id LIMIT 10",
    "SELECT id, total FROM orders ORDER BY created_at DESC LIMIT 20",
    "SELECT id, name FROM customers WHERE id > $1 ORDER BY id LIMIT 25",
    "SELECT id, name, price FROM products WHERE category_id = $1 ORDER BY price, id LIMIT 20 OFFSET 20",
    "SELECT count(*), sum(total) FROM orders WHERE customer_id = $1",
    "SELECT EXISTS (SELECT 1 FROM orders WHERE customer_id = $1 AND status = 'open')",
    "SELECT max(id) FROM orders",
    "SELECT o.id, o.total, c.email FROM orders o JOIN customers c ON c.id = o.customer_id WHERE o.id = $1",
    "SELECT * FROM order_summaries WHERE id = $1",
    "SELECT o.id, i.line, p.name, k.name, i.quantity FROM orders o JOIN items i ON i.order_id = o.id \
     JOIN products p ON p.id = i.product_id JOIN categories k ON k.id = p.category_id \
     WHERE o.customer_id = $1 ORDER BY o.id, i.line",
    "SELECT o.id, c.name FROM orders o JOIN customers c ON c.id = o.customer_id \
     WHERE c.active ORDER BY o.created_at DESC LIMIT 20",
    "SELECT c.id, count(o.id), max(o.created_at) FROM customers c LEFT JOIN orders o ON o.customer_id = c.id \
     WHERE c.id BETWEEN $1 AND $1 + 19 GROUP BY c.id ORDER BY c.id",
    "SELECT c.id, (SELECT count(*) FROM orders o WHERE o.customer_id = c.id) FROM customers c \
     WHERE c.id > $1 ORDER BY c.id LIMIT 20",
    "SELECT p.id FROM products p WHERE p.category_id = $1 \
     AND EXISTS (SELECT 1 FROM items i WHERE i.product_id = p.id AND i.quantity = 5) ORDER BY p.price, p.id LIMIT 10",
    "SELECT c.id, o.id FROM customers c, LATERAL (SELECT id FROM orders WHERE customer_id = c.id \
     ORDER BY created_at DESC LIMIT 1) o WHERE c.id BETWEEN $1 AND $1 + 9 ORDER BY 1",
    "SELECT jsonb_build_object('id', o.id, 'items', (SELECT jsonb_agg(jsonb_build_object('p', product_id, 'n', quantity) \
     ORDER BY line) FROM items WHERE order_id = o.id)) FROM orders o WHERE o.customer_id = $1 ORDER BY o.id",
    "WITH RECURSIVE up AS (SELECT id, parent_id FROM categories WHERE id = $1 UNION ALL \
     SELECT k.id, k.parent_id FROM categories k JOIN up ON k.id = up.parent_id) SELECT id FROM up ORDER BY id",
    "SELECT id, sum(total) OVER (ORDER BY created_at, id) FROM orders WHERE customer_id = $1 ORDER BY id",
    "SELECT spent($1)",
    "SELECT 1",
];

/// Other forms that applications send often.
const MORE_READS: &[&str] = &[
    "SELECT * FROM items WHERE (order_id, line) > ($1, 2) ORDER BY order_id, line LIMIT 5",
    "SELECT id FROM products WHERE category_id = $1 AND (price, id) < (60, 900) ORDER BY price DESC, id DESC LIMIT 5",
    "SELECT id FROM orders WHERE customer_id = $1 AND created_at < now() - interval '30 days' ORDER BY id",
    "SELECT id FROM orders WHERE customer_id = $1 AND id > 100 AND id % 2 = 0 ORDER BY id",
    "SELECT count(*) FILTER (WHERE status = 'open'), bool_or(total > 50) FROM orders WHERE customer_id = $1",
    "SELECT json_agg(json_build_object('n', quantity) ORDER BY line)::text FROM items WHERE order_id = $1",
    "SELECT row_to_json(i)::text FROM items i WHERE order_id = $1 ORDER BY line",
];

/// The first executions of a statement are planned, and those of a text find out which literals vary.
const FIRST: [i32; 6] = [21, 22, 23, 24, 25, 26];
const COUNTED: [i32; 4] = [31, 32, 33, 34];

fn metric(node: &Node, name: &str) -> usize {
    let (_, text) = ask(node, "GET", "/metrics", &[], "");
    let mut lines = text.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.expect(name)
}

/// Calls `execute` with each number, and returns whether seek plans have answered all counted executions.
async fn takes_seek_plan(node: &Node, execute: impl AsyncFn(i32)) -> bool {
    for n in FIRST {
        execute(n).await;
    }
    let before = metric(node, RUNS);
    for n in COUNTED {
        execute(n).await;
    }
    metric(node, RUNS) >= before + COUNTED.len()
}

/// Runs a statement as text, and compares its rows with those of a session that has no seek plans.
async fn compare(client: &Client, without: &Client, sql: &str, n: i32) {
    let text = sql.replace("$1", &n.to_string());
    let expected = rows(without, &text).await;
    assert_eq!(rows(client, &text).await, expected, "{text}");
}

#[test]
fn everyday_reads_take_seek_plans() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (client, without) = (connect(&node).await, connect(&node).await);
        for sql in SHOP {
            run(&client, sql).await;
        }
        run(&without, "SET seek_plans = off").await;
        let mut missed = Vec::new();
        for sql in READS.iter().chain(MORE_READS) {
            let statement = client.prepare(sql).await.expect(sql);
            let prepared = async |n: i32| {
                let wide = i64::from(n);
                let values: Vec<&(dyn ToSql + Sync)> = match statement.params() {
                    [] => Vec::new(),
                    [only] if *only == Type::INT8 => vec![&wide],
                    _ => vec![&n],
                };
                client.query(&statement, &values).await.expect(sql);
            };
            if !takes_seek_plan(&node, prepared).await {
                missed.push(format!("prepared: {sql}"));
            }
            let as_text = async |n: i32| compare(&client, &without, sql, n).await;
            if !takes_seek_plan(&node, as_text).await {
                missed.push(format!("as text: {sql}"));
            }
        }
        let fallbacks = metric(&node, FALLBACKS);
        assert!(missed.is_empty(), "{fallbacks} fallbacks; {missed:#?}");
    });
    node.stop().expect("stops");
}

#[test]
fn a_plan_that_gives_up_is_counted_and_tried_less_often() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        run(&client, "CREATE TABLE t (id int PRIMARY KEY)").await;
        run(&client, "INSERT INTO t SELECT generate_series(1, 2000)").await;
        let sql = "SELECT id FROM t WHERE id BETWEEN $1 AND $2 ORDER BY id";
        let statement = client.prepare(sql).await.expect(sql);
        let before = metric(&node, FALLBACKS);
        for _ in 0..40 {
            let found = client.query(&statement, &[&1_i32, &1500_i32]).await;
            assert_eq!(found.expect(sql).len(), 1500);
        }
        let fallbacks = metric(&node, FALLBACKS) - before;
        assert!((1..20).contains(&fallbacks), "{fallbacks} fallbacks");
    });
    node.stop().expect("stops");
}

/// A seek plan never yields, so it must not add up many steps that are each short enough.
#[test]
fn a_plan_gives_up_after_a_few_slow_steps() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        run(&client, "CREATE TABLE t (id int PRIMARY KEY, n int)").await;
        run(&client, "INSERT INTO t VALUES (1, 1)").await;
        run(&client, "SET seek_plans = on").await;
        let sql = "WITH RECURSIVE r (n, bytes) AS (SELECT n, n FROM t WHERE id = 1 UNION ALL \
             SELECT n + 1, octet_length(repeat(left(n::text, 1), 70000)) FROM r WHERE n < 100) \
             SELECT sum(bytes) FROM r";
        let before = metric(&node, FALLBACKS);
        let found = client.query_one(sql, &[]).await.expect(sql);
        assert_eq!(found.get::<_, i64>(0), 6_930_001);
        assert_eq!(metric(&node, FALLBACKS), before + 1);
    });
    node.stop().expect("stops");
}

#[test]
fn a_portal_ends_with_its_savepoint_as_without_seek_plans() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let mut client = connect(&node).await;
        run(&client, "CREATE TABLE t (id int PRIMARY KEY)").await;
        let mut outcomes = Vec::new();
        for mode in ["off", "on"] {
            let open = client.transaction().await.expect("begins");
            let sql = format!(
                "SET LOCAL seek_plans = {mode}; SAVEPOINT s; INSERT INTO t VALUES (1), (2), (3)"
            );
            open.batch_execute(&sql).await.expect(&sql);
            let sql = "SELECT id FROM t WHERE id BETWEEN 1 AND 3 ORDER BY id";
            let portal = open.bind(sql, &[]).await.expect(sql);
            assert_eq!(open.query_portal(&portal, 1).await.expect(sql).len(), 1);
            open.batch_execute("ROLLBACK TO s").await.expect("undoes");
            let rest = open.query_portal(&portal, 0).await;
            let rest = rest.map_err(|error| error.code().cloned());
            outcomes.push(rest.map(|found| found.len()));
            open.rollback().await.expect("ends");
        }
        assert_eq!(outcomes[0], outcomes[1]);
    });
    node.stop().expect("stops");
}
