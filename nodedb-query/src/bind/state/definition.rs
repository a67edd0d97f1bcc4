//! The state that exists only while a definition is checked or resolved: a view, a constraint, a routine's body.

use nodedb_sql::print::Edits;

use crate::bind::resolution::Resolution;
use crate::bind::resolve::Resolver;

/// The kind of definition that is being bound, and what is recorded about its names.
#[derive(Default)]
pub(in crate::bind) struct Definition {
    /// Whether the expression belongs to a new collection or domain. Each statement that writes binds it again.
    pub is_row_expression: bool,
    /// Whether the query will be stored as the definition of a view.
    pub is_view: bool,
    /// Whether the text is the condition of a new trigger.
    pub is_trigger_condition: bool,
    /// Set while the definition gets its resolved names.
    pub resolver: Option<Box<Resolver>>,
    /// What each name has resolved to, if the caller asks for that.
    pub resolutions: Option<Vec<Resolution>>,
}

/// The definition that is being bound. An ordinary statement has none, and every question about it gives `false` or `None`.
#[derive(Default)]
pub(in crate::bind) struct OptionalDefinition(Option<Definition>);

impl OptionalDefinition {
    /// Declares that a definition is being bound. Returns it, so that the caller can describe it.
    pub fn begin(&mut self) -> &mut Definition {
        self.0.get_or_insert_default()
    }

    /// See [`Definition::is_row_expression`].
    pub fn is_row_expression(&self) -> bool {
        self.0.as_ref().is_some_and(|own| own.is_row_expression)
    }

    /// See [`Definition::is_view`].
    pub fn is_view(&self) -> bool {
        self.0.as_ref().is_some_and(|own| own.is_view)
    }

    /// See [`Definition::is_trigger_condition`].
    pub fn is_trigger_condition(&self) -> bool {
        self.0.as_ref().is_some_and(|own| own.is_trigger_condition)
    }

    /// Whether the names that are bound now are written into the definition's text.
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

    /// Stops resolving names, and returns the changes that give the definition's text its resolved names.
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

    /// Stops recording resolutions, and returns those so far.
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
