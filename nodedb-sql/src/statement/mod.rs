//! The grammar of statements.

pub mod access_token;
pub mod comment;
pub mod copy;
pub mod cursor;
pub mod grant;
pub mod policy;
pub mod role;
pub mod sequence;
pub mod setting;
pub mod stream;
pub mod transaction;
