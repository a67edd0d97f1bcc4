//! Transactions over the native protocol and over HTTP.

use nodedb_client::{Client, Failure, Query, SqlState, Value, eq};
use serde_json::{Value as Json, json};

use crate::http::{JSON, Reply, SQL, request};
use crate::server::{Folder, Server, Start};

fn start(folder: &Folder) -> Server {
    let start = Start {
        cores: 2,
        io: "auto",
    };
    Server::start(folder.path(), start)
}

async fn accounts(server: &Server) -> Client {
    let client = Client::connect(&format!("ndb://{}", server.native))
        .await
        .expect("connects");
    for sql in [
        "CREATE TABLE accounts (id BIGINT PRIMARY KEY, balance BIGINT)",
        "INSERT INTO accounts VALUES (1, 100), (2, 100), (3, 100)",
    ] {
        client.execute(sql, &[]).await.expect(sql);
    }
    client
}

async fn balances(client: &Client) -> Vec<Value> {
    let rows = client
        .sql("SELECT balance FROM accounts ORDER BY id", &[])
        .await
        .expect("reads");
    let rows = rows.collect().await.expect("reads");
    rows.iter().map(|row| row.values()[0].clone()).collect()
}

fn values(all: &[i64]) -> Vec<Value> {
    all.iter().map(|n| Value::Int8(*n)).collect()
}

#[tokio::test]
async fn every_request_of_a_transaction_sees_its_writes_and_others_do_not() {
    let folder = Folder::new("sdk-transactions");
    let server = start(&folder);
    let client = &accounts(&server).await;
    let all = || Query::over("accounts");
    client
        .transaction(|tx| async move {
            tx.put(
                "accounts",
                vec![vec![("id", 4i64.into()), ("balance", 7i64.into())]],
            )
            .await?;
            tx.delete("accounts", vec![1i64.into()]).await?;
            tx.execute("UPDATE accounts SET balance = 1 WHERE id = 2", &[])
                .await?;
            assert_eq!(tx.count(all()).await?, 3);
            assert_eq!(tx.count(all().filter(eq("balance", 7i64))).await?, 1);
            let keys = vec![1i64.into(), 2i64.into(), 4i64.into()];
            let got = tx.get("accounts", keys, &["balance"]).await?;
            assert_eq!(got.collect().await?.len(), 2);
            // The client itself is not in it.
            assert_eq!(balances(client).await, values(&[100, 100, 100]));
            // What the transaction makes is there for its requests of every kind.
            tx.execute("CREATE TABLE made (id INT PRIMARY KEY)", &[])
                .await?;
            tx.put("made", vec![vec![("id", 1i32.into())]]).await
        })
        .await
        .expect("commits");
    assert_eq!(balances(client).await, values(&[1, 100, 7]));
    assert_eq!(client.count(Query::over("made")).await.expect("counts"), 1);
}

