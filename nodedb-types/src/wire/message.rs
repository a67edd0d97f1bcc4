//! The requests and replies of the native protocol.

use super::codec::{Reader, Writer};
use super::fetch::Fetch;
use super::search::{Fusion, SearchOptions};
use super::{MAGIC, violation};
use crate::{Failure, Result, SqlState, Value};

/// The first message that the client and the server each send on a native protocol connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The sender's protocol version.
    pub version: u16,
    /// The name and version of the client or server program that sends this message, for logs.
    pub agent: String,
    /// The database that the client wants to connect to. `None` selects the default database.
    pub database: Option<String>,
}

impl Hello {
    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.u32(MAGIC);
        w.u16(self.version);
        w.text(&self.agent);
        if let Some(database) = &self.database {
            w.text(database);
        }
        w.finish()
    }

    /// Decodes only the protocol version from a `Hello` payload. The version is at the same offset in all protocol
    /// versions. Fails with 08P01 if the payload is malformed.
    pub fn decode_version(payload: &[u8]) -> Result<u16> {
        Hello::read_version(&mut Reader::new(payload))
    }

    fn read_version(r: &mut Reader<'_>) -> Result<u16> {
        if r.u32()? != MAGIC {
            return Err(
                violation("the client does not use the native protocol").with_hint(
                    "Connect psql to the pgwire port, and browsers and curl to the HTTP port.",
                ),
            );
        }
        r.u16()
    }

    pub fn decode(payload: &[u8]) -> Result<Hello> {
        let mut r = Reader::new(payload);
        let hello = Hello {
            version: Hello::read_version(&mut r)?,
            agent: r.text()?,
            database: (!r.is_empty()).then(|| r.text()).transpose()?,
        };
        r.finish()?;
        Ok(hello)
    }
}

/// The client's login message, with its user name and credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    pub user: String,
    /// An access token ([`crate::access_token`]), or the secret with which the server process connects to itself. Empty
    /// for a login by password.
    pub pass: String,
    /// The client's SCRAM message, see [`crate::scram`].
    pub proof: String,
}

/// The server's reply to a [`Login`] in the native protocol. It carries the next SCRAM message, and says whether
/// the client is now authenticated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Challenge {
    /// The server's SCRAM message, see [`crate::scram`]. Empty if no password is needed.
    pub data: String,
    /// Whether the client is now authenticated.
    pub is_done: bool,
}

impl Login {
    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.text(&self.user);
        w.text(&self.pass);
        w.text(&self.proof);
        w.finish()
    }

    pub fn decode(payload: &[u8]) -> Result<Login> {
        let mut r = Reader::new(payload);
        let login = Login {
            user: r.text()?,
            pass: r.text()?,
            proof: r.text()?,
        };
        r.finish()?;
        Ok(login)
    }
}

impl Challenge {
    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.text(&self.data);
        w.u16(u16::from(self.is_done));
        w.finish()
    }

    pub fn decode(payload: &[u8]) -> Result<Challenge> {
        let mut r = Reader::new(payload);
        let challenge = Challenge {
            data: r.text()?,
            is_done: r.u16()? != 0,
        };
        r.finish()?;
        Ok(challenge)
    }
}

/// A row in the native protocol, as `(column name, value)` pairs. Columns that are not listed are NULL.
pub type Row = Vec<(String, Value)>;

