//! Clients of Redis: beside SQL, over several cores, through kills, with rights, and with requests that are large or
//! no requests at all.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use nodedb_testing::by_level;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::server::{Folder, HANG_MAX, Server, serving};
use crate::workload::random::Random;

#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    Nothing,
    Number(i64),
    Text(String),
    Error(String),
    Array(Vec<Reply>),
}

pub fn text(text: &str) -> Reply {
    Reply::Text(text.to_owned())
}

pub struct Client(BufReader<TcpStream>);

impl Client {
    pub async fn connect(server: &Server) -> Client {
        let address = server.ready.split("resp=").nth(1).expect("its port");
        let address = address.split_whitespace().next().expect("its port");
        let stream = TcpStream::connect(address).await.expect("a connection");
        stream.set_nodelay(true).expect("a socket");
        Client(BufReader::new(stream))
    }

    pub async fn send(&mut self, words: &[&str]) -> std::io::Result<()> {
        let mut request = format!("*{}\r\n", words.len());
        for word in words {
            request += &format!("${}\r\n{word}\r\n", word.len());
        }
        self.0.write_all(request.as_bytes()).await
    }

    pub async fn read(&mut self) -> std::io::Result<Reply> {
        let mut line = String::new();
        if self.0.read_line(&mut line).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        let (kind, rest) = line.trim_end().split_at(1);
        let number = || rest.parse::<i64>().expect("a number");
        Ok(match kind {
            "+" => text(rest),
            "-" => Reply::Error(rest.to_owned()),
            ":" => Reply::Number(number()),
            "$" | "*" if number() < 0 => Reply::Nothing,
            "$" => {
                let mut bytes = vec![0; number() as usize + 2];
                self.0.read_exact(&mut bytes).await?;
                bytes.truncate(bytes.len() - 2);
                Reply::Text(String::from_utf8_lossy(&bytes).into_owned())
            }
            _ => {
                let mut items = Vec::new();
                for _ in 0..number() {
                    items.push(Box::pin(self.read()).await?);
                }
                Reply::Array(items)
            }
        })
    }

    async fn try_ask(&mut self, words: &str) -> std::io::Result<Reply> {
        self.send(&words.split(' ').collect::<Vec<_>>()).await?;
        self.read().await
    }

    pub async fn ask(&mut self, words: &str) -> Reply {
        self.try_ask(words).await.expect(words)
    }

    /// A command with as many words as it takes.
    pub async fn ask_long(&mut self, command: &str, items: impl Iterator<Item = String>) -> Reply {
        let items: Vec<String> = items.collect();
        let words: Vec<&str> = command
            .split(' ')
            .chain(items.iter().map(String::as_str))
            .collect();
        self.send(&words).await.expect(command);
        self.read().await.expect(command)
    }
}

pub fn start(folder: &Folder, cores: u32) -> Server {
    let cores = cores.to_string();
    let options = ["--cores", &cores, "--resp-port", "0"];
    let mut command = serving(&folder.path().join("data"), &options);
    Server::launch(&mut command).expect("a server")
}

const WRITERS: usize = 6;
/// Keys that all writers count up, on all cores.
const SHARED: usize = 3;

/// What a writer knows to be there: how often it has counted, with the step that was not answered.
#[derive(Default, Clone, Copy, Debug)]
struct Written {
    steps: i64,
    is_open: bool,
}

