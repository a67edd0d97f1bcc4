//! A whole node in this process, spoken to as clients do.

mod activity;
mod advisory;
mod audit;
mod conflicts;
mod constraints;
mod cursors;
mod details;
mod http;
mod key;
mod limits;
mod load;
mod node;
mod ordered;
mod protocol;
mod reference;
mod scan;
mod schema;
mod sequences;
mod session;
mod stream;
mod temporary;
mod transactions;
mod writable_cte;
mod zone;