/// A client's request in the native protocol.
#[derive(Clone, PartialEq, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each query an allocation"
)]
pub enum Request {
    /// One SQL statement with values for `$1`, `$2`, ...
    Sql {
        text: String,
        params: Vec<Value>,
    },
    /// Reads rows by primary key. They are returned in the order of the keys, and missing rows are omitted.
    Get {
        collection: String,
        keys: Vec<Value>,
        columns: Vec<String>,
    },
    /// Inserts or replaces rows, all of them or none.
    Put {
        collection: String,
        rows: Vec<Row>,
    },
    /// Deletes rows by primary key, atomically. The server's `Done` reply has the number of rows that were deleted.
    Delete {
        collection: String,
        keys: Vec<Value>,
    },
    Query(SetQuery),
    /// Fetches rows together with the rows that are related to them through foreign keys.
    Fetch(Box<Fetch>),
    /// `COPY … FROM STDIN` or `COPY … TO STDOUT`. The data is in frames of [`Kind::Data`](super::Kind::Data).
    Copy {
        text: String,
    },
    /// Like [`Request::Sql`], but each numeric parameter keeps the type that it was sent with. The server does not infer
    /// its type from the statement.
    TypedSql {
        text: String,
        params: Vec<Value>,
    },
    /// Tells the server which table definitions the client's generated code expects, as JSON. Later requests fail with
    /// 55N02 as long as the actual tables differ.
    ExpectSchema {
        schema: String,
    },
    /// Requests the definitions of all tables and views. Each row of the reply has one definition, in the JSON format
    /// that [`Request::ExpectSchema`] also uses.
    DescribeSchema,
    /// One JSON-RPC message of the Model Context Protocol. The reply is the only row of the answer, and a notification gets
    /// no row.
    Mcp {
        message: String,
        allows_writes: bool,
    },
    Ping,
    /// Begins a transaction: the requests that follow on the connection are part of it.
    Begin,
    /// Commits the transaction. If an earlier request in the transaction has failed, the transaction is rolled back
    /// instead, and this request fails with 25P02.
    Commit,
    Rollback,
}

/// A query on one collection: a Boolean combination of predicates, an order, a limit, and columns or a count. It gets the
/// same plan as the equivalent SQL query.
#[derive(Clone, PartialEq, Debug)]
pub struct SetQuery {
    pub collection: String,
    pub filter: Option<Term>,
    pub order: Order,
    pub limit: Option<u64>,
    pub offset: u64,
    /// Columns to return; empty for all of them.
    pub columns: Vec<String>,
    /// The name of an extra result column for each row's distance or ranking score. The column comes last. `None` omits
    /// it.
    pub score: Option<String>,
    /// Whether the query returns only the number of matching rows, instead of the rows themselves.
    pub count: bool,
    pub options: SearchOptions,
}

/// A predicate of a set query, with SQL's three-valued logic.
#[derive(Clone, PartialEq, Debug)]
pub enum Term {
    /// A call of a comparison or a function, identified by its lower-case name. The comparisons are `=`, `<>`, `<`, `<=`,
    /// `>`, `>=`, `in`, `between` and `is null`. Functions include `text_match` and `st_dwithin`.
    Call {
        name: String,
        arguments: Vec<Argument>,
    },
    And(Vec<Term>),
    Or(Vec<Term>),
    Not(Box<Term>),
}

