//! What the SDK's guide shows; a test of the server runs it and compares it with the guide.

use nodedb_client::{Change, Client, Fetch, FromTree, Result, SqlState, Tree, Value};
use nodedb_client::{Query, Ranking, eq, is_null, not, st_dwithin, text_match};

/// Everything, in the order of the guide, over a server without a collection `notes`.
pub async fn run(client: &Client) -> Result<()> {
    statements(client).await?;
    keys(client).await?;
    sets(client).await?;
    search(client).await?;
    related_rows(client).await?;
    streams_of_rows(client).await?;
    change_streams(client).await?;
    topics(client).await?;
    transactions(client).await?;
    shared_values(client).await?;
    live_queries(client).await?;
    failures(client).await
}

async fn statements(client: &Client) -> Result<()> {
    client
        .execute(
            "CREATE COLLECTION notes (
               id BIGINT PRIMARY KEY, owner INT, body TEXT,
               place GEOGRAPHY(POINT), meaning VECTOR(3)
             ) WITH (engine = 'document_strict')",
            &[],
        )
        .await?;
    client
        .execute("CREATE INDEX ON notes USING fulltext (body)", &[])
        .await?;

    let changed = client
        .execute(
            "INSERT INTO notes (id, owner, body) VALUES ($1, $2, $3)",
            &[1i64.into(), 7i32.into(), "profiling memory".into()],
        )
        .await?;
    assert_eq!(changed, 1);

    let rows = client
        .sql("SELECT body FROM notes WHERE owner = $1", &[7i32.into()])
        .await?
        .collect()
        .await?;
    assert_eq!(rows[0].get("body"), Some(&"profiling memory".into()));
    Ok(())
}

async fn keys(client: &Client) -> Result<()> {
    let rows = vec![
        vec![
            ("id", 2i64.into()),
            ("owner", 7i32.into()),
            ("body", "a walk by the river".into()),
            ("meaning", Value::Vector(vec![0.0, 1.0, 0.0])),
        ],
        vec![
            ("id", 3i64.into()),
            ("owner", 8i32.into()),
            ("body", "memory of a river".into()),
            ("meaning", Value::Vector(vec![1.0, 0.0, 0.0])),
        ],
    ];
    assert_eq!(client.put("notes", rows).await?, 2);

    let found = client
        .get("notes", vec![3i64.into(), 9i64.into()], &["id", "body"])
        .await?
        .collect()
        .await?;
    assert_eq!(found.len(), 1);

    assert_eq!(client.delete("notes", vec![9i64.into()]).await?, 0);
    Ok(())
}

async fn sets(client: &Client) -> Result<()> {
    let nearest = Query::over("notes")
        .filter(text_match("river OR memory").and(not(is_null("meaning"))))
        .nearest("meaning", "<=>", vec![0.9, 0.1, 0.0], "distance")
        .columns(["id", "body"])
        .limit(1);
    let rows = client.query(nearest).await?.collect().await?;
    assert_eq!(rows[0].get("id"), Some(&3i64.into()));

    let mine = Query::over("notes").filter(eq("owner", 7i32));
    assert_eq!(client.count(mine).await?, 2);

    let near = Query::over("notes").filter(st_dwithin("place", 13.4, 52.5, 1_000.0));
    assert_eq!(client.count(near).await?, 0);
    Ok(())
}

async fn search(client: &Client) -> Result<()> {
    let search = Query::over("notes")
        .filter(text_match("river OR memory"))
        .fuse(
            [
                Ranking::nearest("meaning", "<=>", vec![1.0f32, 0.0, 0.0]),
                Ranking::best_match("memory").weight(2.0),
            ],
            "score",
        )
        .recall(0.99)
        .facet("owner", Some(10), "owners")
        .total("total")
        .limit(1);
    let rows = client.query(search.clone()).await?.collect().await?;
    assert_eq!(rows[0].get("id"), Some(&3i64.into()));
    assert_eq!(rows[0].get("total"), Some(&3i64.into()));
    assert_eq!(rows[0].facet("owners").map(|all| all[0].count), Some(2));

    let steps = client.explain_why(vec![2i64.into()], search).await?;
    assert_eq!(steps.last().and_then(|result| result.rank), Some(3));
    Ok(())
}

struct Author {
    name: String,
    books: Vec<Book>,
}

struct Book {
    title: String,
    translator: Option<String>,
}

impl FromTree for Author {
    fn from_tree(mut row: Tree) -> Result<Author> {
        let (name, books) = (row.take("name")?, row.many("books")?);
        Ok(Author { name, books })
    }
}

impl FromTree for Book {
    fn from_tree(mut row: Tree) -> Result<Book> {
        let translator: Option<Tree> = row.one("translator")?;
        Ok(Book {
            title: row.take("title")?,
            translator: translator.map(|mut row| row.take("name")).transpose()?,
        })
    }
}

