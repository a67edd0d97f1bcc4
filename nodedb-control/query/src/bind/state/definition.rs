//! The state that exists only while a definition is checked or resolved: a view, a constraint, a routine's body.

use nodedb_sql::print::Edits;

use crate::bind::fixed::Fixing;
use crate::bind::resolution::Resolution;
use crate::bind::resolve::Resolver;

/// The binder's state for a stored definition, such as a view: the kind of definition, and how its names resolve.
#[derive(Default)]
pub(in crate::bind) struct Definition {
    /// Whether the binder is validating a per-row expression of a new or altered table or domain, such as a CHECK
    /// constraint or a default. Each statement that writes rows binds the expression again.
    pub is_row_expression: bool,
    /// Whether the query will be stored as the definition of a view.
    pub is_view: bool,
    /// Whether a write passes through views as if they had no `INSTEAD OF` triggers.
    pub ignores_triggers: bool,
    /// Whether the SQL being bound is the `WHEN` condition of a `CREATE TRIGGER`.
    pub is_trigger_condition: bool,
    /// Collects the resolved names to write into the definition's stored SQL text. `None` if the binder is not
    /// producing that text.
    pub resolver: Option<Box<Resolver>>,
    /// What each name in the definition has resolved to. `None` unless the caller has asked to record this.
    pub resolutions: Option<Vec<Resolution>>,
    /// Collects the dates and times that depend on the session or on the clock. `None` unless the caller replaces them.
    pub fixing: Option<Fixing>,
}

/// The definition, such as a view, that is being bound, if any. For an ordinary statement, all getters return `false` or
/// `None`.
#[derive(Default)]
pub(in crate::bind) struct OptionalDefinition(Option<Definition>);

impl OptionalDefinition {
    /// Marks the SQL being bound as a definition for the catalog, such as a view or a CHECK constraint. Returns the
    /// binder's state for it, on which the caller sets flags such as `is_view`.
    pub fn begin(&mut self) -> &mut Definition {
        self.0.get_or_insert_default()
    }

    /// Whether the binder is validating a per-row expression of a new table or domain, such as a CHECK constraint or a
    /// default.
    pub fn is_row_expression(&self) -> bool {
        self.0.as_ref().is_some_and(|own| own.is_row_expression)
    }

    /// Whether the binder is in a query that will be stored as a view. See [`Definition::is_view`].
    pub fn is_view(&self) -> bool {
        self.0.as_ref().is_some_and(|own| own.is_view)
    }

    /// Whether the SQL being bound is the `WHEN` condition of a `CREATE TRIGGER`.
    pub fn is_trigger_condition(&self) -> bool {
        self.0.as_ref().is_some_and(|own| own.is_trigger_condition)
    }

    /// Whether a write passes through views as if they had no `INSTEAD OF` triggers.
    pub fn ignores_triggers(&self) -> bool {
        self.0.as_ref().is_some_and(|own| own.ignores_triggers)
    }

    /// Whether the binder is recording resolved names, in order to write them into the definition's stored text.
    pub fn is_resolving(&self) -> bool {
        self.resolver().is_some()
    }

    pub fn resolver(&self) -> Option<&Resolver> {
        self.0.as_ref()?.resolver.as_deref()
    }

    pub fn resolver_mut(&mut self) -> Option<&mut Resolver> {
        self.0.as_mut()?.resolver.as_deref_mut()
    }

    /// Removes and returns the resolver, which collects resolved names for the stored SQL text of a definition such as a
    /// view. Names that are bound afterwards are not collected.
    pub fn take_resolver(&mut self) -> Option<Box<Resolver>> {
        self.0.as_mut()?.resolver.take()
    }

    /// Ends the collection of resolved names for a stored definition, such as a view. Returns the text edits that replace
    /// the names in the user's SQL with the resolved ones.
    pub fn take_edits(&mut self) -> Edits {
        self.take_resolver().unwrap_or_default().edits
    }

    /// Puts back the resolver that [`Self::take_resolver`] removed. The binder then resumes collecting resolved names for
    /// the stored SQL text of a definition, such as a view.
    pub fn restore_resolver(&mut self, resolver: Option<Box<Resolver>>) {
        if let Some(own) = &mut self.0 {
            own.resolver = resolver;
        }
    }

    pub fn fixing_mut(&mut self) -> Option<&mut Fixing> {
        self.0.as_mut()?.fixing.as_mut()
    }

    pub fn resolutions_mut(&mut self) -> Option<&mut Vec<Resolution>> {
        self.0.as_mut()?.resolutions.as_mut()
    }

    /// Stops recording which column or field each name in a view or row policy resolves to. Returns the list so far, or
    /// `None` if nothing was being recorded.
    pub fn take_resolutions(&mut self) -> Option<Vec<Resolution>> {
        self.0.as_mut()?.resolutions.take()
    }

    /// Resumes recording what each name in a view or row policy resolves to. `resolutions` is the list recorded so far, as
    /// [`Self::take_resolutions`] returned it.
    pub fn restore_resolutions(&mut self, resolutions: Option<Vec<Resolution>>) {
        if let Some(own) = &mut self.0 {
            own.resolutions = resolutions;
        }
    }
}