/// An argument of a comparison or function call in a set query.
#[derive(Clone, PartialEq, Debug)]
pub enum Argument {
    Column(String),
    Value(Value),
    /// The queried table as a whole, instead of one of its columns. An example is the table name `packages` in
    /// `text_match(packages, '...')`.
    Collection,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Order {
    Any,
    Key {
        descending: bool,
    },
    Column {
        name: String,
        descending: bool,
    },
    /// Orders by a ranking function, best first: a distance operator (`<=>`) or `bm25_score`.
    Rank {
        name: String,
        arguments: Vec<Argument>,
    },
    /// Combines several rankings, such as a vector distance and a text score, by reciprocal rank fusion. The best rows
    /// come first.
    Fusion(Fusion),
}

/// Nesting of a filter, capped before it is built.
const DEPTH_MAX: usize = crate::limits::STATEMENT_DEPTH_MAX;

pub(super) fn write_arguments(w: &mut Writer, arguments: &[Argument]) {
    w.list(arguments, |w, argument| match argument {
        Argument::Column(name) => {
            w.u8(0);
            w.text(name);
        }
        Argument::Value(value) => {
            w.u8(1);
            w.value(value);
        }
        Argument::Collection => w.u8(2),
    });
}

pub(super) fn read_arguments(r: &mut Reader<'_>) -> Result<Vec<Argument>> {
    r.list(|r| {
        Ok(match r.u8()? {
            0 => Argument::Column(r.name()?),
            1 => Argument::Value(r.value()?),
            2 => Argument::Collection,
            _ => return Err(violation("an argument of unknown kind")),
        })
    })
}

fn write_term(w: &mut Writer, term: &Term) {
    match term {
        Term::Call { name, arguments } => {
            w.u8(0);
            w.text(name);
            write_arguments(w, arguments);
        }
        Term::And(terms) => {
            w.u8(1);
            w.list(terms, write_term);
        }
        Term::Or(terms) => {
            w.u8(2);
            w.list(terms, write_term);
        }
        Term::Not(term) => {
            w.u8(3);
            write_term(w, term);
        }
    }
}

fn read_term(r: &mut Reader<'_>, depth: usize) -> Result<Term> {
    r.count_item()?;
    if depth > DEPTH_MAX {
        return Err(Failure::new(
            SqlState::StatementTooComplex,
            "a filter is nested too deeply",
        ));
    }
    Ok(match r.u8()? {
        0 => Term::Call {
            name: r.name()?,
            arguments: read_arguments(r)?,
        },
        1 => Term::And(r.list(|r| read_term(r, depth + 1))?),
        2 => Term::Or(r.list(|r| read_term(r, depth + 1))?),
        3 => Term::Not(Box::new(read_term(r, depth + 1)?)),
        _ => return Err(violation("a term of unknown kind")),
    })
}

impl SetQuery {
    /// Whether the query orders by rank fusion, or sets any of the `SearchOptions`: computed columns, a vector search
    /// accuracy or `EXPLAIN WHY`.
    pub fn is_search(&self) -> bool {
        matches!(self.order, Order::Fusion(_)) || self.options != SearchOptions::default()
    }

    pub(super) fn write(&self, w: &mut Writer) {
        w.text(&self.collection);
        w.option(self.filter.as_ref(), write_term);
        match &self.order {
            Order::Any => w.u8(0),
            Order::Key { descending } => {
                w.u8(1);
                w.bool(*descending);
            }
            Order::Column { name, descending } => {
                w.u8(2);
                w.text(name);
                w.bool(*descending);
            }
            Order::Rank { name, arguments } => {
                w.u8(3);
                w.text(name);
                write_arguments(w, arguments);
            }
            Order::Fusion(fusion) => {
                w.u8(4);
                fusion.write(w);
            }
        }
        w.option(self.limit, Writer::u64);
        w.u64(self.offset);
        w.list(&self.columns, |w, c| w.text(c));
        w.option(self.score.as_deref(), Writer::text);
        w.bool(self.count);
        self.options.write(w);
    }

    pub(super) fn read(r: &mut Reader<'_>) -> Result<SetQuery> {
        Ok(SetQuery {
            collection: r.name()?,
            filter: r.option(|r| read_term(r, 0))?,
            order: match r.u8()? {
                0 => Order::Any,
                1 => Order::Key {
                    descending: r.bool()?,
                },
                2 => Order::Column {
                    name: r.name()?,
                    descending: r.bool()?,
                },
                3 => Order::Rank {
                    name: r.name()?,
                    arguments: read_arguments(r)?,
                },
                4 => Order::Fusion(Fusion::read(r)?),
                _ => return Err(violation("an order of unknown kind")),
            },
            limit: r.option(Reader::u64)?,
            offset: r.u64()?,
            columns: r.list(Reader::name)?,
            score: r.option(Reader::name)?,
            count: r.bool()?,
            options: SearchOptions::read(r)?,
        })
    }
}

impl Request {
    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        self.write(&mut w);
        w.finish()
    }

    /// Encodes a [`Request::Sql`] from borrowed text and parameters, without copying them into a request first.
    pub fn write_sql(w: &mut Writer, text: &str, params: &[Value]) {
        w.u8(0);
        w.text(text);
        w.list(params, Writer::value);
    }

