//! The program of the guide to embedding in Rust. The guide's blocks are excerpts of this file.

use std::path::Path;
use std::sync::Arc;

use nodedb_client::{Client, Dialer, Result, SqlState};
use nodedb_server::{Config, embedded::EmbeddedNode};

use crate::server::Folder;

async fn connect(node: &EmbeddedNode) -> Result<Client> {
    let url = format!("ndb://embedded/?pass={}", node.pass());
    let dialer: Dialer = Arc::new(node.dialer());
    Client::connect_in_process(&url, &dialer).await
}

async fn notes(data_dir: &Path) -> Result<()> {
    let node = EmbeddedNode::open(&Config {
        data_dir: data_dir.to_owned(),
        ..Config::default()
    })?;
    let db = connect(&node).await?;

    let create = "CREATE TABLE IF NOT EXISTS notes (owner TEXT, body TEXT)";
    db.execute(create, &[]).await?;
    let insert = "INSERT INTO notes VALUES ($1, $2)";
    db.execute(insert, &["ada".into(), "tea".into()]).await?;
    node.stop()
}

async fn in_memory() -> Result<()> {
    let node = EmbeddedNode::in_memory(&Config::default())?;
    let db = connect(&node).await?;
    for statement in [
        "CREATE TABLE notes (owner TEXT, body TEXT)",
        "INSERT INTO notes VALUES ('ada', 'tea'), ('bob', 'coffee')",
        "CREATE ROLE app_user",
        "GRANT SELECT ON notes TO app_user",
        "ALTER TABLE notes ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY own ON notes USING (owner = auth.uid())",
    ] {
        db.execute(statement, &[]).await?;
    }

    let url = format!("ndb://embedded/?pass={}", node.pass());
    let claims = r#"{"role": "app_user", "sub": "ada"}"#;
    let dialer: Dialer = Arc::new(node.dialer_as(claims));
    let ada = Client::connect_in_process(&url, &dialer).await?;
    assert_eq!(ada.execute("SELECT * FROM notes", &[]).await?, 1);
    let refused = ada.execute("RESET ROLE", &[]).await.unwrap_err();
    assert_eq!(refused.code(), SqlState::InsufficientPrivilege);
    node.stop()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_embedded_example_is_the_guide() -> Result<()> {
    super::assert_excerpts("embedded-rust.md", include_str!("embedded_rust.rs"));
    let folder = Folder::new("embedded");
    let data_dir = folder.path().join("data");
    for _ in 0..2 {
        notes(&data_dir).await?;
    }
    let node = EmbeddedNode::open(&Config {
        data_dir,
        ..Config::default()
    })?;
    assert_eq!(connect(&node).await?.execute("TABLE notes", &[]).await?, 2);
    node.stop()?;
    in_memory().await
}
