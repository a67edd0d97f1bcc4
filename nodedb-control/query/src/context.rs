//! What statements and stored definitions are bound against.

use std::sync::Arc;

use nodedb_expr::catalog::{Catalog, SessionInfo};

/// The context in which a statement is bound, including the catalog and the session.
#[derive(Clone)]
pub struct BindContext<'a> {
    pub catalog: Arc<dyn Catalog>,
    pub session: &'a SessionInfo,
    /// The SQL text that was parsed. It is used to compute error positions.
    pub text: &'a str,
}