#[tokio::test]
async fn a_transaction_ends_as_a_whole() {
    let folder = Folder::new("sdk-ends");
    let server = start(&folder);
    let client = accounts(&server).await;
    let before = values(&[100, 100, 100]);
    let spend = "UPDATE accounts SET balance = balance - 1 WHERE id = $1";

    // An error of the work.
    let failed: Result<(), Failure> = client
        .transaction(|tx| async move {
            tx.execute(spend, &[1i64.into()]).await?;
            Err(Failure::new(SqlState::CheckViolation, "not today"))
        })
        .await;
    assert_eq!(failed.expect_err("fails").message(), "not today");
    assert_eq!(balances(&client).await, before);

    // An error that the work does not pass on.
    let failed = client
        .transaction(|tx| async move {
            tx.execute(spend, &[1i64.into()]).await?;
            let _ = tx.execute("SELECT 1 / 0", &[]).await;
            Ok(())
        })
        .await;
    let code = failed.expect_err("fails").code();
    assert_eq!(code, SqlState::InFailedTransaction);
    assert_eq!(balances(&client).await, before);

    // Dropped: its locks go, so that the next writer need not wait for long.
    let tx = client.begin().await.expect("begins");
    tx.execute(spend, &[1i64.into()]).await.expect("writes");
    drop(tx);
    client.execute(spend, &[1i64.into()]).await.expect("writes");
    assert_eq!(balances(&client).await, values(&[99, 100, 100]));

    // Rows that are not read to their end do no harm.
    let tx = client.begin().await.expect("begins");
    tx.execute(spend, &[1i64.into()]).await.expect("writes");
    let many = "SELECT x FROM generate_series(1, 10000000) AS g (x)";
    let mut rows = tx.sql(many, &[]).await.expect("asks");
    rows.next().await.expect("reads");
    drop(rows);
    tx.execute("SAVEPOINT here", &[])
        .await
        .expect("a savepoint");
    tx.execute(spend, &[1i64.into()]).await.expect("writes");
    tx.execute("ROLLBACK TO here", &[])
        .await
        .expect("goes back");
    tx.execute("SET statement_timeout = 12345", &[])
        .await
        .expect("is set");
    tx.commit().await.expect("commits");
    assert_eq!(balances(&client).await, values(&[98, 100, 100]));

    // The next transaction has nothing of that.
    let tx = client.begin().await.expect("begins");
    let shown = tx.sql("SHOW statement_timeout", &[]).await.expect("asks");
    let shown = shown.collect().await.expect("reads");
    assert_eq!(shown[0].values()[0], Value::Text("0".to_owned()));
    for sql in ["BEGIN", "COMMIT", "ROLLBACK"] {
        let tx = client.begin().await.expect("begins");
        let refused = tx.execute(sql, &[]).await.expect_err(sql);
        assert_eq!(refused.code(), SqlState::FeatureNotSupported, "{sql}");
        let refused = client.execute(sql, &[]).await.expect_err(sql);
        assert_eq!(refused.code(), SqlState::FeatureNotSupported, "{sql}");
    }

    // An idle one is ended by the server.
    tx.execute("SET idle_in_transaction_session_timeout = 50", &[])
        .await
        .expect("is set");
    let failure = loop {
        // reason: only a client that asks for nothing is idle.
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        if let Err(failure) = tx.execute("SELECT 1", &[]).await {
            break failure;
        }
    };
    assert_eq!(failure.code(), SqlState::IdleInTransactionTimeout);
}

/// Each reads all balances and writes one: only one order of them gives these sums.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_that_meet_run_again() {
    const TASKS: i64 = 4;
    const TURNS: i64 = 10;
    let folder = Folder::new("sdk-again");
    let server = start(&folder);
    let client = accounts(&server).await;
    let spawn = |task: i64| {
        let client = client.clone();
        tokio::spawn(async move {
            client
                .transaction(|tx| async move {
                    tx.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", &[])
                        .await?;
                    for id in [1 + task % 3, 1 + (task + 1) % 3] {
                        let add = "UPDATE accounts SET balance = balance + 1 WHERE id = $1";
                        tx.execute(add, &[id.into()]).await?;
                    }
                    Ok::<(), Failure>(())
                })
                .await
        })
    };
    // The runs of a transaction are limited. In one turn it can lose only to the three others, however slow the machine is.
    for _ in 0..TURNS {
        for task in Vec::from_iter((0..TASKS).map(spawn)) {
            task.await.expect("no panic").expect("commits in the end");
        }
    }
    let rows = client
        .sql("SELECT sum(balance)::bigint FROM accounts", &[])
        .await
        .expect("asks");
    let rows = rows.collect().await.expect("reads");
    assert_eq!(rows[0].values()[0], Value::Int8(300 + 2 * TASKS * TURNS));
}

async fn query(server: &Server, headers: &str, body: &Json) -> Reply {
    let headers = format!("{JSON}{headers}");
    request(
        server,
        "POST /v1/query",
        &headers,
        body.to_string().as_bytes(),
    )
    .await
}

