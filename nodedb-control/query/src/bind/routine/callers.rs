//! Which routines the stored definitions call. They are found by binding, since only that chooses among overloads.
//!
//! A definition that does not bind calls nothing.

use std::sync::Arc;

use nodedb_expr::routine::Routine;
use nodedb_sql::parse;
use nodedb_sql::print::Edits;
use nodedb_types::access::Condition;
use nodedb_types::schema::View;
use nodedb_types::{
    Collection, CollectionId, DataType, IndexId, RelationName, Result, SqlState, budget,
};
use sqlparser::ast;

use super::RoutineState;
use crate::bind::name::{NamedColumn, Scope, fold_case};
use crate::bind::resolve::Resolver;
use crate::bind::write::trigger;
use crate::bind::{Binder, define, domain, from, policy};
use crate::context::BindContext;

/// A stored definition that can call routines, such as a view, a row policy or a default.
#[derive(Clone, Copy)]
pub enum CallSite<'a> {
    View(&'a View),
    Policy(&'a Arc<Collection>, &'a Condition),
    Default(&'a str),
    /// The `WHEN` condition of a trigger. Holds the trigger's table and the condition's SQL text.
    When(&'a Collection, &'a str),
    /// An expression over a table's row: a check constraint, a generated column or a part of an index definition.
    OfRow(&'a Arc<Collection>, &'a str),
    /// A CHECK constraint of a domain. Holds the domain's base type and the constraint's SQL text.
    OfValue(DataType, &'a str),
    /// The body of a SQL function or procedure that is written as SQL (`BEGIN ATOMIC` or `RETURN`), not as a string.
    Body(&'a Arc<Routine>),
}

impl RoutineState {
    /// Whether the binder is directly in a table's per-row expression, such as a check constraint. Returns false inside an
    /// inlined function body.
    pub(in crate::bind) fn is_in_row_expression(&self) -> bool {
        self.is_of_row && self.inlining.is_empty()
    }

    /// Whether the binder is directly in a per-row expression whose value is stored, or which is not evaluated.
    pub(in crate::bind) fn is_in_derived_value(&self) -> bool {
        self.is_in_row_expression() && (!self.is_of_check || self.is_unchecked)
    }

    /// Whether the binder is in a function that it inlines into a rule of a table which will not be evaluated.
    pub(in crate::bind) fn is_unchecked_body(&self) -> bool {
        self.is_unchecked && self.is_of_row && self.is_inlining()
    }

    /// Returns the routines that the definition being resolved calls directly.
    pub(super) fn named(&self) -> impl Iterator<Item = CollectionId> {
        let named = self.called.iter().filter(|(_, is_named)| *is_named);
        named.map(|(id, _)| *id)
    }
}

/// Records that the definition being resolved depends on an index, or on the primary key if `index` is `None`. See
/// [`CallSite::needed_indexes`].
pub(in crate::bind) fn need_index(binder: &Binder<'_>, table: &Collection, index: Option<IndexId>) {
    if binder.definition.is_resolving() {
        binder
            .statement
            .effects
            .needed_indexes
            .borrow_mut()
            .push((table.id, index));
    }
}

/// The values that an expression of a table or a domain can name.
#[derive(Clone, Copy)]
pub enum Operands<'a> {
    /// A default names none.
    None,
    /// The columns of a table.
    Row(&'a Collection),
    /// `OLD` and `NEW` in the condition of a trigger.
    Versions(&'a Collection),
    /// `VALUE` in the check of a domain with this base type.
    Value(DataType),
}

impl Operands<'_> {
    fn scope(self, binder: &mut Binder<'_>) -> Result<Scope> {
        let relation = match self {
            Operands::None => return Ok(Scope::default()),
            Operands::Versions(table) => return Ok(trigger::versions(binder, table)?.1),
            Operands::Row(table) => {
                let all = binder.columns_of(table);
                let shown = table.shown().map(|(at, _)| all[at].clone());
                let mut row = from::named(table.name.to_string(), shown.collect(), None)?;
                row.document = table.document().map(|at| all[at].id);
                row
            }
            Operands::Value(data_type) => {
                let value = NamedColumn {
                    name: "value".to_owned(),
                    id: binder.column_id(),
                    data_type,
                };
                from::named(String::new(), vec![value], None)?
            }
        };
        Ok(Scope {
            relations: vec![relation],
            merged: Vec::new(),
        })
    }
}

/// Binds a call whose `name` has no schema, along the search path of `context`. Returns the schema of the function that it
/// means. `None` stands for a built-in function without a namesake in `public`, or for syntax such as `coalesce`.
pub fn schema_of_call(
    (call, name): (&ast::Expr, &ast::Ident),
    operands: Operands<'_>,
    context: &BindContext<'_>,
) -> Result<Option<String>> {
    let mut binder = Binder::new(context, &[]);
    binder.definition.begin().is_view = true;
    binder.definition.begin().resolver = Some(Resolver::with_every_schema());
    let scope = operands.scope(&mut binder)?;
    binder.levels.scopes.push(scope);
    budget::scope(|| binder.expr(call))?;
    let mut edits = binder.definition.take_edits();
    let parts = edits.names.remove(&name.span.start).unwrap_or_default();
    Ok(match &parts[..] {
        [schema, _] => Some(fold_case(schema)),
        _ => None,
    })
}

/// Binds an expression along the search path of `context`, and returns the edits that give its user-defined operators their
/// schemas. The caller reports other errors than those about operators when it binds the result.
pub fn operator_schemas(
    expression: &ast::Expr,
    operands: Operands<'_>,
    context: &BindContext<'_>,
) -> Result<Edits> {
    let mut binder = Binder::new(context, &[]);
    binder.definition.begin().is_view = true;
    binder.definition.begin().resolver = Some(Resolver::with_every_schema());
    let scope = operands.scope(&mut binder)?;
    binder.levels.scopes.push(scope);
    if let Err(failure) = budget::scope(|| binder.expr(expression))
        && (binder.statement.routines.has_called() || failure.code() == SqlState::AmbiguousFunction)
    {
        return Err(failure.without_position());
    }
    Ok(Edits {
        operators: binder.definition.take_edits().operators,
        ..Edits::default()
    })
}

impl CallSite<'_> {
    pub fn text(&self) -> &str {
        match self {
            CallSite::View(view) => &view.query,
            CallSite::Policy(_, condition) => &condition.text,
            CallSite::Body(routine) => &routine.source,
            CallSite::Default(text)
            | CallSite::OfRow(_, text)
            | CallSite::OfValue(_, text)
            | CallSite::When(_, text) => text,
        }
    }

    /// Returns the ids of the user-defined routines that this stored definition calls, or none if it does not bind.
    /// Indirect calls are included only for `OfRow`, `OfValue` and `When`, the expressions that are evaluated for each row.
    pub fn routines(self, context: &BindContext<'_>) -> Vec<CollectionId> {
        self.bound_routines(context).unwrap_or_default()
    }

    /// Works like [`CallSite::routines`], but returns `None` if the definition does not bind.
    pub fn bound_routines(self, context: &BindContext<'_>) -> Option<Vec<CollectionId>> {
        let mut binder = self.binder(context);
        budget::scope(|| self.bind(&mut binder)).ok()?;
        let state = &binder.statement.routines;
        Some(match self {
            CallSite::OfRow(..) | CallSite::OfValue(..) | CallSite::When(..) => {
                state.called_ids().collect()
            }
            _ => state.named().collect(),
        })
    }

    /// Whether this stored definition, such as a view or a default, still binds against the catalog in `context`.
    pub fn is_valid(self, context: &BindContext<'_>) -> bool {
        budget::scope(|| self.bind(&mut self.binder(context))).is_ok()
    }

    /// Returns the indexes that this definition depends on: the full-text indexes that it searches, and the primary keys
    /// that let it select ungrouped columns. A primary key has the index id `None`.
    pub(crate) fn needed_indexes(
        self,
        context: &BindContext<'_>,
    ) -> Vec<(CollectionId, Option<IndexId>)> {
        let mut binder = self.binder(context);
        let bound = budget::scope(|| self.bind(&mut binder));
        bound.map_or(Vec::new(), |()| {
            binder.statement.effects.needed_indexes.take()
        })
    }

    /// Returns the relation and the name of each column that this definition refers to.
    pub(crate) fn used_columns(self, context: &BindContext<'_>) -> Vec<(RelationName, String)> {
        let mut binder = self.binder(context);
        binder.statement.permissions.notes_names = true;
        binder.statement.permissions.read = Some(Vec::new());
        let bound = budget::scope(|| self.bind(&mut binder));
        bound.map_or(Vec::new(), |()| binder.statement.permissions.used_columns())
    }

    fn binder<'c>(self, context: &'c BindContext<'c>) -> Binder<'c> {
        let mut binder = Binder::new(context, &[]);
        binder.definition.begin().is_view = !matches!(
            self,
            CallSite::OfRow(..) | CallSite::OfValue(..) | CallSite::When(..)
        );
        binder.source.path = Arc::default();
        binder.definition.begin().resolver = Some(Resolver::qualifying(None));
        binder
    }

    /// Returns the SQL text of a view or policy condition with all object names schema-qualified.
    pub(crate) fn with_every_schema(self, context: &BindContext<'_>) -> Result<String> {
        let mut binder = Binder::new(context, &[]);
        binder.definition.begin().is_view = true;
        binder.source.path = Arc::default();
        binder.definition.begin().resolver = Some(Resolver::with_every_schema());
        budget::scope(|| self.bind(&mut binder))?;
        let edits = binder.definition.take_edits();
        Ok(match self {
            CallSite::View(view) => edits.text(&parse::query(&view.query)?),
            other => edits.text(&parse::expression(other.text())?),
        })
    }

    fn bind(self, binder: &mut Binder<'_>) -> Result<()> {
        match self {
            CallSite::View(view) => {
                binder.source.policy_reads = Some(view.reads.clone());
                binder.query(&parse::query(&view.query)?).map(drop)
            }
            CallSite::Policy(table, condition) => {
                let (scan, _) = define::scan_of(binder, table)?;
                binder.source.policy_reads = Some(condition.reads.clone());
                let written = parse::expression(&condition.text)?;
                policy::new_policy(binder, table, &scan.columns, &written).map(drop)
            }
            CallSite::Body(routine) => super::body::bind_stored(binder, routine),
            CallSite::When(table, text) => {
                trigger::when(binder, table, &parse::expression(text)?).map(drop)
            }
            CallSite::Default(text) => binder.beside(&parse::expression(text)?).map(drop),
            CallSite::OfValue(of, text) => {
                let id = binder.column_id();
                domain::condition(binder, text, id, of).map(drop)
            }
            CallSite::OfRow(table, text) => {
                let (_, relation) = define::scan_of(binder, table)?;
                define::over(binder, table, &relation, text).map(drop)
            }
        }
    }
}
