//! Schema changes (DDL): one module for each kind of object. All run in a transaction through [`attempt`].

pub mod access_token;
pub mod attempt;
pub mod cascade;
pub mod change;
pub mod comment;
pub mod consumer;
pub mod database;
pub mod drop;
pub mod grant;
pub mod index;
mod literals;
pub mod locks;
pub mod namespace;
pub mod object;
pub mod owner;
pub mod policy;
pub mod quota;
mod remote_files;
pub mod role;
pub mod sequence;
pub mod statement;
pub mod stop;
pub mod stream;
pub mod stream_history;
mod subscription;
pub mod table;
mod trigger;
