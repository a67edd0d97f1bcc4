//! The services of the event plane that need a session: consumers, streams, topics, live queries, retention and sync.
//!
//! They use the public methods of [`Session`](nodedb_control::session::Session), never its fields. Control reaches their statements
//! through one trait, which the server installs with [`register`].
//!
//! Background jobs and consumers run on the event workers, which answer no client. A statement of a client, such as
//! `PUBLISH` or a live query, runs in that client's session.
//!
//! | module | holds |
//! |---|---|
//! | [`analyze`] | keeps the planner's statistics up to date |
//! | [`stream`], [`topic`], [`group`] | reading change streams; publishing to topics; consumer groups |
//! | [`live`] | `LIVE SELECT` |
//! | `consumer` | the task that applies committed events exactly once, for the next four modules |
//! | `trigger`, `webhook`, `embedding`, `view` | async triggers, webhooks, columns with `EMBED`, incremental views |
//! | [`supervisor`] | starts the consumers; `SHOW CONSUMERS`, `ALTER CONSUMER` and `WAIT FOR CONSUMER` |
//! | [`schedule`] | the port through which the event plane runs schedules |
//! | [`retention`] | deletes old rows, old versions and expired rows |
//! | [`subscriber`] | subscriptions to the publications of another server |
//! | [`sync`] | offline sync |
//! | [`publisher`] | replication slots and their output plugins |
//! | [`json_text`] | the parts of a JSON text, as they are written |
//! | [`json_value`] | values as JSON, for sync and the listeners |
//! | `listing`, `end_users`, `functions`, `statements` | the views, functions and statements that control passes on |

pub mod analyze;
pub mod consumer;
mod embedding;
mod end_users;
mod functions;
pub mod group;
pub mod json_size;
pub mod json_text;
pub mod json_value;
mod listing;
pub mod live;
pub mod publisher;
pub mod retention;
pub mod schedule;
mod statements;
pub mod stream;
pub mod subscriber;
pub mod supervisor;
pub mod sync;
pub mod topic;
mod trigger;
mod view;
mod webhook;

pub use statements::register;
