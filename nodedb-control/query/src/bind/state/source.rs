//! Where the text that is being bound comes from: the statement itself, or a stored definition that it uses.

use std::sync::Arc;

use nodedb_types::name::SearchPath;
use nodedb_types::schema::View;
use nodedb_types::{CollectionId, RelationName, RoleId};

/// The rules for reading names and literals in the SQL text being bound. They change while a view, a policy or a default is
/// expanded.
pub(in crate::bind) struct Source {
    /// Where names without a schema are looked up.
    pub path: Arc<SearchPath>,
    /// The view whose query is being bound.
    pub view: Option<Arc<View>>,
    /// The role whose privileges apply to the relations that the statement itself names, if it is the action of a rule.
    pub lender: Option<RoleId>,
    /// The tables and views that the SQL being bound reads, each with its current number of columns. A new view or row
    /// policy stores this list.
    pub reads: Vec<(RelationName, usize)>,
    /// The relations that the stored definition being bound, such as a row policy, read when it was created. Each is paired
    /// with its number of columns at that time. If this is `None`, the list in `view` applies, if any.
    pub policy_reads: Option<Vec<(RelationName, usize)>>,
    /// The stack of tables whose row policies are being bound. A policy can query a table that has policies itself, so this
    /// is needed to detect infinite recursion.
    pub guarding: Vec<CollectionId>,
    /// The owner of the table whose row policy is being bound, and the owners of the views between that policy and the
    /// current text. A mask applies there if it does to any of these roles. The list is empty outside of policies.
    pub policy_authors: Vec<RoleId>,
    /// Whether the SQL being bound is a definition that the catalog stores, such as a view. If so, its literals must not
    /// depend on session settings such as the time zone.
    pub is_stored: bool,
    /// Whether the SQL being bound is a view or row policy that is already in the catalog. If so, its literals are not
    /// checked again for dependence on session settings, because that was done at its creation.
    pub is_existing: bool,
    /// Whether the expression being bound ignores the session's `DateStyle`, `IntervalStyle`, `extra_float_digits` and
    /// `bytea_output`, and uses their defaults. This is needed if its value is stored, so that all sessions agree on it.
    pub has_default_formats: bool,
    /// Whether the expression being bound is a default, a check or a generated column of a table.
    pub is_of_table: bool,
    /// Whether the text being bound lies inside a security barrier or a rule of a domain, or is the body of a
    /// function that is inlined into any definition.
    pub is_in_definition: bool,
    /// Whether the text being bound checks the domain of a table's column, or is inlined into a rule of a table.
    pub is_in_rule: bool,
    /// Whether all text of this binder must compute without the client's settings, as a mask must.
    pub ignores_client: bool,
}

impl Source {
    /// Creates the state for binding the statement itself, outside any view or policy. `path` is the search path.
    pub fn new(path: Arc<SearchPath>) -> Source {
        Source {
            path,
            view: None,
            lender: None,
            reads: Vec::new(),
            policy_reads: None,
            guarding: Vec::new(),
            policy_authors: Vec::new(),
            is_stored: false,
            is_existing: false,
            has_default_formats: false,
            is_of_table: false,
            is_in_definition: false,
            is_in_rule: false,
            ignores_client: false,
        }
    }
}