    pub fn write(&self, w: &mut Writer) {
        match self {
            Request::Sql { text, params } => Request::write_sql(w, text, params),
            Request::Get {
                collection,
                keys,
                columns,
            } => {
                w.u8(1);
                w.text(collection);
                w.list(keys, Writer::value);
                w.list(columns, |w, c| w.text(c));
            }
            Request::Put { collection, rows } => {
                w.u8(2);
                w.text(collection);
                w.list(rows, |w, row| {
                    w.list(row, |w, (name, value)| {
                        w.text(name);
                        w.value(value);
                    });
                });
            }
            Request::Delete { collection, keys } => {
                w.u8(3);
                w.text(collection);
                w.list(keys, Writer::value);
            }
            Request::Query(query) => {
                w.u8(4);
                query.write(w);
            }
            Request::Fetch(fetch) => {
                w.u8(9);
                fetch.write(w);
            }
            Request::Copy { text } => {
                w.u8(10);
                w.text(text);
            }
            Request::TypedSql { text, params } => {
                w.u8(11);
                w.text(text);
                w.list(params, Writer::value);
            }
            Request::ExpectSchema { schema } => {
                w.u8(12);
                w.text(schema);
            }
            Request::DescribeSchema => w.u8(13),
            Request::Mcp {
                message,
                allows_writes,
            } => {
                w.u8(14);
                w.text(message);
                w.bool(*allows_writes);
            }
            Request::Ping => w.u8(5),
            Request::Begin => w.u8(6),
            Request::Commit => w.u8(7),
            Request::Rollback => w.u8(8),
        }
    }

    /// Decodes a request. Fails with 08P01 if it is malformed, or with the SQLSTATE of a value that is out of range.
    pub fn decode(payload: &[u8]) -> Result<Request> {
        Request::decode_counting(payload).map(|(request, _)| request)
    }

    /// Like [`Request::decode`], but also returns the number of items in the request, such as values, names and rows.
    /// The server uses that number to estimate the memory that the decoded request takes.
    pub fn decode_counting(payload: &[u8]) -> Result<(Request, usize)> {
        let mut r = Reader::new(payload);
        let request = match r.u8()? {
            0 => Request::Sql {
                text: r.text()?,
                params: r.list(Reader::value)?,
            },
            1 => Request::Get {
                collection: r.name()?,
                keys: r.list(Reader::value)?,
                columns: r.list(Reader::name)?,
            },
            2 => Request::Put {
                collection: r.name()?,
                rows: r.list(|r| r.list(|r| Ok((r.text()?, r.value()?))))?,
            },
            3 => Request::Delete {
                collection: r.name()?,
                keys: r.list(Reader::value)?,
            },
            4 => Request::Query(SetQuery::read(&mut r)?),
            5 => Request::Ping,
            6 => Request::Begin,
            7 => Request::Commit,
            8 => Request::Rollback,
            9 => Request::Fetch(Box::new(Fetch::read(&mut r)?)),
            10 => Request::Copy { text: r.text()? },
            11 => Request::TypedSql {
                text: r.text()?,
                params: r.list(Reader::value)?,
            },
            12 => Request::ExpectSchema { schema: r.text()? },
            13 => Request::DescribeSchema,
            14 => Request::Mcp {
                message: r.text()?,
                allows_writes: r.bool()?,
            },
            _ => return Err(violation("a request of unknown kind")),
        };
        let items = r.items();
        r.finish()?;
        Ok((request, items))
    }
}

/// The final message of the server's reply to a successful request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Done {
    /// PostgreSQL's command tag, such as `SELECT 10`.
    pub command: String,
    /// The number of rows that the request returned or changed.
    pub rows: u64,
}