/// Counts up a key of its own, one that others count up, and a list, in one transaction; every other writer does the
/// same in SQL for the shared key.
async fn count(server: &Server, number: usize, mut known: Written, done: &AtomicU64) -> Written {
    let mut client = Client::connect(server).await;
    let sql = server.connect().await;
    let mut random = Random::new(number as u64 + 1000 * known.steps as u64);
    loop {
        let shared = random.below(SHARED as u64);
        known.is_open = true;
        let added = if number.is_multiple_of(2) {
            let commands = [
                "MULTI".to_owned(),
                format!("INCR own:{number}"),
                format!("INCR shared:{shared}"),
                format!("RPUSH list:{number} {}", known.steps),
                "EXEC".to_owned(),
            ];
            let mut last = Ok(Reply::Nothing);
            for command in commands {
                last = client.try_ask(&command).await;
            }
            last.map(|reply| assert!(matches!(reply, Reply::Array(_)), "{reply:?}"))
                .is_ok()
        } else {
            let add = |key: String| {
                format!(
                    "UPDATE redis.db0 SET value = (encode(value, 'escape')::int + 1)::text::bytea \
                     WHERE key = '{key}';"
                )
            };
            let text = format!(
                "BEGIN; {} {} COMMIT",
                add(format!("own:{number}")),
                add(format!("shared:{shared}"))
            );
            match sql.batch_execute(&text).await {
                Ok(()) => true,
                // Two of them met, in another order of keys.
                Err(error)
                    if error
                        .code()
                        .is_some_and(|code| code.code().starts_with("40")) =>
                {
                    sql.batch_execute("ROLLBACK").await.expect("an end");
                    known.is_open = false;
                    continue;
                }
                Err(error) if error.code().is_some() => panic!("{error}"),
                Err(_) => false,
            }
        };
        if !added {
            return known;
        }
        known.steps += 1;
        known.is_open = false;
        done.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn commands_and_statements_count_together_through_kills() {
    let folder = Folder::new("resp_kill");
    let mut known = [Written::default(); WRITERS];
    let mut server = start(&folder, 2);
    let mut client = Client::connect(&server).await;
    for key in (0..WRITERS)
        .map(|n| format!("own:{n}"))
        .chain((0..SHARED).map(|n| format!("shared:{n}")))
    {
        assert_eq!(client.ask(&format!("SET {key} 0")).await, text("OK"));
    }
    for round in 0..by_level(1, 4_u32) {
        let done = AtomicU64::new(0);
        let writers = known
            .iter()
            .enumerate()
            .map(|(number, known)| count(&server, number, *known, &done));
        let killer = async {
            while done.load(Ordering::Relaxed) < 150 {
                // reason: the writers say nothing when they go on.
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            let told = std::process::Command::new("kill")
                .args(["-9", &server.pid().to_string()])
                .status();
            assert!(told.expect("a signal").success());
        };
        let (after, ()) = futures::join!(futures::future::join_all(writers), killer);
        server.kill();
        server = start(&folder, [1, 3, 2, 2][round as usize]);
        let mut client = Client::connect(&server).await;
        let mut sum = 0;
        for (number, written) in after.into_iter().enumerate() {
            let Reply::Text(own) = client.ask(&format!("GET own:{number}")).await else {
                panic!("own:{number} is gone");
            };
            let own: i64 = own.parse().expect("a number");
            let most = written.steps + i64::from(written.is_open);
            assert!((written.steps..=most).contains(&own), "{own} {written:?}");
            if number.is_multiple_of(2) {
                let length = client.ask(&format!("LLEN list:{number}")).await;
                assert_eq!(length, Reply::Number(own));
            }
            sum += own;
            known[number] = Written {
                steps: own,
                is_open: false,
            };
        }
        let mut shared = 0;
        for number in 0..SHARED {
            if let Reply::Text(value) = client.ask(&format!("GET shared:{number}")).await {
                shared += value.parse::<i64>().expect("a number");
            }
        }
        assert_eq!(sum, shared, "half of a transaction is there");
    }
}

/// How long a lock is held that nobody gives back.
const HELD: Duration = Duration::from_millis(40);
/// How often the clients get the lock, all together.
const ACQUISITIONS: u64 = 30;

/// Takes a lock again and again. Gives when each request was sent and answered that got it.
async fn take_lock(
    server: &Server,
    number: usize,
    is_sql: bool,
    acquired: &AtomicU64,
) -> Vec<(Instant, Instant)> {
    let (mut client, sql) = (Client::connect(server).await, server.connect().await);
    let ms = HELD.as_millis();
    let mut taken = Vec::new();
    let mut waits_since = (0, Instant::now());
    while let count @ ..ACQUISITIONS = acquired.load(Ordering::Relaxed) {
        let sent = Instant::now();
        if count != waits_since.0 {
            waits_since = (count, sent);
        }
        assert!(sent - waits_since.1 < HANG_MAX, "the lock does not expire");
        let has_it = if is_sql {
            let text = format!(
                "INSERT INTO locks VALUES ('x', {number}, now() + interval '{ms} milliseconds') \
                 ON CONFLICT DO NOTHING"
            );
            sql.execute(&text, &[]).await.expect("a try") == 1
        } else {
            let reply = client.ask(&format!("SET lock {number} NX PX {ms}")).await;
            reply == text("OK")
        };
        if has_it {
            taken.push((sent, Instant::now()));
            acquired.fetch_add(1, Ordering::Relaxed);
        }
    }
    taken
}

#[tokio::test]
async fn a_lock_that_expires_has_one_holder() {
    let folder = Folder::new("resp_lock");
    let server = start(&folder, 2);
    let sql = server.connect().await;
    sql.batch_execute(
        "CREATE TABLE locks (name text PRIMARY KEY, holder int, expires_at timestamptz) WITH (engine = 'kv')",
    )
    .await
    .expect("a table");
    for is_sql in [false, true] {
        let acquired = AtomicU64::new(0);
        let clients = (0..5).map(|number| take_lock(&server, number, is_sql, &acquired));
        let taken = futures::future::join_all(clients).await;
        let mut taken: Vec<_> = taken.into_iter().flatten().collect();
        taken.sort_by_key(|(_, answered)| *answered);
        for pair in taken.windows(2) {
            // A late answer may belong to the earlier holder.
            let first_sent = pair[0].0.min(pair[1].0);
            // The clock of the server counts whole milliseconds.
            let apart = pair[1].1 - first_sent + Duration::from_millis(1);
            assert!(apart >= HELD, "{apart:?} apart, SQL: {is_sql}");
        }
    }
}

#[tokio::test]
async fn users_do_what_they_may() {
    let folder = Folder::new("resp_users");
    let server = start(&folder, 1);
    let mut client = Client::connect(&server).await;
    assert_eq!(client.ask("SET a 1").await, text("OK"));
    let sql = server.connect().await;
    sql.batch_execute(
        "CREATE USER reader PASSWORD 'one'; CREATE USER nobody PASSWORD 'two'; \
         GRANT USAGE ON SCHEMA redis TO reader; GRANT SELECT ON ALL TABLES IN SCHEMA redis TO reader; \
         ALTER ROLE nodedb PASSWORD 'three'",
    )
    .await
    .expect("users");
    let error = |reply: Reply, code: &str| match reply {
        Reply::Error(text) => assert!(text.starts_with(code), "{text}"),
        other => panic!("{other:?}"),
    };
    let mut client = Client::connect(&server).await;
    error(client.ask("GET a").await, "NOAUTH");
    error(client.ask("AUTH reader two").await, "WRONGPASS");
    assert_eq!(client.ask("AUTH reader one").await, text("OK"));
    assert_eq!(client.ask("GET a").await, text("1"));
    for refused in [
        "SET a 2",
        "SET b 2",
        "DEL a",
        "RENAME a b",
        "FLUSHALL",
        "INCR a",
    ] {
        error(client.ask(refused).await, "NOPERM");
    }
    assert_eq!(client.ask("MULTI").await, text("OK"));
    client.ask("INCR a").await;
    error(client.ask("EXEC").await, "NOPERM");
    assert_eq!(client.ask("AUTH nobody two").await, text("OK"));
    for refused in ["GET a", "KEYS *", "DBSIZE", "SCAN 0", "WATCH a", "SET a 2"] {
        error(client.ask(refused).await, "NOPERM");
    }
    assert_eq!(client.ask("AUTH three").await, text("OK"));
    assert_eq!(client.ask("GET a").await, text("1"));
    // Rules that commands do not know are not passed by.
    let new_key = "db0_items DROP CONSTRAINT db0_items_pkey, ADD PRIMARY KEY";
    for [change, back] in [
        ["SET", "DROP"].map(|verb| format!("db0 ALTER value {verb} NOT NULL")),
        ["key", "key, id, item"].map(|key| format!("{new_key} ({key})")),
    ] {
        sql.batch_execute(&format!("ALTER TABLE redis.{change}"))
            .await
            .expect(&change);
        error(client.ask("HSET h f 1 g 2").await, "ERR");
        sql.batch_execute(&format!("ALTER TABLE redis.{back}"))
            .await
            .expect(&back);
    }
    sql.batch_execute(
        "ALTER TABLE redis.db0 ENABLE ROW LEVEL SECURITY; \
         CREATE POLICY few ON redis.db0 FOR SELECT TO reader USING (key = 'b')",
    )
    .await
    .expect("a policy");
    assert_eq!(client.ask("AUTH reader one").await, text("OK"));
    error(client.ask("GET a").await, "ERR");
    error(client.ask("DBSIZE").await, "ERR");
}

#[tokio::test]
async fn large_requests_are_answered_and_others_refused() {
    let folder = Folder::new("resp_large");
    let server = start(&folder, 1);
    let mut client = Client::connect(&server).await;
    let numbers = |count: i64| (0..count).map(|n| n.to_string());
    let pairs = |count: i64| (0..count).flat_map(|n| [n.to_string(), n.to_string()]);
    const MANY: i64 = 3000;
    for command in ["SADD set", "RPUSH list"] {
        let added = client.ask_long(command, numbers(MANY)).await;
        assert_eq!(added, Reply::Number(MANY), "{command}");
    }
    for command in ["HSET hash", "ZADD sorted"] {
        let added = client.ask_long(command, pairs(MANY)).await;
        assert_eq!(added, Reply::Number(MANY), "{command}");
    }
    assert_eq!(client.ask_long("MSET", pairs(MANY)).await, text("OK"));
    for command in ["SCARD set", "LLEN list", "HLEN hash", "ZCARD sorted"] {
        assert_eq!(client.ask(command).await, Reply::Number(MANY), "{command}");
    }
    let all = Reply::Array(numbers(MANY).map(Reply::Text).collect());
    assert_eq!(client.ask("LRANGE list 0 -1").await, all);
    assert_eq!(client.ask_long("MGET", numbers(MANY)).await, all);
    assert_eq!(client.ask_long("HMGET hash", numbers(MANY)).await, all);
    assert_eq!(client.ask("ZRANGE sorted 0 -1").await, all);
    assert_eq!(client.ask("ZRANK sorted 2345").await, Reply::Number(2345));
    assert_eq!(client.ask("LREM list 0 100").await, Reply::Number(1));
    assert_eq!(
        client.ask("LINSERT list AFTER 99 100").await,
        Reply::Number(MANY)
    );
    assert_eq!(client.ask("LRANGE list 0 -1").await, all);
    assert_eq!(client.ask("LTRIM list 1000 -1").await, text("OK"));
    let Reply::Array(popped) = client.ask("RPOP list 2000").await else {
        panic!("no elements");
    };
    assert_eq!((popped.len(), &popped[1999]), (2000, &text("1000")));
    assert_eq!(client.ask("EXISTS list").await, Reply::Number(0));
    // All of a command counts, or nothing, also in a transaction.
    let long = "x".repeat(nodedb_types::limits::VALUE_BYTES_MAX + 1);
    client
        .send(&["MSET", "0", "new", "1", &long])
        .await
        .expect("sent");
    assert!(matches!(client.read().await, Ok(Reply::Error(_))));
    assert_eq!(client.ask("GET 0").await, text("0"));
    assert_eq!(
        client.ask_long("DEL", numbers(MANY)).await,
        Reply::Number(MANY)
    );
    // What is no request ends its connection, and nothing else.
    let mut random = Random::new(7);
    for round in 0..100 {
        let mut other = Client::connect(&server).await;
        let alphabet = b"*$\r\n0123456789-GETSETab \x00\xff\"'";
        let pick = |_| alphabet[random.below(alphabet.len() as u64) as usize];
        let mut garbage: Vec<u8> = (0..1 + round * 20).map(pick).collect();
        if round % 3 == 0 {
            garbage.splice(0..0, *b"*3\r\n$3\r\nSET\r\n");
        }
        // The server may have gone away already.
        let _ = other.0.write_all(&garbage).await;
        let _ = other.0.shutdown().await;
        let mut rest = Vec::new();
        let _ = other.0.read_to_end(&mut rest).await;
    }
    assert_eq!(client.ask("PING").await, text("PONG"));
}

/// Runs commands between `MULTI` and `EXEC`, and returns their replies.
async fn together(client: &mut Client, commands: &[&str]) -> Vec<Reply> {
    client.ask("MULTI").await;
    for command in commands {
        client.ask(command).await;
    }
    match client.ask("EXEC").await {
        Reply::Array(replies) => replies,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_transaction_reads_all_that_it_has_left_of_a_large_value() {
    let folder = Folder::new("resp_shrunk");
    let server = start(&folder, 1);
    let mut client = Client::connect(&server).await;
    let members = (1000..3100).flat_map(|n: i32| [n.to_string(), n.to_string()]);
    client.ask_long("ZADD z", members).await;
    let commands = ["ZREMRANGEBYSCORE z 1001 3098", "ZRANGE z 0 -1"];
    assert_eq!(
        together(&mut client, &commands).await[1],
        Reply::Array(vec![text("1000"), text("3099")])
    );
}

#[tokio::test]
async fn a_command_that_fails_midway_changes_nothing() {
    let folder = Folder::new("resp_midway");
    let server = start(&folder, 1);
    let mut client = Client::connect(&server).await;
    // It can hold a string, but no items.
    let key = "k".repeat(nodedb_types::limits::KEY_BYTES_MAX - 8);
    for command in [format!("SET {key} kept").as_str(), "SADD s 1", "RPUSH l 1"] {
        client.ask(command).await;
    }
    let other = key.to_uppercase();
    let odd: Vec<String> = (0..1025).map(|n| n.to_string()).collect();
    for command in [
        format!("RENAME l {key}"),
        format!("SORT l STORE {key}"),
        format!("SUNIONSTORE {key} s"),
        format!("ZUNIONSTORE {key} 1 s"),
        format!("SMOVE s {other} 1"),
        format!("ZADD z {} one two three", odd.join(" ")),
    ] {
        assert!(matches!(client.ask(&command).await, Reply::Error(_)));
        let read = format!("GET {key}");
        let commands = ["INCR n", &command, &read, "EXISTS s l z"];
        let replies = together(&mut client, &commands).await;
        assert!(matches!(replies[1], Reply::Error(_)));
        assert_eq!(replies[2..], [text("kept"), Reply::Number(2)]);
    }
    assert_eq!(client.ask("GET n").await, text("6"));
}

#[tokio::test]
async fn messages_that_wait_for_exec_are_limited() {
    let folder = Folder::new("resp_unsent");
    let server = start(&folder, 1);
    let (mut listener, mut client) = (
        Client::connect(&server).await,
        Client::connect(&server).await,
    );
    let patterns = (0..1000).map(|n| format!("[a{n}]"));
    listener.ask_long("PSUBSCRIBE", patterns).await;
    client.ask("MULTI").await;
    client.ask("SET k v").await;
    for _ in 0..70 {
        client.ask("PUBLISH a x").await;
    }
    let replies = format!("{:?}", client.ask("EXEC").await);
    assert!(replies.contains("Error"), "{replies}");
}

/// A server on two cores whose first database has this durability.
async fn with_durability(folder: &Folder, durability: &str) -> Server {
    let server = start(folder, 2);
    Client::connect(&server).await.ask("SET first 1").await;
    let alter = format!("ALTER TABLE redis.db0 SET (durability = '{durability}')");
    let sql = server.connect().await;
    sql.batch_execute(&alter).await.expect("an option");
    server
}

#[tokio::test]
async fn a_client_reads_what_it_has_written_before_that_is_durable() {
    let folder = Folder::new("resp_interval");
    let server = &with_durability(&folder, "interval").await;
    let writers = (0..WRITERS).map(|number| async move {
        let mut client = Client::connect(server).await;
        let keys: Vec<String> = (0..8).map(|key| format!("{number}:{key}")).collect();
        for step in 0..100 {
            let Reply::Number(count) = client.ask("INCR shared").await else {
                panic!("no count")
            };
            let Reply::Text(read) = client.ask("GET shared").await else {
                panic!("no value")
            };
            assert!(read.parse::<i64>().expect("a count") >= count);
            let step = step.to_string();
            let pairs = keys.iter().flat_map(|key| [key.clone(), step.clone()]);
            assert_eq!(client.ask_long("MSET", pairs).await, text("OK"));
            let read = client.ask_long("MGET", keys.iter().cloned()).await;
            assert_eq!(read, Reply::Array(vec![text(&step); keys.len()]));
        }
    });
    futures::future::join_all(writers).await;
    let count = Client::connect(server).await.ask("GET shared").await;
    assert_eq!(count, text(&(WRITERS * 100).to_string()));
}

#[tokio::test]
async fn a_locked_key_holds_up_no_other_client_and_each_command_counts_once() {
    for durability in ["commit", "interval"] {
        let folder = Folder::new(&format!("resp_batch_{durability}"));
        let server = &with_durability(&folder, durability).await;
        let sql = server.connect().await;
        let (mut waiter, mut other) =
            (Client::connect(server).await, Client::connect(server).await);
        let counts = |of: &str| {
            (0..8)
                .map(|key| format!("INCR {of}:{key}\r\n"))
                .collect::<String>()
        };
        for round in 1..=20 {
            let lock = "BEGIN; SELECT 1 FROM redis.db0 WHERE key = 'first' FOR UPDATE";
            sql.batch_execute(lock).await.expect("a lock");
            let (held, free) = (counts("waiter") + "INCR first\r\n", counts("other"));
            waiter.0.write_all(held.as_bytes()).await.expect("sent");
            other.0.write_all(free.as_bytes()).await.expect("sent");
            for _ in 0..8 {
                assert_eq!(other.read().await.expect("a count"), Reply::Number(round));
            }
            sql.batch_execute("COMMIT").await.expect("a commit");
            for count in [round; 8].into_iter().chain([round + 1]) {
                assert_eq!(waiter.read().await.expect("a count"), Reply::Number(count));
            }
        }
    }
}

#[tokio::test]
async fn a_watch_ends_when_a_missing_key_comes_and_goes() {
    let folder = Folder::new("resp-watch");
    let server = start(&folder, 2);
    let mut watcher = Client::connect(&server).await;
    let mut other = Client::connect(&server).await;
    for (meanwhile, runs) in [
        (&["SET k 1", "DEL k"][..], false),
        (&["SADD k a", "SPOP k"], false),
        (&["DEL k", "SET j 1", "SET k 1 XX"], true),
        (&["SELECT 1", "SET k 1", "SELECT 0"], true),
    ] {
        watcher.ask("WATCH k").await;
        for command in meanwhile {
            other.ask(command).await;
        }
        watcher.ask("MULTI").await;
        watcher.ask("SET k 2").await;
        watcher.ask("EXEC").await;
        let deleted = watcher.ask("DEL k").await;
        assert_eq!(deleted, Reply::Number(runs.into()), "{meanwhile:?}");
    }
    // A transaction may be the first to use a database.
    for command in ["MULTI", "SELECT 5", "SET k five", "EXEC"] {
        watcher.ask(command).await;
    }
    assert_eq!(watcher.ask("GET k").await, text("five"));
}
