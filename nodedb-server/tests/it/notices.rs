//! Notices and the limits of PL/pgSQL, which SQL tests cannot show.

use futures::StreamExt;
use tokio::sync::mpsc;
use tokio_postgres::{AsyncMessage, NoTls};

use crate::http::ask;
use crate::node::{Folder, block_on, code, connect, open};
use crate::transactions::run;

const FAILING: &str = "DO $$ BEGIN RAISE DEBUG 'a'; RAISE NOTICE 'b'; RAISE WARNING 'c';
    RAISE 'd' USING ERRCODE = 'AB123'; END $$";

#[test]
fn notices_arrive_while_a_statement_runs_and_before_its_error() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let address = node.addresses().pg;
        let url = format!(
            "host={} port={} user=me dbname=nodedb",
            address.ip(),
            address.port()
        );
        let (client, mut connection) = tokio_postgres::connect(&url, NoTls)
            .await
            .expect("connects");
        let (sender, mut notices) = mpsc::channel(16);
        tokio::spawn(async move {
            let mut messages = futures::stream::poll_fn(|cx| connection.poll_message(cx));
            while let Some(Ok(AsyncMessage::Notice(notice))) = messages.next().await {
                let line = format!("{} {}", notice.severity(), notice.message());
                sender.send(line).await.expect("is read");
            }
        });
        let error = client.execute(FAILING, &[]).await.expect_err("raises");
        let error = error.as_db_error().expect("of the server");
        assert_eq!(error.code().code(), "AB123");
        assert_eq!(
            error.where_(),
            Some("PL/pgSQL function inline_code_block line 2 at RAISE")
        );
        assert_eq!(notices.recv().await.as_deref(), Some("NOTICE b"));
        assert_eq!(notices.recv().await.as_deref(), Some("WARNING c"));

        // Other sessions are served beside an endless loop, and no handler catches its cancel.
        let endless = "DO $$ BEGIN RAISE INFO '%', pg_backend_pid();
            LOOP BEGIN LOOP END LOOP; EXCEPTION WHEN query_canceled THEN NULL; END; END LOOP; END $$";
        let cancel = async {
            let notice = notices.recv().await.expect("a notice");
            let process = notice.trim_start_matches("INFO ");
            run(
                &connect(&node).await,
                &format!("SELECT pg_cancel_backend({process})"),
            )
            .await;
        };
        let (ended, ()) = tokio::join!(client.simple_query(endless), cancel);
        assert_eq!(code(ended), "57014");
    });
    let (status, body) = ask(
        &node,
        "POST",
        "/v1/query",
        &[("Content-Type", "application/sql")],
        FAILING,
    );
    let body: serde_json::Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!((status, body["code"].as_str()), (400, Some("AB123")));
    assert_eq!(body["notices"][0]["message"], "b");
    assert_eq!(body["notices"][1]["level"], "WARNING");
    node.stop().expect("stops");
}
