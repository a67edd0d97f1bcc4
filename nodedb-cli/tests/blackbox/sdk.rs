//! The SDK's searches, topics and live queries, and a client of another version of the native protocol.

use std::io::{Read, Write};
use std::time::Duration;

use nodedb_client::{
    Argument, Change, Client, FacetValue, Fetch, Query, Ranking, Row, SqlState, Tree, Value, eq,
    text_match, text_match_in,
};
use nodedb_types::wire::{self, HEADER_BYTES, Header, Hello, Kind, Reader};

use crate::server::{Folder, HANG_MAX, Server, Start};

const WAIT: Duration = HANG_MAX;

async fn start(folder: &Folder, statements: &[&str]) -> (Server, Client) {
    let start = Start {
        cores: 2,
        io: "auto",
    };
    let server = Server::start(folder.path(), start);
    let client = Client::connect(&format!("ndb://{}", server.native)).await;
    let client = client.expect("connects");
    for sql in statements {
        client.execute(sql, &[]).await.expect(sql);
    }
    (server, client)
}

const DOCS: &[&str] = &[
    "CREATE TABLE docs (id INT PRIMARY KEY, kind TEXT, body TEXT, v VECTOR(2))",
    "CREATE INDEX ON docs USING fulltext (body)",
    "CREATE INDEX ON docs USING hnsw (v vector_l2_ops)",
    "INSERT INTO docs VALUES (1, 'a', 'red fox', '[0,0]'), (2, 'a', 'blue whale', '[1,0]'),
       (3, 'b', 'red red fox', '[2,0]'), (4, NULL, 'fox red', '[3,0]')",
];

async fn rows(client: &Client, query: Query) -> nodedb_client::Result<Vec<Row>> {
    client.query(query).await?.collect().await
}

#[tokio::test]
async fn a_fetch_has_the_rights_and_policies_of_its_caller() {
    let folder = Folder::new("sdk-fetch");
    let statements = [
        "CREATE TYPE mood AS ENUM ('calm', 'glad')",
        "CREATE TABLE staff (team TEXT, id INT, boss INT, pay NUMERIC, mood mood, v VECTOR(1),
           PRIMARY KEY (team, id), FOREIGN KEY (team, boss) REFERENCES staff)",
        "INSERT INTO staff SELECT team, n, nullif(n / 3, 0), n + 0.50, 'glad', ('[' || n || ']')::vector
           FROM generate_series(1, 40) n, unnest(ARRAY['a', 'b']) team",
        "CREATE ROLE reader",
        "GRANT SELECT (team, id, boss) ON staff TO reader",
        "ALTER TABLE staff ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY not_five ON staff USING (id <> 5)",
    ];
    let (_server, client) = start(&folder, &statements).await;
    let staff = || Query::over("staff").columns(["id"]);
    let one = |id: i32| staff().filter(eq("team", "a").and(eq("id", id))).limit(1);
    let last = || Fetch::from(staff().by_column("id", true).limit(2));
    let tree = || Fetch::from(one(1)).many("below", last().many("below", last()));
    fn shown(mut tree: Tree) -> String {
        let below = tree.many("below").unwrap_or_default();
        let below: Vec<String> = below.into_iter().map(shown).collect();
        format!("{}({})", tree.take::<i64>("id").unwrap(), below.join(" "))
    }
    let fetched = async |fetch: Fetch| {
        let trees = client.fetch::<Tree>(fetch).await;
        trees.map(|mut all| all.remove(0)).map_err(|e| e.code())
    };
    let all = fetched(tree()).await.map(shown);
    assert_eq!(all.as_deref(), Ok("1(5(17() 16()) 4(14() 13()))"));

    let with_boss = |id, boss: Query| Fetch::from(one(id)).one("boss", boss);
    let mut nine = fetched(with_boss(9, Query::over("staff"))).await.unwrap();
    let mut boss: Tree = nine.one("boss").unwrap().unwrap();
    let pay = nodedb_types::text::parse("3.50", &nodedb_types::DataType::Numeric(None));
    assert_eq!(boss.take::<Value>("pay").unwrap(), pay.unwrap());
    assert_eq!(boss.take::<String>("mood").unwrap(), "glad");
    assert_eq!(boss.take::<Vec<f32>>("v").unwrap(), [3.0]);
    let mismatch = boss.take::<bool>("id").unwrap_err();
    assert_eq!(mismatch.code(), SqlState::DatatypeMismatch);
    let nearest = staff().nearest("v", "<->", vec![4.2], "d").limit(2);
    let ranked = fetched(Fetch::from(one(1)).many("below", nearest)).await;
    assert_eq!(ranked.map(shown).as_deref(), Ok("1(4() 5())"));

    let over = Err(SqlState::ProgramLimitExceeded);
    assert_eq!(fetched(tree().budget(1, 100)).await, over);
    assert_eq!(fetched(tree().budget(2, 6)).await, over);
    assert_eq!(fetched(tree().many("all", staff())).await, over);
    let unknown = fetched(tree().many("other", last().via("pay"))).await;
    assert_eq!(unknown, Err(SqlState::UndefinedObject));

    client.execute("SET ROLE reader", &[]).await.unwrap();
    let visible = fetched(tree().budget(2, 7)).await.map(shown);
    assert_eq!(visible.as_deref(), Ok("1(4(14() 13()) 3(11() 10()))"));
    let mut fifteen = fetched(with_boss(15, staff())).await.unwrap();
    assert_eq!(fifteen.one::<Tree>("boss").unwrap(), None);
    let denied = fetched(with_boss(9, Query::over("staff"))).await;
    assert_eq!(denied, Err(SqlState::InsufficientPrivilege));
}

