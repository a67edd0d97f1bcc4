//! The REST API. `oracles/rest/` compares far more requests with PostgreSQL and with PostgREST's reference.

use nodedb_server::{Config, Node};
use serde_json::{Value as Json, json};

use crate::http::ask;
use crate::node::{Folder, open, open_with};

const SCHEMA: &str = "
    CREATE ROLE visitor; CREATE USER ada PASSWORD 'secret';
    CREATE TABLE authors (id int PRIMARY KEY, name text NOT NULL, mentor int REFERENCES authors);
    CREATE TABLE books (id int PRIMARY KEY, title text DEFAULT 'untitled', author int REFERENCES authors, facts jsonb);
    CREATE TABLE tags (id int PRIMARY KEY, name text);
    CREATE TABLE book_tags (book int REFERENCES books, tag int REFERENCES tags, PRIMARY KEY (book, tag));
    CREATE TABLE secret_tags (book int REFERENCES books, tag int REFERENCES tags, PRIMARY KEY (book, tag));
    CREATE VIEW writers AS SELECT id AS number, name FROM authors;
    INSERT INTO authors VALUES (1, 'Ada', NULL), (2, 'Bob', 1);
    INSERT INTO books VALUES (1, 'Notes', 1, '{\"pages\": [7]}'), (2, 'Sketch', 1, NULL), (3, 'Lost', NULL, NULL);
    INSERT INTO tags VALUES (1, 'old'); INSERT INTO book_tags VALUES (2, 1);
    GRANT ALL ON ALL TABLES IN SCHEMA public TO visitor, ada;
    GRANT RESTRICTED ACCESS ON authors, books, tags, book_tags, writers;
    CREATE FUNCTION forget(book int) RETURNS void LANGUAGE sql AS 'DELETE FROM books WHERE id = book';
    CREATE FUNCTION by_author(who int DEFAULT 1) RETURNS SETOF books STABLE LANGUAGE sql
        AS 'SELECT * FROM books WHERE author = who';
    CREATE FUNCTION teapot(header text) RETURNS text LANGUAGE plpgsql SECURITY DEFINER AS $$BEGIN
        PERFORM set_config('response.status', '418', true);
        PERFORM set_config('response.headers', json_build_array(json_build_object(header, 'x'))::text, true);
        RETURN current_setting('request.headers')::json ->> 'authorization';
    END$$;
    GRANT RESTRICTED ACCESS ON FUNCTION teapot";

/// `ada:secret`
const ADA: (&str, &str) = ("Authorization", "Basic YWRhOnNlY3JldA==");
const RETURNING: (&str, &str) = ("Prefer", "return=representation");

fn sql(node: &Node, text: &str) {
    let body = json!({"sql": text}).to_string();
    let (status, reply) = ask(
        node,
        "POST",
        "/v1/query",
        &[("Content-Type", "application/json")],
        &body,
    );
    assert_eq!(status, 200, "{text}: {reply}");
}

fn serve(folder: &Folder, cores: u16, anonymous_role: &str) -> Node {
    let mut settings = Config::default();
    settings.rest.set_schemas("public").expect("a schema");
    settings.rest.anonymous_role = Some(anonymous_role.into());
    settings.rest.allows_rollback = true;
    let node = open_with(folder, cores, settings);
    let (tables, functions) =
        SCHEMA.split_at(SCHEMA.find("CREATE FUNCTION teapot").expect("a function"));
    let (function, grant) = functions.rsplit_once(';').expect("a grant");
    let all = tables.split(';').chain([function, grant]);
    all.filter(|own| !own.trim().is_empty())
        .for_each(|own| sql(&node, own));
    node
}

/// Sends `request`, which is a method and a path below the root, and returns the status and the body.
fn send(node: &Node, request: &str, headers: &[(&str, &str)], body: &str) -> (u16, Json) {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    let path = format!("/rest/v1/{path}");
    let (status, reply) = ask(node, method, &path, headers, body);
    (status, serde_json::from_str(&reply).unwrap_or_default())
}

fn get(node: &Node, path: &str) -> Json {
    let (status, reply) = send(node, &format!("GET {path}"), &[], "");
    assert_eq!(status, 200, "{path}: {reply}");
    reply
}

/// The status and the code of an error, as in `404 PGRST205`.
fn refusal((status, reply): (u16, Json)) -> String {
    format!("{status} {}", reply["code"].as_str().unwrap_or_default())
}