impl Done {
    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.text(&self.command);
        w.u64(self.rows);
        w.finish()
    }

    pub fn decode(payload: &[u8]) -> Result<Done> {
        let mut r = Reader::new(payload);
        let done = Done {
            command: r.text()?,
            rows: r.u64()?,
        };
        r.finish()?;
        Ok(done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::numeric::Numeric;
    use crate::wire::{Accuracy, Computed, Ranking};

    fn samples() -> Vec<Request> {
        let values = vec![
            Value::Null,
            Value::Bool(true),
            Value::Int2(-1),
            Value::Int4(7),
            Value::Int8(i64::MIN),
            Value::Float4(0.5),
            Value::Float8(-1e300),
            Value::Numeric(Numeric::parse("-12.50").unwrap()),
            Value::Text("é".to_owned()),
            Value::Bytea(vec![0, 255]),
            Value::Uuid([9; 16]),
            Value::Date(-1),
            Value::Timestamp(1),
            Value::TimestampTz(2),
            Value::Jsonb("{\"a\": 1}".to_owned()),
            Value::from(vec!["a", ""]),
            Value::Vector(vec![1.0, 2.0]),
        ];
        let call = Term::Call {
            name: "text_match".to_owned(),
            arguments: vec![
                Argument::Collection,
                Argument::Value(Value::Text("x".to_owned())),
            ],
        };
        let query = SetQuery {
            collection: "packages".to_owned(),
            filter: Some(Term::And(vec![
                call.clone(),
                Term::Not(Box::new(Term::Or(vec![call]))),
            ])),
            order: Order::Rank {
                name: "<=>".to_owned(),
                arguments: vec![Argument::Column("embedding".to_owned())],
            },
            limit: Some(10),
            offset: 2,
            columns: vec!["name".to_owned()],
            score: Some("distance".to_owned()),
            count: false,
            options: SearchOptions::default(),
        };
        let facet = Computed::Facet {
            column: "kind".to_owned(),
            limit: Some(5),
        };
        let search = SetQuery {
            order: Order::Fusion(Fusion {
                rankings: vec![Ranking {
                    name: "bm25_score".to_owned(),
                    arguments: vec![Argument::Collection],
                    weight: 0.5,
                }],
                k: Some(20.0),
                depth: None,
                is_by_ranks: true,
            }),
            options: SearchOptions {
                computed: vec![("a".to_owned(), facet), ("b".to_owned(), Computed::Total)],
                accuracy: Some(Accuracy::Recall(0.9)),
                why: Some(vec![Value::Int8(1)]),
            },
            ..query.clone()
        };
        vec![
            Request::Query(search),
            Request::Sql {
                text: "SELECT $1".to_owned(),
                params: values.clone(),
            },
            Request::Get {
                collection: "c".to_owned(),
                keys: values.clone(),
                columns: vec![],
            },
            Request::Put {
                collection: "c".to_owned(),
                rows: vec![vec![("a".to_owned(), Value::Int4(1))]],
            },
            Request::Delete {
                collection: "c".to_owned(),
                keys: values,
            },
            Request::Query(query),
            Request::Mcp {
                message: "{}".to_owned(),
                allows_writes: true,
            },
            Request::Ping,
            Request::Begin,
            Request::Commit,
            Request::Rollback,
        ]
    }

    #[test]
    fn requests_come_back() {
        for request in samples() {
            assert_eq!(Request::decode(&request.encode()).unwrap(), request);
        }
    }

    #[test]
    fn cut_and_changed_messages_fail_without_a_panic() {
        for request in samples() {
            let bytes = request.encode();
            for end in 0..bytes.len() {
                assert!(Request::decode(&bytes[..end]).is_err());
            }
            for at in 0..bytes.len() {
                for flip in [1u8, 0x80, 0xff] {
                    let mut changed = bytes.clone();
                    changed[at] ^= flip;
                    // Either another valid message or an error, never a panic.
                    let _ = Request::decode(&changed);
                }
            }
        }
        let deep = [[4u8].as_slice(), &[0, 0, 0, 0, 1], &[3; 100_000]].concat();
        assert!(Request::decode(&deep).is_err());
    }

    #[test]
    fn failures_come_back() {
        let failure = Failure::new(SqlState::UniqueViolation, "twice")
            .with_detail("d")
            .with_hint("h")
            .at(3)
            .retryable();
        let mut w = Writer::new();
        w.failure(&failure);
        let bytes = w.finish();
        let mut r = Reader::new(&bytes);
        assert_eq!(r.failure().unwrap(), failure);
        r.finish().unwrap();
    }
}
