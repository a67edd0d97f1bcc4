//! The state that exists only while a definition is checked or resolved: a view, a constraint, a routine's body.

use nodedb_sql::print::Edits;

use crate::bind::resolution::Resolution;
use crate::bind::resolve::Resolver;

/// The binder's state for a stored definition, such as a view: the kind of definition, and how its names resolve.
#[derive(Default)]
pub(in crate::bind) struct Definition {
    /// Whether the expression is part of the definition of a new collection or domain. Such an expression is bound again by
    /// each statement that writes rows.
    pub is_row_expression: bool,
    /// Whether the query will be stored as the definition of a view.
    pub is_view: bool,
    /// Whether the text is the condition of a new trigger.
    pub is_trigger_condition: bool,
    /// Records what each name resolves to, so that the definition can be stored with resolved names. `None` unless such a
    /// text is being prepared.
    pub resolver: Option<Box<Resolver>>,
    /// What each name in the definition has resolved to. `None` unless the caller has asked to record this.
    pub resolutions: Option<Vec<Resolution>>,
}

/// The definition, such as a view, that is being bound, if any. For an ordinary statement, all getters return `false` or
/// `None`.
#[derive(Default)]
pub(in crate::bind) struct OptionalDefinition(Option<Definition>);

impl OptionalDefinition {
    /// Marks that a definition is being bound, and returns its state for the caller to fill in.
    pub fn begin(&mut self) -> &mut Definition {
        self.0.get_or_insert_default()
    }

    /// Whether the binder is in an expression of a new collection or domain. See [`Definition::is_row_expression`].
    pub fn is_row_expression(&self) -> bool {
        self.0.as_ref().is_some_and(|own| own.is_row_expression)
    }

    /// Whether the binder is in a query that will be stored as a view. See [`Definition::is_view`].
    pub fn is_view(&self) -> bool {
        self.0.as_ref().is_some_and(|own| own.is_view)
    }

    /// Whether the binder is in the condition of a new trigger. See [`Definition::is_trigger_condition`].
    pub fn is_trigger_condition(&self) -> bool {
        self.0.as_ref().is_some_and(|own| own.is_trigger_condition)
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

    /// Stops resolving names, and returns the resolver.
    pub fn take_resolver(&mut self) -> Option<Box<Resolver>> {
        self.0.as_mut()?.resolver.take()
    }

    /// Stops resolving names, and returns the edits that put the resolved names into the definition's text.
    pub fn take_edits(&mut self) -> Edits {
        self.take_resolver().unwrap_or_default().edits
    }

    /// Undoes [`Self::take_resolver`].
    pub fn restore_resolver(&mut self, resolver: Option<Box<Resolver>>) {
        if let Some(own) = &mut self.0 {
            own.resolver = resolver;
        }
    }

    pub fn resolutions_mut(&mut self) -> Option<&mut Vec<Resolution>> {
        self.0.as_mut()?.resolutions.as_mut()
    }

    /// Stops recording what each name resolves to, and returns what was recorded so far.
    pub fn take_resolutions(&mut self) -> Option<Vec<Resolution>> {
        self.0.as_mut()?.resolutions.take()
    }

    /// Undoes [`Self::take_resolutions`].
    pub fn restore_resolutions(&mut self, resolutions: Option<Vec<Resolution>>) {
        if let Some(own) = &mut self.0 {
            own.resolutions = resolutions;
        }
    }
}