#[tokio::test]
async fn a_search_under_a_policy_with_a_subquery_survives_a_kill() {
    let folder = Folder::new("sdk-policy");
    let policy = [
        "CREATE TABLE shares AS SELECT n AS doc, 'reader' AS who FROM generate_series(2, 4) n",
        "CREATE TABLE shown (LIKE docs INCLUDING ALL)",
        "INSERT INTO shown SELECT * FROM docs WHERE id > 1",
        "CREATE ROLE reader LOGIN PASSWORD 'secret'",
        "GRANT SELECT ON docs, shares, shown TO reader",
        "ALTER TABLE docs ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY shared ON docs USING (id IN (SELECT doc FROM shares WHERE who = current_user))",
    ];
    for statements in [[DOCS, &policy].concat(), Vec::new()] {
        let (server, client) = start(&folder, &statements).await;
        client.execute("SET ROLE reader", &[]).await.unwrap();
        let answers = async |table: &str| {
            let (near, best) = (
                || Ranking::nearest("v", "<->", vec![0.0f32, 0.0]),
                || Ranking::best_match("red"),
            );
            let all = || {
                Query::over(table)
                    .columns(["id"])
                    .facet("kind", None, "kinds")
                    .limit(2)
            };
            let mut native = Vec::new();
            for query in [
                all().rank_by(near(), "score"),
                all().rank_by(best(), "score"),
                all().fuse([near(), best()], "score"),
            ] {
                native.extend(rows(&client, query).await.unwrap());
            }
            let sql = format!(
                "SELECT id, bm25_score(d, 'red'), highlight(body, 'red'), count(*) OVER () FROM {table} d
                 ORDER BY rrf(v <-> '[0,0]', bm25_score(d, 'red')) DESC LIMIT 2"
            );
            let login =
                "Authorization: Basic cmVhZGVyOnNlY3JldA==\r\nContent-Type: application/json\r\n";
            let body = serde_json::json!({ "sql": sql }).to_string();
            let reply =
                crate::http::request(&server, "POST /v1/query", login, body.as_bytes()).await;
            let web = reply.json()["rows"].clone();
            assert_eq!(
                (native.len(), web.as_array().map(Vec::len)),
                (6, Some(2)),
                "{reply:?}"
            );
            (native, web)
        };
        assert_eq!(answers("docs").await, answers("shown").await);
        server.kill();
    }
}

