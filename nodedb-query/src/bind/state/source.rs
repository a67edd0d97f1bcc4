//! Where the text that is being bound comes from: the statement itself, or a stored definition that it uses.

use std::sync::Arc;

use nodedb_types::name::SearchPath;
use nodedb_types::schema::View;
use nodedb_types::{CollectionId, RelationName};

/// The rules for reading names and literals in the SQL text being bound. They change while a view, a policy or a default is
/// expanded.
pub(in crate::bind) struct Source {
    /// Where names without a schema are looked up.
    pub path: Arc<SearchPath>,
    /// The view whose query is being bound.
    pub view: Option<Arc<View>>,
    /// The relations that the text names in `FROM`, each with its number of columns.
    pub reads: Vec<(RelationName, usize)>,
    /// The relations that the current row policy read when it was created, each with its number of columns at that time.
    pub policy_reads: Option<Vec<(RelationName, usize)>>,
    /// The collections whose policies are being bound.
    pub guarding: Vec<CollectionId>,
    /// Whether the text is a stored definition. Its literals must then mean the same in every session.
    pub is_stored: bool,
    /// Whether the text is that of an existing view or policy. Its literals were checked when it was created.
    pub is_existing: bool,
    /// Whether the expression must use the default formats instead of the session's, because its value is stored.
    pub has_default_formats: bool,
}

impl Source {
    /// Creates the state for binding a statement's own text. Unqualified names are looked up along `path`.
    pub fn new(path: Arc<SearchPath>) -> Source {
        Source {
            path,
            view: None,
            reads: Vec::new(),
            policy_reads: None,
            guarding: Vec::new(),
            is_stored: false,
            is_existing: false,
            has_default_formats: false,
        }
    }
}