#[test]
fn every_form_of_embedding_reads_related_rows() {
    for cores in [1, 4] {
        let folder = Folder::new();
        let node = serve(&folder, cores, "visitor");
        for (path, expected) in [
            (
                "books?select=facts->pages->>0::int,authors(name)&id=in.(1,3)&order=id",
                json!([{"pages": 7, "authors": {"name": "Ada"}}, {"pages": null, "authors": null}]),
            ),
            (
                "authors?select=books(id)&books.order=id.desc&books.limit=1&order=id",
                json!([{"books": [{"id": 2}]}, {"books": []}]),
            ),
            // The closed join table does not make this ambiguous.
            (
                "books?select=id,tags!inner(name)",
                json!([{"id": 2, "tags": [{"name": "old"}]}]),
            ),
            (
                "authors?select=name,books()&books.id=gt.0&books=is.null",
                json!([{"name": "Bob"}]),
            ),
            (
                "authors?select=id,books()&books.id=gt.0&id=eq.2",
                json!([{"id": 2}]),
            ),
            (
                "authors?select=mentor(name),authors(id)&id=eq.2",
                json!([{"mentor": {"name": "Ada"}, "authors": []}]),
            ),
            (
                "writers?select=...books(title)&books.order=id&number=eq.1",
                json!([{"title": ["Notes", "Sketch"]}]),
            ),
            (
                "books?select=count(),...authors(name)&order=authors(name)",
                json!([{"count": 2, "name": "Ada"}, {"count": 1, "name": null}]),
            ),
            (
                "rpc/by_author?select=id,writers(name)&id=gt.1",
                json!([{"id": 2, "writers": {"name": "Ada"}}]),
            ),
        ] {
            assert_eq!(get(&node, path), expected, "{path}");
        }
        node.stop().expect("stops");
    }
}

