//! What statements and stored definitions are bound against.

use std::sync::Arc;

use nodedb_expr::catalog::{Catalog, SessionInfo};

/// What a statement is bound against.
#[derive(Clone)]
pub struct BindContext<'a> {
    pub catalog: Arc<dyn Catalog>,
    pub session: &'a SessionInfo,
    /// The text that was parsed, for positions.
    pub text: &'a str,
}