#[tokio::test]
async fn a_search_says_what_sql_says() {
    let folder = Folder::new("sdk-search");
    let (_server, client) = start(&folder, DOCS).await;
    let rankings = || {
        let near = Ranking::nearest("v", "<->", vec![0.0f32, 0.0]);
        [near, Ranking::best_match("red").weight(3.0)]
    };
    let search = Query::over("docs")
        .columns(["id"])
        .facet("kind", Some(2), "kinds")
        .total("total")
        .compute("upper", vec![Argument::Column("body".into())], "loud")
        .fuse_with(rankings(), Some(1.0), Some(3), "score")
        .recall(1.0)
        .limit(2);
    let sql = "SELECT id, facet(kind, 2) OVER () AS kinds, count(*) OVER () AS total, upper(body) AS loud,
                 rrf(v <-> '[0,0]', bm25_score(docs, 'red'), weights => ARRAY[1, 3], k => 1, depth => 3) AS score
               FROM docs ORDER BY score DESC LIMIT 2";
    let expected = client.sql(sql, &[]).await.unwrap().collect().await.unwrap();
    let found = rows(&client, search.clone()).await.unwrap();
    assert_eq!(found, expected);
    let by_default = search.clone().fuse(rankings(), "score");
    assert_ne!(rows(&client, by_default).await.unwrap(), expected);
    let by_ranks = search
        .clone()
        .fuse_ranks(rankings(), Some(1.0), Some(3), "score");
    let sql = sql.replace("k => 1", "k => 1, strength => false");
    let plain = client
        .sql(&sql, &[])
        .await
        .unwrap()
        .collect()
        .await
        .unwrap();
    assert_ne!(plain, expected);
    assert_eq!(rows(&client, by_ranks).await.unwrap(), plain);
    let counted = |value: Option<&str>, count| FacetValue {
        value: value.map(str::to_owned),
        count,
    };
    let kinds = vec![counted(Some("a"), 2), counted(None, 1)];
    assert_eq!(found[0].facet("kinds"), Some(kinds));
    assert_eq!(client.count(search.clone()).await.unwrap(), 4);

    let narrow = search.filter(text_match("\"red fox\" OR wha*").and(eq("kind", "a")));
    let steps = client.explain_why(vec![3.into()], narrow).await.unwrap();
    let passed = steps.iter().map(|step| step.passed == Some(true));
    assert!(passed.eq([true, false, false, false, false, false]));
    assert_eq!(steps[1].value.as_deref(), Some("\"kind\" = b"));
    assert_eq!(steps[5].value.as_deref(), Some("excluded by condition 2"));

    let by_column = Query::over("docs")
        .filter(text_match_in("body", "fox"))
        .rank_by(Ranking::best_match("red").in_column("body"), "score");
    let found = rows(&client, by_column.limit(1)).await.unwrap();
    assert_eq!(found[0].get("id"), Some(&3.into()));

    let fused = || Query::over("docs").fuse(rankings(), "score").limit(1);
    assert_eq!(rows(&client, fused().ef_search(9)).await.unwrap().len(), 1);
    for wrong in [fused().recall(1.5), fused().ef_search(0)] {
        let failure = rows(&client, wrong).await.unwrap_err();
        assert_eq!(failure.code(), SqlState::InvalidParameterValue);
    }
}

/// A search with a recall below 1 is sampled, and `ndb_vector_recall` shows that. An exact one is not.
#[tokio::test]
async fn the_recall_of_a_request_overrides_that_of_the_session() {
    let folder = Folder::new("sdk-recall");
    // All rows are on one shard, which makes them enough for a graph.
    let schema = [
        "CREATE TABLE p (part INT, id INT, v VECTOR(2), PRIMARY KEY (part, id)) WITH (engine = 'kv')",
        "INSERT INTO p SELECT 0, n, ARRAY[n % 71, n / 71]::vector FROM generate_series(1, 2100) n",
        "CREATE INDEX ON p USING hnsw (v vector_l2_ops) WITH (m = 2, ef_construction = 4)",
        "SET vector_recall = 1",
    ];
    let (_server, client) = start(&folder, &schema).await;
    let near = || {
        Query::over("p")
            .nearest("v", "<->", vec![3.0, 3.0], "d")
            .limit(1)
    };
    let sampled = || client.execute("SELECT FROM ndb_vector_recall WHERE samples > 0", &[]);
    for exact in [near(), near().ef_search(10), near()] {
        rows(&client, exact).await.unwrap();
    }
    assert_eq!(sampled().await.unwrap(), 0);
    rows(&client, near().recall(0.9)).await.unwrap();
    assert_ne!(sampled().await.unwrap(), 0);
}

#[tokio::test]
async fn a_client_of_another_protocol_version_is_refused() {
    let folder = Folder::new("sdk-version");
    let (server, _client) = start(&folder, &[]).await;
    // A later version may add fields to its greeting.
    for (version, more) in [(wire::VERSION - 1, 0), (wire::VERSION + 1, 3)] {
        let hello = Hello {
            database: None,
            version,
            agent: String::new(),
        };
        let payload = [hello.encode(), vec![0xff; more]].concat();
        let mut socket = std::net::TcpStream::connect(server.native).unwrap();
        socket.set_read_timeout(Some(WAIT)).unwrap();
        let frame = wire::frame(0, Kind::Hello, &payload).unwrap();
        socket.write_all(&frame).unwrap();
        let mut head = [0; HEADER_BYTES];
        socket.read_exact(&mut head).unwrap();
        let header = Header::decode(&head).unwrap();
        assert_eq!(header.kind, Kind::Failed);
        let mut payload = vec![0; header.length];
        socket.read_exact(&mut payload).unwrap();
        let failure = Reader::new(&payload).failure().unwrap();
        assert_eq!(failure.code(), SqlState::ProtocolViolation);
        let expected = format!(
            "the client speaks version {version} of the native protocol, but the server speaks version {}",
            wire::VERSION
        );
        assert_eq!(failure.message(), expected);
    }
}

