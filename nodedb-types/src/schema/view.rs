//! The options of a view, and the definition of a materialized view.

use crate::datatype::Declared;
use crate::failure::{Failure, Result};
use crate::id::CollectionId;
use crate::name::RelationName;
use crate::schema::{Collection, Column, View};
use crate::sqlstate::SqlState;

pub const CHECK_OPTION: &str = "check_option";
const SECURITY_BARRIER: &str = "security_barrier";
const SECURITY_INVOKER: &str = "security_invoker";

/// The `WITH CHECK OPTION` of a view: which conditions a row must satisfy when it is written through the view.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckOption {
    /// `WITH LOCAL CHECK OPTION`: a row that is written through the view must satisfy the view's own `WHERE` condition.
    Local,
    /// `WITH CASCADED CHECK OPTION`: a row that is written through the view must satisfy the `WHERE` conditions of the
    /// view and of all views below it.
    Cascaded,
}

impl CheckOption {
    pub fn name(self) -> &'static str {
        match self {
            CheckOption::Local => "local",
            CheckOption::Cascaded => "cascaded",
        }
    }
}

/// The options of a view, from `CREATE VIEW … WITH (…)`. An option that was never set is `None`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ViewOptions {
    pub check: Option<CheckOption>,
    barrier: Option<bool>,
    invoker: Option<bool>,
}

impl ViewOptions {
    /// Whether the view is a security barrier: a statement's predicates must not be evaluated on rows that the view filters
    /// out.
    pub fn is_barrier(&self) -> bool {
        self.barrier == Some(true)
    }

    /// Whether the view uses the privileges and row policies of the current role instead of its owner's.
    pub fn is_invoker(&self) -> bool {
        self.invoker == Some(true)
    }

    /// Sets an option, or resets it if `value` is `None`. Fails with 22023 for an unknown name or an invalid value.
    pub fn set(&mut self, name: &str, value: Option<&str>) -> Result<()> {
        let invalid = |message: String| Failure::new(SqlState::InvalidParameterValue, message);
        let boolean = |value: &str| match value.to_lowercase().as_str() {
            "true" | "on" | "yes" | "1" => Ok(true),
            "false" | "off" | "no" | "0" => Ok(false),
            _ => Err(invalid(format!(
                "invalid value for boolean option \"{name}\": {value}"
            ))),
        };
        let check = |value: &str| {
            let mut all = [CheckOption::Local, CheckOption::Cascaded].into_iter();
            let found = all.find(|check| check.name().eq_ignore_ascii_case(value));
            found.ok_or_else(|| {
                invalid(format!("invalid value for enum option \"{name}\": {value}"))
                    .with_detail("Valid values are \"local\" and \"cascaded\".")
            })
        };
        match name {
            CHECK_OPTION => self.check = value.map(check).transpose()?,
            SECURITY_BARRIER => self.barrier = value.map(boolean).transpose()?,
            SECURITY_INVOKER => self.invoker = value.map(boolean).transpose()?,
            _ => return Err(invalid(format!("unrecognized parameter \"{name}\""))),
        }
        Ok(())
    }

    /// Lists the options that are set on the view as `(name, value)` pairs, such as `("security_barrier", "true")`.
    pub fn list(&self) -> Vec<(&'static str, &'static str)> {
        let word = |is_on: bool| if is_on { "true" } else { "false" };
        let all = [
            (SECURITY_BARRIER, self.barrier.map(word)),
            (SECURITY_INVOKER, self.invoker.map(word)),
            (CHECK_OPTION, self.check.map(CheckOption::name)),
        ];
        let set = all.into_iter();
        set.filter_map(|(name, value)| Some((name, value?)))
            .collect()
    }
}

/// The domain of a view's column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ColumnDomain {
    /// The position of the column.
    pub at: usize,
    pub domain: CollectionId,
    /// Whether the column is an array of the domain.
    pub is_array: bool,
}

impl ColumnDomain {
    /// Lists the domains among the types of a view's columns.
    pub fn all(types: impl Iterator<Item = Declared>) -> Vec<ColumnDomain> {
        let domain = |(at, own): (usize, Declared)| {
            Some(ColumnDomain {
                at,
                domain: own.domain?,
                is_array: own.is_domain_array,
            })
        };
        types.enumerate().filter_map(domain).collect()
    }
}

impl View {
    /// Returns the column at a position, with its domain, its collation and its default.
    pub fn column(&self, at: usize) -> Column {
        let mut column = Column::of_declared(&self.columns[at].0, self.declared(at));
        column.default = self.defaults.get(&at).cloned();
        column.collation = self.collations.get(&at).cloned();
        column
    }

    /// Returns the type of the column at a position, with its domain.
    pub fn declared(&self, at: usize) -> Declared {
        let own = self.domains.iter().find(|own| own.at == at);
        Declared {
            data_type: self.columns[at].1,
            domain: own.map(|own| own.domain),
            is_domain_array: own.is_some_and(|own| own.is_array),
        }
    }
}

/// The query and the state of a materialized view, stored in the definition of its collection.
#[derive(Clone, PartialEq, Debug)]
pub struct Materialized {
    /// The materialized view's query, as SQL text. Names without a schema refer to `public`.
    pub query: String,
    /// The tables and views that the materialized view's query reads. Each is paired with the number of columns that it
    /// had when the query was defined. That keeps `*` from including columns that were added later.
    pub reads: Vec<(RelationName, usize)>,
    /// Whether the materialized view has been populated. It is false after `WITH NO DATA`, and reading the view then fails.
    pub is_populated: bool,
    /// The id of the background consumer that keeps an incremental materialized view up to date. `None` for other
    /// materialized views.
    pub consumer: Option<CollectionId>,
}

impl Collection {
    /// `"table"`, `"topic"` or `"materialized view"`, for messages.
    pub fn kind_name(&self) -> &'static str {
        match self.materialized {
            Some(_) => "materialized view",
            None if self.is_topic() => "topic",
            None => "table",
        }
    }

    /// Returns the id of the background consumer that keeps an incremental materialized view up to date. `None` for other
    /// collections.
    pub fn consumer(&self) -> Option<CollectionId> {
        self.materialized.as_ref()?.consumer
    }

    /// Returns this materialized view as a plain view with the same name, owner and query. `None` if the collection is
    /// not a materialized view.
    pub fn defining_view(&self) -> Option<View> {
        let materialized = self.materialized.as_ref()?;
        let columns = self.shown().map(|(_, c)| (c.name.clone(), c.data_type));
        Some(View {
            id: self.id,
            name: self.name.clone(),
            query: materialized.query.clone(),
            columns: columns.collect(),
            domains: ColumnDomain::all(self.shown().map(|(_, c)| c.declared())),
            collations: self
                .shown()
                .zip(0..)
                .filter_map(|((_, own), at)| Some((at, own.collation.clone()?)))
                .collect(),
            defaults: Default::default(),
            reads: materialized.reads.clone(),
            comments: Default::default(),
            access: self.access.clone(),
            options: ViewOptions::default(),
            triggers: Vec::new(),
            uses: self.properties.uses.clone(),
        })
    }

    /// Checks that this collection is a table. Fails with 42809 if it is a materialized view or a topic.
    pub fn require_table(&self) -> Result<()> {
        if self.materialized.is_none() && !self.is_topic() {
            return Ok(());
        }
        let message = format!("\"{}\" is not a table", self.name);
        Err(Failure::new(SqlState::WrongObjectType, message))
    }
}