#[test]
fn a_request_that_fails_changes_nothing() {
    let folder = Folder::new();
    let node = serve(&folder, 2, "visitor");
    sql(&node, "ALTER ROLE ada BUDGET (rows_returned = 1)");
    let (before, title) = (get(&node, "books?order=id"), r#"{"title": "x"}"#);
    let single = ("Accept", "application/vnd.pgrst.object+json");
    let few = ("Prefer", "handling=strict, max-affected=1");
    for (request, headers, body, expected) in [
        ("PATCH books", &[][..], title, "400 21000"),
        ("DELETE books?id=eq.3&limit=eq.1", &[], "", "400 PGRST100"),
        ("DELETE books?id=eq.3&title", &[], "", "400 PGRST100"),
        (
            "DELETE books?select=authors!inner()&authors.id=eq.1",
            &[],
            "",
            "400 21000",
        ),
        ("PATCH books?author=eq.1", &[single], title, "406 PGRST116"),
        ("PATCH books?author=eq.1", &[few], title, "400 PGRST124"),
        ("PATCH books?author=eq.1&limit=1", &[], title, "400 0A000"),
        (
            "PATCH books?author=eq.1",
            &[ADA, RETURNING],
            title,
            "429 53N01",
        ),
        (
            "PATCH books?author=eq.1",
            &[("Prefer", "tx=rollback")],
            title,
            "204 ",
        ),
        ("PUT books?id=eq.1", &[], r#"{"id": 2}"#, "400 PGRST115"),
        ("POST books", &[], r#"[{"id": 9}, {"id": 1}]"#, "409 23505"),
        ("GET rpc/forget?book=1", &[], "", "405 25006"),
    ] {
        assert_eq!(
            refusal(send(&node, request, headers, body)),
            expected,
            "{request}"
        );
        assert_eq!(get(&node, "books?order=id"), before, "{request}");
    }
    let upsert = (
        "Prefer",
        "resolution=merge-duplicates, missing=default, return=representation",
    );
    let request = "POST books?columns=id,title&select=title&order=id";
    let rows = r#"[{"id": 1, "title": "x"}, {"id": 4}]"#;
    let titles = json!([{"title": "x"}, {"title": "untitled"}]);
    assert_eq!(send(&node, request, &[upsert], rows), (201, titles.clone()));
    assert_eq!(send(&node, request, &[upsert], rows), (200, titles));
    node.stop().expect("stops");
}

#[test]
fn every_login_is_restricted() {
    let folder = Folder::new();
    let node = serve(&folder, 1, "visitor");
    let read =
        |path: &str, headers: &[(&str, &str)]| send(&node, &format!("GET {path}"), headers, "");
    assert_eq!(refusal(read("secret_tags", &[])), "401 42501");
    assert_eq!(refusal(read("secret_tags", &[ADA])), "403 42501");
    assert_eq!(
        refusal(read("books?select=secret_tags(*)", &[ADA])),
        "403 42501"
    );
    assert_eq!(
        refusal(read("books", &[("Database", "nodedb")])),
        "401 PGRST302"
    );
    // nodedb, without a password
    assert_eq!(
        refusal(read("books", &[("Authorization", "Basic bm9kZWRiOg==")])),
        "403 42501"
    );
    assert_eq!(
        refusal(read("books", &[("Authorization", "Bearer a.b")])),
        "401 PGRST301"
    );
    for path in [
        "secret_tag",
        "books?select=secret_tag(*)",
        "books?select=tags!secret_tags(*)",
    ] {
        let (status, reply) = read(path, &[]);
        assert!(
            status >= 400 && !reply["hint"].to_string().contains("secret_tags"),
            "{reply}"
        );
    }
    assert_eq!(
        read("book_tag", &[]).1["hint"],
        "Perhaps you meant the table 'public.book_tags'"
    );
    // A function sees no password, and cannot lift the protections of the server's origin.
    assert_eq!(read("rpc/teapot?header=x-a", &[ADA]), (418, Json::Null));
    let unprotected = read("rpc/teapot?header=content-security-policy", &[]);
    assert_eq!(refusal(unprotected), "500 PGRST111");
    node.stop().expect("stops");
}

#[test]
fn an_error_shows_only_values_that_the_client_can_read() {
    let folder = Folder::new();
    let node = serve(&folder, 1, "visitor");
    let details = |request, body| send(&node, request, &[], body).1["details"].clone();
    assert_eq!(
        details("POST authors", r#"{"id": 1, "name": ""}"#),
        "Key (id)=(1) already exists."
    );
    sql(
        &node,
        "CREATE FUNCTION leak() RETURNS void LANGUAGE sql SECURITY DEFINER AS 'INSERT INTO authors VALUES (42)'",
    );
    sql(&node, "GRANT RESTRICTED ACCESS ON FUNCTION leak");
    assert_eq!(details("POST rpc/leak", ""), Json::Null);
    sql(
        &node,
        "ALTER TABLE tags ALTER name SET DEFAULT current_setting('server_version')",
    );
    assert_eq!(details("POST tags", "{}"), Json::Null);
    sql(&node, "ALTER TABLE authors ENABLE ROW LEVEL SECURITY");
    sql(&node, "CREATE POLICY everybody ON authors USING (true)");
    assert_eq!(
        details("POST authors", r#"{"id": 1, "name": ""}"#),
        Json::Null
    );
    node.stop().expect("stops");
}

#[test]
fn the_fields_of_documents_are_written_and_compared() {
    let folder = Folder::new();
    let node = serve(&folder, 1, "visitor");
    for text in [
        "CREATE COLLECTION docs",
        "GRANT ALL ON docs TO visitor",
        "GRANT RESTRICTED ACCESS ON docs",
    ] {
        sql(&node, text);
    }
    let (defaults, rows) = (
        ("Prefer", "missing=default"),
        r#"[{"a": 1}, {"a": 2, "b": "x"}]"#,
    );
    assert_eq!(
        send(&node, "POST docs?columns=a,b", &[defaults], rows).0,
        201
    );
    assert_eq!(get(&node, "docs?select=b&a=eq.1"), json!([{"b": null}]));
    sql(&node, "ALTER TABLE docs ADD tag int REFERENCES tags");
    let orphans = send(&node, "DELETE docs?select=tags()&tags=is.null", &[], "");
    assert_eq!(refusal(orphans), "400 42703");
    for filter in ["a=isdistinct.1", "b=in.(x,y)"] {
        assert_eq!(
            get(&node, &format!("docs?select=a&{filter}")),
            json!([{"a": 2}])
        );
    }
    node.stop().expect("stops");
}

#[test]
fn a_visitor_has_the_budget_of_its_address_and_no_identity() {
    let folder = Folder::new();
    let node = serve(&folder, 1, "visitor");
    sql(&node, "CREATE FUNCTION who() RETURNS json LANGUAGE sql
        AS 'SELECT json_build_array(auth.uid(), auth.role(), (SELECT max(subject) FROM ndb_budget_use))'");
    assert_eq!(get(&node, "rpc/who"), json!([null, "visitor", "127.0.0.1"]));
    node.stop().expect("stops");
}

#[test]
fn it_is_off_by_default_and_no_superuser_is_anonymous() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    assert_eq!(refusal(send(&node, "GET books", &[], "")), "404 PGRST125");
    node.stop().expect("stops");
    let node = serve(&folder, 1, "nodedb");
    assert_eq!(refusal(send(&node, "GET books", &[], "")), "401 PGRST302");
    node.stop().expect("stops");
}