#[tokio::test]
async fn a_list_of_statements_is_one_transaction() {
    let folder = Folder::new("http-lists");
    let server = start(&folder);
    let client = accounts(&server).await;
    let spend = "UPDATE accounts SET balance = balance - $1 WHERE id = $2 RETURNING balance";
    let list = json!({"statements": [
        {"sql": spend, "params": [30, 1]},
        {"sql": "SET LOCAL TIME ZONE 'Asia/Tokyo'"},
        {"sql": "SHOW timezone"},
        {"sql": "SELECT sum(balance)::int AS sum FROM accounts"},
    ]});
    let reply = query(&server, "", &list).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    let reply = reply.json();
    let results = reply["results"].as_array().expect("a list");
    assert_eq!(results.len(), 4);
    assert_eq!(results[0]["rows"], json!([[70]]));
    assert_eq!(results[1]["command"], "SET");
    assert_eq!(results[2]["rows"], json!([["Asia/Tokyo"]]));
    assert_eq!(results[3]["rows"], json!([[270]]));

    // All or nothing, and it is said which statement has failed.
    let list = json!({"statements": [
        {"sql": spend, "params": [30, 1]},
        {"sql": "INSERT INTO accounts VALUES (2, 0)"},
    ]});
    for accept in ["", "Accept: application/x-ndjson\r\n"] {
        let reply = query(&server, accept, &list).await;
        let problem = match accept {
            "" => reply.refused(409, "23505"),
            _ => {
                let last = reply.body.lines().rfind(|l| l.contains("error"));
                let last: Json = serde_json::from_str(last.expect("an error")).expect("json");
                last["error"].clone()
            }
        };
        assert_eq!(problem["statement"], 2, "{problem}");
        assert_eq!(problem["code"], "23505", "{problem}");
        assert_eq!(balances(&client).await, values(&[70, 100, 100]));
    }
    let lines = json!({"statements": [{"sql": "SELECT 1"}, {"sql": spend, "params": [1, 1]}]});
    let reply = query(&server, "Accept: application/x-ndjson\r\n", &lines).await;
    assert!(
        reply.body.contains("{\"end\":{\"command\":\"COMMIT\"}}\n"),
        "{reply:?}"
    );
    assert_eq!(balances(&client).await, values(&[69, 100, 100]));

    // The time is that of the whole list.
    let slow = json!({"timeout_ms": 300, "statements": [
        {"sql": spend, "params": [1, 1]},
        {"sql": "SELECT count(*) FROM generate_series(1, 10000000000)"},
    ]});
    query(&server, "", &slow).await.refused(400, "57014");
    let ends = json!({"statements": [{"sql": spend, "params": [1, 1]}, {"sql": "COMMIT"}]});
    query(&server, "", &ends).await.refused(501, "0A000");
    assert_eq!(balances(&client).await, values(&[69, 100, 100]));
}

async fn begin(server: &Server) -> String {
    let reply = request(server, "POST /v1/transactions", "", b"").await;
    assert_eq!(reply.status, 201, "{reply:?}");
    let reply = reply.json();
    assert!(reply["idle_timeout_ms"].as_u64() > Some(1000), "{reply}");
    let token = reply["transaction"].as_str().expect("a token");
    format!("Transaction: {token}\r\n")
}