async fn related_rows(client: &Client) -> Result<()> {
    for sql in [
        "CREATE TABLE authors (id INT PRIMARY KEY, name TEXT)",
        "CREATE TABLE books (id INT PRIMARY KEY, title TEXT, year INT,
           author INT REFERENCES authors, translator INT REFERENCES authors)",
        "INSERT INTO authors VALUES (1, 'Ada'), (2, 'Mary')",
        "INSERT INTO books VALUES (1, 'Flight', 1828, 1, NULL), (2, 'Engines', 1843, 1, 2)",
    ] {
        client.execute(sql, &[]).await?;
    }

    let newest = Query::over("books").by_column("year", true).limit(2);
    let translator = Fetch::from(Query::over("authors").columns(["name"]));
    let books = Fetch::from(newest)
        .via("author")
        .one("translator", translator.via("translator"));
    let first = Query::over("authors").by_key(false).limit(10);

    let authors: Vec<Author> = client
        .fetch(Fetch::from(first).many("books", books))
        .await?;
    assert_eq!(authors[0].name, "Ada");
    assert_eq!(authors[0].books[0].title, "Engines");
    assert_eq!(authors[0].books[0].translator.as_deref(), Some("Mary"));
    assert!(authors[1].books.is_empty());
    Ok(())
}

async fn streams_of_rows(client: &Client) -> Result<()> {
    let mut rows = client
        .sql("SELECT x FROM generate_series(1, 100000) AS g (x)", &[])
        .await?;
    let mut seen = 0;
    while let Some(batch) = rows.next_batch().await? {
        seen += batch.num_rows();
        if seen > 10_000 {
            break;
        }
    }
    drop(rows);
    Ok(())
}

async fn change_streams(client: &Client) -> Result<()> {
    client
        .execute("CREATE CHANGE STREAM note_changes ON notes", &[])
        .await?;
    client
        .execute("UPDATE notes SET owner = owner + 1 WHERE id = 1", &[])
        .await?;

    let mut changes = client.sql("SELECT * FROM STREAM note_changes", &[]).await?;
    let mut last = 0i64;
    while let Some(change) = changes.next().await? {
        if let Some(Value::Int8(commit_ts)) = change.get("commit_ts") {
            last = *commit_ts;
        }
    }

    let again = client
        .sql(
            "SELECT * FROM STREAM note_changes SINCE $1",
            &[Value::Int8(last)],
        )
        .await?
        .collect()
        .await?;
    assert_eq!(again[0].get("op"), Some(&"update".into()));
    Ok(())
}

async fn topics(client: &Client) -> Result<()> {
    client.execute("CREATE TOPIC note_events", &[]).await?;
    let group = "CREATE CONSUMER GROUP readers ON TOPIC note_events";
    client.execute(group, &[]).await?;

    client
        .publish("note_events", &[(Some("ada"), r#"{"read": 1}"#)])
        .await?;

    let tx = client.begin().await?;
    let wait = std::time::Duration::from_secs(5);
    for message in tx.consume("note_events", "readers", 100, wait).await? {
        assert_eq!(message.key.as_deref(), Some("ada"));
        // Writes through `tx` commit together with the group's position.
    }
    tx.commit().await?;
    Ok(())
}

async fn transactions(client: &Client) -> Result<()> {
    let left = client
        .transaction(|tx| async move {
            tx.delete("notes", vec![2i64.into()]).await?;
            tx.execute("UPDATE notes SET owner = 9", &[]).await?;
            tx.count(Query::over("notes")).await
        })
        .await?;
    assert_eq!(left, 2);

    let tx = client.begin().await?;
    tx.execute("DELETE FROM notes", &[]).await?;
    tx.rollback().await?;
    assert_eq!(client.count(Query::over("notes")).await?, 2);
    Ok(())
}

async fn shared_values(client: &Client) -> Result<()> {
    client
        .execute(
            "CREATE COLLECTION counters (id TEXT PRIMARY KEY, n BIGINT, expires_at TIMESTAMPTZ)
             WITH (engine = 'kv')",
            &[],
        )
        .await?;

    let visits = client.cell("counters", ("id", "visits"), "n");
    assert_eq!(visits.add(1).await?, 1);
    assert_eq!(visits.add(2).await?, 3);
    assert!(visits.set_if(3i64, 10i64).await?);
    assert!(!visits.set_if(3i64, 11i64).await?);
    assert_eq!(visits.swap(7i64).await?, Some(Value::Int8(10)));

    let calls = client.cell("counters", ("id", "calls of ada"), "n");
    let minute = std::time::Duration::from_secs(60);
    assert!(calls.admit(2, minute).await?);
    assert!(calls.admit(2, minute).await?);
    assert!(!calls.admit(2, minute).await?);

    assert_eq!(calls.rank().await?, Some(2));
    Ok(())
}

async fn live_queries(client: &Client) -> Result<()> {
    let search = "LIVE SELECT n FROM counters WHERE id = $1";
    let mut live = client.live(search, &["visits".into()]).await?;
    let first = live.next().await?;
    assert!(matches!(first[..], [Change::Enter { id: 1, .. }]));

    client.delete("counters", vec!["visits".into()]).await?;
    assert_eq!(live.next().await?, [Change::Leave { id: 1 }]);
    Ok(())
}

async fn failures(client: &Client) -> Result<()> {
    let insert = "INSERT INTO notes (id) VALUES (1)";
    let failure = client.execute(insert, &[]).await.unwrap_err();
    assert_eq!(failure.code(), SqlState::UniqueViolation);
    assert_eq!(failure.detail(), Some("Key (id)=(1) already exists."));
    Ok(())
}
