//! `ndb mcp`: the Model Context Protocol over standard input and output, with one message on each line.
//!
//! The server answers the messages, in their order. This command passes them over the native protocol, and cancels
//! requests. Standard output gets only replies.
//! The command itself names no function or operator that a user could replace with their own (S3).
//!
//! With `--fork` all messages go to a [temporary fork](crate::fork::temporary). If that is gone, they fail.

use std::collections::VecDeque;
use std::io::{BufRead, Write};

use anyhow::Result;
use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use nodedb_client::{Canceller, Client, Failure, Row, Rows, Value};
use nodedb_types::wire::Request;
use serde_json::{Value as Json, json};
use tokio::sync::mpsc;

use crate::exit::Exit;
use crate::fork::temporary::{Temporary, with_fork};
use crate::{URL, login, not_connected};

/// The most messages that wait for their replies. The server reads twice as many ahead.
const PENDING_MAX: usize = 32;
/// Error codes of JSON-RPC.
const PARSE_ERROR: i32 = -32700;
const INTERNAL_ERROR: i32 = -32603;
/// Added to the server's instructions, so that an agent does not report a change of the real data.
const FORK_INSTRUCTIONS: &str = "You work on a private copy of the database. Your changes do not reach the real one, and are \
    discarded when this session ends. Say so when you report a change.";

#[derive(Args)]
pub struct Mcp {
    /// The server. A token in NODEDB_TOKEN replaces user and password
    #[arg(long, default_value = URL, env = crate::URL_VARIABLE, hide_env_values = true)]
    url: String,
    /// Add the tool execute, which changes data and the schema
    #[arg(long)]
    allow_writes: bool,
    /// Work on a new fork of the server, with the tool execute. The fork is dropped when the session ends
    #[arg(long)]
    fork: bool,
}

/// A message that the server has not answered yet.
struct Pending {
    /// `None` for a notification.
    id: Option<Json>,
    canceller: Canceller,
    /// A cancelled request gets no reply.
    is_cancelled: bool,
    /// Whether the reply has the instructions, and must say that this is a fork.
    announces_fork: bool,
}

/// Reads standard input on a thread of its own. The channel closes at the end of the input.
fn input_lines() -> mpsc::Receiver<Vec<u8>> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().split(b'\n').map_while(Result::ok) {
            if !line.trim_ascii().is_empty() && sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    lines
}

fn write_line(reply: &str) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{reply}")?;
    out.flush()
}

fn write_error(id: &Json, code: i32, message: &str) -> std::io::Result<()> {
    let reply = json!({"jsonrpc": "2.0", "id": id, "error": {"code": code, "message": message}});
    write_line(&reply.to_string())
}

/// Reports that the server has not answered a request. A notification gets no error.
fn write_failure(id: Option<&Json>, failure: &Failure) -> std::io::Result<()> {
    let message = format!("{} ({})", failure.message(), failure.sqlstate());
    id.map_or(Ok(()), |id| write_error(id, INTERNAL_ERROR, &message))
}

/// The server that answers the messages: that of the URL, or its fork.
struct Upstream<'a> {
    wanted: &'a Mcp,
    fork: Option<&'a Temporary>,
}

impl Upstream<'_> {
    async fn connect(&self) -> Result<Client, Failure> {
        match self.fork {
            Some(fork) => fork.connect_as_user().await,
            None => login::connect_as_user(&self.wanted.url).await,
        }
    }

    /// Sends a message. It connects again if the server has closed the connection, as a restart does.
    async fn send(&self, client: &mut Client, message: &[u8]) -> Result<Rows, Failure> {
        if client.is_closed() {
            *client = self.connect().await?;
        }
        let request = Request::Mcp {
            message: String::from_utf8_lossy(message).into_owned(),
            allows_writes: self.wanted.allow_writes || self.fork.is_some(),
        };
        client.request(&request).await
    }
}

pub async fn run(wanted: &Mcp) -> Result<Exit> {
    if !wanted.fork {
        return serve(Upstream { wanted, fork: None }).await;
    }
    let work = async |fork: &Temporary| {
        let fork = Some(fork);
        serve(Upstream { wanted, fork }).await
    };
    with_fork(&wanted.url, "mcp", work).await
}

/// Serves one MCP client until its input has ended and all its requests are answered.
async fn serve(upstream: Upstream<'_>) -> Result<Exit> {
    let mut client = match upstream.connect().await {
        Ok(client) => client,
        Err(failure) => return Ok(not_connected(&failure)),
    };
    let mut lines = input_lines();
    let (mut pending, mut replies) = (VecDeque::<Pending>::new(), FuturesOrdered::new());
    loop {
        tokio::select! {
            Some(line) = lines.recv(), if pending.len() < PENDING_MAX => {
                let Ok(message) = serde_json::from_slice::<Json>(&line) else {
                    write_error(&Json::Null, PARSE_ERROR, "the line is not valid JSON")?;
                    continue;
                };
                let id = message.get("id").cloned();
                if id.is_none() && message["method"] == "notifications/cancelled" {
                    cancel(&mut pending, &message["params"]["requestId"]);
                    continue;
                }
                match upstream.send(&mut client, &line).await {
                    Ok(rows) => {
                        let announces_fork = upstream.fork.is_some() && message["method"] == "initialize";
                        pending.push_back(Pending { id, canceller: rows.canceller(), is_cancelled: false, announces_fork });
                        replies.push_back(rows.collect());
                    }
                    Err(failure) => write_failure(id.as_ref(), &failure)?,
                }
            }
            Some(reply) = replies.next() => {
                if let Some(request) = pending.pop_front().filter(|own| !own.is_cancelled) {
                    write_reply(&request, reply)?;
                }
            }
            else => return Ok(Exit::Good),
        }
    }
}

fn cancel(pending: &mut VecDeque<Pending>, id: &Json) {
    for request in pending.iter_mut().filter(|own| own.id.as_ref() == Some(id)) {
        request.is_cancelled = true;
        request.canceller.cancel();
    }
}

/// Adds [`FORK_INSTRUCTIONS`] to the reply to `initialize`.
fn with_fork_instructions(reply: &str) -> String {
    let mut json: Json = serde_json::from_str(reply).unwrap_or_default();
    let Some(Json::String(instructions)) = json.pointer_mut("/result/instructions") else {
        return reply.to_owned();
    };
    *instructions = format!("{FORK_INSTRUCTIONS} {instructions}");
    json.to_string()
}

fn write_reply(request: &Pending, reply: Result<Vec<Row>, Failure>) -> std::io::Result<()> {
    match reply.as_ref().map(|rows| rows.first().map(Row::values)) {
        Ok(Some([Value::Text(reply)])) if request.announces_fork => {
            write_line(&with_fork_instructions(reply))
        }
        Ok(Some([Value::Text(reply)])) => write_line(reply),
        Ok(_) => Ok(()),
        Err(failure) => write_failure(request.id.as_ref(), failure),
    }
}