#[tokio::test]
async fn requests_share_a_transaction_by_its_token() {
    let folder = Folder::new("http-tokens");
    let server = start(&folder);
    let client = accounts(&server).await;
    let spend = json!({"sql": "UPDATE accounts SET balance = balance - 1 WHERE id = 1"});
    let read = json!({"sql": "SELECT balance FROM accounts WHERE id = 1"});
    let (first, second) = (begin(&server).await, begin(&server).await);
    assert_ne!(first, second);
    let reply = query(&server, &first, &spend).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    let seen = |reply: Reply| reply.json()["rows"][0][0].clone();
    assert_eq!(seen(query(&server, &first, &read).await), 99);
    assert_eq!(seen(query(&server, &second, &read).await), 100);
    assert_eq!(seen(query(&server, "", &read).await), 100);
    // A list within it ends nothing.
    let list = json!({"statements": [spend, spend]});
    assert_eq!(query(&server, &first, &list).await.status, 200);
    assert_eq!(balances(&client).await, values(&[100, 100, 100]));
    let reply = request(&server, "POST /v1/transactions/commit", &first, b"").await;
    assert_eq!(reply.json()["command"], "COMMIT");
    assert_eq!(balances(&client).await, values(&[97, 100, 100]));
    query(&server, &first, &read).await.refused(404, "25P01");
    let reply = request(&server, "POST /v1/transactions/commit", &first, b"").await;
    reply.refused(404, "25P01");

    // A failure is final, and a commit does not hide it.
    assert_eq!(query(&server, &second, &spend).await.status, 200);
    let wrong = json!({"sql": "SELECT 1 / 0"});
    query(&server, &second, &wrong).await.refused(400, "22012");
    query(&server, &second, &read).await.refused(409, "25P02");
    let reply = request(&server, "POST /v1/transactions/commit", &second, b"").await;
    reply.refused(409, "25P02");
    assert_eq!(balances(&client).await, values(&[97, 100, 100]));

    let third = begin(&server).await;
    assert_eq!(query(&server, &third, &spend).await.status, 200);
    let reply = request(&server, "POST /v1/transactions/rollback", &third, b"").await;
    assert_eq!(reply.json()["command"], "ROLLBACK");

    // One that is idle ends by itself, and its locks go.
    let idle = begin(&server).await;
    assert_eq!(query(&server, &idle, &spend).await.status, 200);
    let soon = json!({"sql": "SET idle_in_transaction_session_timeout = 50"});
    assert_eq!(query(&server, &idle, &soon).await.status, 200);
    assert_eq!(query(&server, "", &spend).await.status, 200);
    query(&server, &idle, &read).await.refused(404, "25P01");
    assert_eq!(balances(&client).await, values(&[96, 100, 100]));

    for token in ["x", "00000000000000000000000000000000"] {
        let token = format!("Transaction: {token}\r\n");
        query(&server, &token, &read).await.refused(404, "25P01");
    }
    let reply = request(&server, "POST /v1/transactions/commit", "", b"").await;
    reply.refused(400, "08P01");
    // A server that stops does not wait for those that are idle.
    let _open = begin(&server).await;
    let reply = request(&server, "POST /v1/query", SQL, b"SELECT 1").await;
    assert_eq!(reply.status, 200);
    assert!(server.terminate().success());
}

#[tokio::test]
async fn a_function_with_its_own_transaction_timeout_does_not_restart_the_clock() {
    let folder = Folder::new("transaction-clock");
    let server = crate::users::start(&folder);
    let client = server.connect().await;
    let create = "CREATE FUNCTION lenient() RETURNS int LANGUAGE sql SET transaction_timeout = '1h' AS 'SELECT 1'";
    client.batch_execute(create).await.expect(create);
    let steps = "SELECT lenient(); SELECT pg_sleep(0.05);".repeat(40);
    let sql = format!("BEGIN; SET LOCAL transaction_timeout = 500; {steps} COMMIT");
    let failure = client
        .batch_execute(&sql)
        .await
        .expect_err("it is too slow");
    assert_eq!(failure.code().expect("a code").code(), "25P04");
}

#[tokio::test]
async fn transaction_timeout_ends_a_session_whether_it_runs_or_waits() {
    let folder = Folder::new("transaction-timeout");
    let server = crate::users::start(&folder);
    let watcher = server.connect().await;
    let start = "CREATE TABLE t (n INT); SET transaction_timeout = '1h'; SELECT 1";
    watcher.batch_execute(start).await.expect(start);

    let busy = server.connect().await;
    let failure = busy
        .batch_execute("SET transaction_timeout = 50; SELECT pg_sleep(60)")
        .await;
    let code = failure.expect_err("it is too slow").code().cloned();
    assert_eq!(code.expect("a code").code(), "25P04");

    let idle = server.connect().await;
    let open = "BEGIN; INSERT INTO t VALUES (1); SET LOCAL transaction_timeout = '1s'";
    idle.batch_execute(open).await.expect(open);
    // It waits for the other transaction to end.
    let lock = "BEGIN; LOCK TABLE t; COMMIT";
    watcher.batch_execute(lock).await.expect(lock);
    idle.batch_execute("COMMIT")
        .await
        .expect_err("it has ended");
    assert!(
        watcher
            .query("TABLE t", &[])
            .await
            .expect("no rows")
            .is_empty()
    );
}