#[tokio::test]
async fn messages_are_published_and_consumed() {
    let folder = Folder::new("sdk-topics");
    let schema = [
        "CREATE TOPIC \"Sales\" WITH (partitions = 1)",
        "CREATE CONSUMER GROUP billing ON TOPIC \"Sales\"",
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "CREATE CHANGE STREAM changes ON t",
        "CREATE CONSUMER GROUP mailer ON STREAM changes",
        "INSERT INTO t VALUES (7)",
    ];
    let (_server, client) = start(&folder, &schema).await;
    let topic = "\"Sales\"";
    client.publish(topic, &[]).await.unwrap();
    let broken = client.publish(topic, &[(None, "1"), (None, "{")]).await;
    assert_eq!(broken.unwrap_err().code().code(), "22P02");
    let messages = [(Some("ada"), r#"{"n": 1}"#), (None, "2")];
    client.publish(topic, &messages).await.unwrap();

    let tx = client.begin().await.unwrap();
    let taken = tx.consume(topic, "billing", 1, WAIT).await.unwrap();
    assert_eq!(taken.len(), 1);
    tx.publish(topic, &[(None, "3")]).await.unwrap();
    tx.rollback().await.unwrap();

    let taken = client.consume(topic, "billing", 10, WAIT).await.unwrap();
    let taken = taken
        .iter()
        .map(|m| (m.offset, m.key.as_deref(), m.value.as_deref()));
    let expected = (0..)
        .zip(messages)
        .map(|(at, (key, value))| (at, key, Some(value)));
    assert_eq!(Vec::from_iter(taken), Vec::from_iter(expected));
    let none = client.consume(topic, "billing", 10, Duration::ZERO).await;
    assert_eq!(none.unwrap(), []);

    let tx = client.begin().await.unwrap();
    let waiting = tx.consume(topic, "billing", 10, WAIT);
    let (late, published) = tokio::join!(waiting, client.publish(topic, &[(None, "4")]));
    published.unwrap();
    assert_eq!(late.unwrap()[0].offset, 2);
    tx.commit().await.unwrap();

    let changes = client.consume_stream("changes", "mailer", 10, WAIT).await;
    assert_eq!(changes.unwrap()[0].get("op"), Some(&"insert".into()));
}

#[tokio::test]
async fn a_live_query_follows_its_rows() {
    let folder = Folder::new("sdk-live");
    let (_server, client) = start(&folder, DOCS).await;
    let run = async |sql| client.execute(sql, &[]).await.expect(sql);
    let next = async |live: &mut nodedb_client::Live| {
        let update = tokio::time::timeout(WAIT, live.next()).await;
        update.expect("an update")
    };
    let sql = "LIVE SELECT id, body FROM docs WHERE kind = $1 ORDER BY id";
    let mut live = client.live(sql, &["c".into()]).await.unwrap();
    assert_eq!(live.columns()[1].0, "body");
    assert_eq!(next(&mut live).await.unwrap(), []);

    run("UPDATE docs SET kind = 'c' WHERE id = 2").await;
    let update = next(&mut live).await.unwrap();
    let [Change::Enter { id, after, row }] = &update[..] else {
        panic!("{update:?}");
    };
    assert_eq!((*after, row.get("id")), (Some(0), Some(&Value::Int4(2))));
    run("UPDATE docs SET body = 'grey' WHERE id = 2").await;
    let update = next(&mut live).await.unwrap();
    assert!(
        matches!(&update[..], [Change::Change { row, .. }] if row.values()[1] == "grey".into())
    );
    run("DELETE FROM docs WHERE id = 2").await;
    assert_eq!(next(&mut live).await.unwrap(), [Change::Leave { id: *id }]);

    let fused = "LIVE SELECT id FROM docs ORDER BY rrf(v <-> '[9,0]', bm25_score(docs, 'owl'), strength => false) DESC LIMIT 1";
    let mut best = client.live(fused, &[]).await.unwrap();
    assert_eq!(next(&mut best).await.unwrap().len(), 1);
    run("UPDATE docs SET body = 'owl' WHERE id = 1").await;
    let update = next(&mut best).await.unwrap();
    let is_new = |change: &Change| matches!(change, Change::Enter { row, .. } if row.values()[0] == 1.into());
    assert!(update.iter().any(is_new), "{update:?}");

    assert!(client.live("SELECT 1", &[]).await.is_err());
    run("DROP TABLE docs").await;
    let failure = next(&mut live).await.unwrap_err();
    assert_eq!(failure.code(), SqlState::UndefinedTable);
}

#[tokio::test]
async fn a_put_leaves_out_hidden_and_generated_columns() {
    let folder = Folder::new("sdk-put");
    let statements = [
        "CREATE TABLE t (id INT PRIMARY KEY, v TEXT, gone INT, loud TEXT GENERATED ALWAYS AS (upper(v)) STORED)",
        "ALTER TABLE t DROP gone",
        "CREATE INDEX ON t (lower(v))",
    ];
    let (_server, client) = start(&folder, &statements).await;
    for text in ["a", "b"] {
        let row = vec![("id", Value::Int4(1)), ("v", text.into())];
        assert_eq!(client.put("t", vec![row]).await.unwrap(), 1);
    }
    let found = rows(&client, Query::over("t")).await.unwrap();
    assert_eq!(found[0].get("loud"), Some(&Value::from("B")));
}

#[tokio::test]
async fn a_fraction_is_not_rounded_to_another_key() {
    let folder = Folder::new("sdk-fraction");
    let (_server, client) = start(&folder, DOCS).await;
    let deleted = client.delete("docs", vec![Value::Float8(1.6)]).await;
    assert_eq!(deleted.unwrap_err().sqlstate(), "22P02");
    let deleted = client.delete("docs", vec![Value::Float8(2.0)]).await;
    assert_eq!(deleted.unwrap(), 1);
}

#[tokio::test]
async fn late_cancels_do_not_displace_that_of_a_waiting_request() {
    let folder = Folder::new("sdk-cancels");
    let (_server, client) = start(&folder, DOCS).await;
    for _ in 0..100 {
        let answer = client.sql("SELECT 1", &[]).await.unwrap();
        let canceller = answer.canceller();
        answer.collect().await.unwrap();
        canceller.cancel();
    }
    let mut endless = client.sql("LIVE SELECT id FROM docs", &[]).await.unwrap();
    endless.next().await.unwrap();
    let waiting = client.sql("DELETE FROM docs", &[]).await.unwrap();
    waiting.canceller().cancel();
    drop(endless);
    let failure = waiting.collect().await.unwrap_err();
    assert_eq!(failure.code(), SqlState::QueryCanceled);
}

#[tokio::test]
async fn a_live_query_follows_the_labels_of_its_constants() {
    let folder = Folder::new("sdk-labels");
    let statements = [
        "CREATE TYPE mood AS ENUM ('calm')",
        "CREATE TABLE t AS SELECT 1 AS n",
    ];
    let (_server, client) = start(&folder, &statements).await;
    let sql = "LIVE SELECT (enum_range(NULL::mood))[n]::text FROM t";
    let mut live = client.live(sql, &[]).await.unwrap();
    live.next().await.unwrap();
    let rename = "ALTER TYPE mood RENAME VALUE 'calm' TO 'glad'";
    client.execute(rename, &[]).await.unwrap();
    let update = tokio::time::timeout(WAIT, live.next()).await;
    let update = update.expect("an update").unwrap();
    assert!(
        matches!(&update[..], [Change::Change { row, .. }] if row.values()[0] == "glad".into())
    );
}

#[tokio::test]
async fn live_queries_and_transactions_have_the_role_of_their_client() {
    let folder = Folder::new("sdk-role");
    let statements = [
        "CREATE TABLE notes AS SELECT n AS id FROM generate_series(1, 3) n",
        "CREATE ROLE reader",
        "GRANT SELECT ON notes TO reader",
        "ALTER TABLE notes ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY one ON notes USING (id = 1)",
    ];
    let (_server, client) = start(&folder, &statements).await;
    for (change, visible) in [
        ("SET ROLE reader", 1),
        ("RESET ROLE", 3),
        ("SELECT set_config('role', 'reader', false)", 1),
        ("DISCARD ALL", 3),
        ("SET SESSION AUTHORIZATION reader", 1),
        ("RESET SESSION AUTHORIZATION", 3),
    ] {
        client.execute(change, &[]).await.unwrap();
        let mut live = client.live("LIVE SELECT id FROM notes", &[]).await.unwrap();
        let watched = live.next().await.unwrap().len() as u64;
        let read = client.transaction(|own| async move { own.execute("TABLE notes", &[]).await });
        let read = read.await.unwrap();
        let other = client.connect_in_role().await.unwrap();
        let aside = other.execute("TABLE notes", &[]).await.unwrap();
        assert_eq!([watched, read, aside], [visible; 3], "{change}");
    }
}
