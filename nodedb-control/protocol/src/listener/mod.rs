//! What every protocol does with a connection: admission, TLS, login, and the relay to the node that serves it.

pub mod admission;
mod ffi;
pub(crate) mod groups;
pub mod handover;
pub(crate) mod introduction;
pub(crate) mod jwt;
mod key_set;
pub(crate) mod local_user;
pub mod login;
pub mod proxies;
pub mod relay;
pub(crate) mod round_robin;
pub mod shared;
pub mod stream;
mod tunnel;
