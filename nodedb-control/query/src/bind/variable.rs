//! The variables of a routine, in the statements of its body.
//!
//! Each variable or field of a record that a statement names becomes one parameter. So `WHERE id = NEW.id` gets the plan
//! of `WHERE id = $1`. Stored definitions (views, policies, defaults, checks) never see variables.

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::Rel;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::datatype::{Declared, Field, RowType};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, budget};
use sqlparser::ast::{self, Ident};

use super::from::named;
use super::name::{NamedColumn, NamedRelation, fold_case};
use super::state::Statement;
use super::{Binder, collation, domain};

/// The variables of a routine that a statement in its body can refer to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Variables {
    /// The variables in scope. A later entry shadows an earlier one with the same name.
    pub list: Vec<Variable>,
    pub conflict: Conflict,
    /// Whether the statement's names were resolved when the routine was created, as in a `BEGIN ATOMIC` body. If so, an
    /// unqualified function name always means a built-in function.
    pub is_resolved: bool,
    /// The maximum number of result rows that the enclosing routine uses from the query being bound. For example, it is 1
    /// for the result of a scalar SQL function. The query must not lock any further rows, or call functions for them.
    pub rows_max: Option<u8>,
    /// Whether the statement is bound only to validate a new routine body, and will not run.
    pub is_only_checked: bool,
    /// A type with domains, whose constraints `$1` must satisfy. PL/pgSQL checks an assignment with `SELECT $1`.
    pub checked_as: Option<Declared>,
    /// For the action of a rule, the owner of its view.
    pub lender: Option<nodedb_types::RoleId>,
}

/// One name of a variable or argument in a function or procedure. An argument can have two names, such as `total` and
/// `$1`, and then has a `Variable` for each.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Variable {
    /// The block label or routine name with which the variable's name can be qualified.
    pub label: Option<Arc<str>>,
    pub name: Arc<str>,
    /// The number by which the routine's interpreter identifies the variable. Several names may share one slot.
    pub slot: usize,
    /// The type of a `record` variable that has not been assigned yet has no fields.
    pub data_type: DataType,
    /// The name of the variable's collation, unless that is the default. A type without collations ignores it.
    pub collation: Option<String>,
}

/// How to resolve a name that matches both a variable and a column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Conflict {
    #[default]
    Error,
    UseVariable,
    UseColumn,
}

/// Says which variable of a function or procedure, or which field of it, supplies one statement parameter. The binder
/// turns each variable that a statement uses into a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VariableUse {
    pub slot: usize,
    /// If the statement uses a field of a record variable, as in `NEW.price`, the position of that field in the record.
    /// `None` if it uses the whole variable.
    pub field: Option<usize>,
}

/// The binder's state for the variables of a routine.
#[derive(Default)]
pub(super) struct VariableState {
    /// The routine's variables in scope. `None` outside a routine, and while a stored definition is being bound.
    pub in_scope: Option<Arc<Variables>>,
    /// In a function or procedure, the binder turns each variable that a statement uses into a statement parameter. This
    /// lists the variable behind each parameter.
    pub uses: Vec<VariableUse>,
}

impl Variable {
    /// Creates the variable for a trigger's transition table. Its value is an array of rows, which a statement reads as a
    /// relation.
    pub fn transition_table(name: &str, slot: usize, rows: RowType) -> Variable {
        Variable {
            label: None,
            name: table_variable(name).into(),
            slot,
            data_type: DataType::Array(Element::Record(rows)),
            collation: None,
        }
    }

    /// The fields of a record. Fails with 55000 if it has none yet.
    fn fields(&self) -> Result<Arc<[Field]>> {
        let fields = match self.data_type {
            DataType::Record(of) => of.fields(),
            _ => None,
        };
        fields.ok_or_else(|| unassigned_record(&self.name))
    }
}

impl Variables {
    /// Creates the variables for the arguments of a SQL routine. Each argument can be written as `$n` and, unless its name
    /// is empty, as `name` or `routine.name`. Its slot is its position. A column of the same name takes precedence.
    pub fn of_arguments<'a>(
        routine: &str,
        arguments: impl IntoIterator<Item = (&'a str, DataType)>,
    ) -> Variables {
        let label: Arc<str> = routine.into();
        let mut list = Vec::new();
        for (slot, (name, data_type)) in arguments.into_iter().enumerate() {
            let number = format!("${}", slot + 1);
            let names = [&*number, name].into_iter().filter(|name| !name.is_empty());
            list.extend(names.map(|name| Variable {
                label: Some(label.clone()),
                name: name.into(),
                slot,
                data_type,
                collation: None,
            }));
        }
        Variables {
            list,
            conflict: Conflict::UseColumn,
            ..Variables::default()
        }
    }

    /// Gives all variables the collation `name`.
    #[must_use]
    pub fn with_collation(mut self, name: Option<&String>) -> Variables {
        for variable in &mut self.list {
            variable.collation = name.cloned();
        }
        self
    }

    /// The variable that a name of up to three parts begins with, and the name of a field behind it.
    fn find<'n>(&self, parts: &'n [String]) -> Option<(&Variable, Option<&'n str>)> {
        budget::spend(self.list.len());
        self.list.iter().rev().find_map(|variable| {
            let is_named = |name: &String| *variable.name == **name;
            let is_labeled = |label: &String| variable.label.as_deref() == Some(label);
            let is_record = matches!(variable.data_type, DataType::Record(_));
            match parts {
                [name] if is_named(name) => Some((variable, None)),
                [name, field] if is_record && is_named(name) => Some((variable, Some(&**field))),
                [label, name] if is_labeled(label) && is_named(name) => Some((variable, None)),
                [label, name, field] if is_record && is_labeled(label) && is_named(name) => {
                    Some((variable, Some(&**field)))
                }
                _ => None,
            }
        })
    }
}

/// The name of a transition table among the variables. No statement can write it.
fn table_variable(name: &str) -> String {
    format!("\0{name}")
}

/// Builds the 55000 error for accessing a field of a record that has not been assigned yet.
pub fn unassigned_record(name: &str) -> Failure {
    let message = format!("record \"{name}\" is not assigned yet");
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_detail("The tuple structure of a not-yet-assigned record is indeterminate.")
}

/// Builds the 42703 error for a field that a record does not have.
pub fn no_record_field(name: &str, field: &str) -> Failure {
    let message = format!("record \"{name}\" has no field \"{field}\"");
    Failure::new(SqlState::UndefinedColumn, message)
}

/// Runs `bind` with the routine's variables hidden. Stored definitions must not see them.
pub(super) fn without_variables<'a, T>(
    binder: &mut Binder<'a>,
    bind: impl FnOnce(&mut Binder<'a>) -> T,
) -> T {
    let variables = binder.statement.variables.in_scope.take();
    let was_stored = std::mem::replace(&mut binder.source.is_stored, true);
    let bound = bind(binder);
    binder.source.is_stored = was_stored;
    binder.statement.variables.in_scope = variables;
    bound
}

pub(super) fn is_variable(statement: &Statement, parts: &[String]) -> bool {
    let variables = statement.variables.in_scope.as_ref();
    variables.is_some_and(|all| all.find(parts).is_some())
}

/// Resolves a name as a routine variable. Returns `None` if the name should be resolved as a column instead.
pub(super) fn reference(binder: &mut Binder<'_>, written: &[Ident]) -> Result<Option<Expr>> {
    let Some(variables) = binder.statement.variables.in_scope.clone() else {
        return Ok(None);
    };
    let parts: Vec<String> = written.iter().map(fold_case).collect();
    let Some((variable, field)) = variables.find(&parts) else {
        return Ok(None);
    };
    // Any name can be a field of a document, so only declared columns compete with a variable.
    if !binder.has_column(&parts) {
        note_variable(binder, written, variable, field.is_some());
        return variable_value(binder, variable, field).map(Some);
    }
    let exists = match (variable.fields(), field) {
        (Ok(fields), Some(field)) => fields.iter().any(|known| known.name == field),
        _ => true,
    };
    match variables.conflict {
        _ if !exists => Ok(None),
        Conflict::UseColumn => Ok(None),
        Conflict::UseVariable => variable_value(binder, variable, field).map(Some),
        Conflict::Error => {
            let message = format!("column reference \"{}\" is ambiguous", parts.join("."));
            Err(Failure::new(SqlState::AmbiguousColumn, message)
                .with_detail("It could refer to either a PL/pgSQL variable or a table column."))
        }
    }
}

/// In a stored body, an argument gets its routine's name where a later column could hide it.
fn note_variable(binder: &mut Binder<'_>, written: &[Ident], variable: &Variable, has_field: bool) {
    let has_relations = binder
        .levels
        .scopes
        .iter()
        .any(|scope| !scope.relations.is_empty());
    let is_bare = written.len() == 1 + usize::from(has_field);
    if let (Some(resolver), Some(label)) = (binder.definition.resolver_mut(), &variable.label)
        && resolver.qualifies_public
        && has_relations
        && is_bare
    {
        let parts = vec![nodedb_sql::name::ident(label), written[0].clone()];
        resolver.edits.names.insert(written[0].span.start, parts);
    }
}

/// Resolves `$n` as a routine variable. Returns `None` outside a routine.
pub(super) fn numbered(binder: &mut Binder<'_>, name: &str) -> Result<Option<Expr>> {
    let Some(variables) = binder.statement.variables.in_scope.clone() else {
        return Ok(None);
    };
    let parts = [name.to_owned()];
    let Some((variable, _)) = variables.find(&parts) else {
        let message = format!("there is no parameter {name}");
        return Err(Failure::new(SqlState::UndefinedParameter, message));
    };
    let value = variable_value(binder, variable, None)?;
    match variables.checked_as {
        Some(declared) => domain::in_declared(binder, value, declared).map(Some),
        None => Ok(Some(value)),
    }
}

/// Expands `[label.]name.*` to the fields of a record variable. Returns `None` if the name is a relation or not a
/// record variable.
pub(super) fn fields_of(
    binder: &mut Binder<'_>,
    label: Option<&str>,
    name: &str,
) -> Result<Option<Vec<(String, Expr)>>> {
    let variables = binder.statement.variables.in_scope.clone();
    let Some(variables) = variables.filter(|_| binder.relation_in_scope(label, name).is_none())
    else {
        return Ok(None);
    };
    let parts: Vec<String> = label.into_iter().chain([name]).map(str::to_owned).collect();
    let Some((variable, None)) = variables.find(&parts) else {
        return Ok(None);
    };
    if !matches!(variable.data_type, DataType::Record(_)) {
        return Ok(None);
    }
    let field = |(at, field): (usize, &Field)| {
        let value = parameter_for(binder, variable, Some((at, field)));
        (field.name.clone(), value)
    };
    Ok(Some(
        variable.fields()?.iter().enumerate().map(field).collect(),
    ))
}

pub(super) fn is_transition_table(statement: &Statement, name: &str) -> bool {
    is_variable(statement, &[table_variable(name)])
}

/// Binds `name` as a trigger's transition table. Returns `None` if there is no transition table of that name.
pub(super) fn transition_table(
    binder: &mut Binder<'_>,
    name: &str,
    alias: Option<&ast::TableAlias>,
) -> Result<Option<(Rel, NamedRelation)>> {
    if !is_transition_table(&binder.statement, name) {
        return Ok(None);
    }
    let ast::Statement::Query(query) =
        sql!("SELECT * FROM unnest({})", Sql::name(&table_variable(name))).tree()?
    else {
        return Err(Failure::internal("a template is no query"));
    };
    let query = binder.seeing(0, |binder| binder.query(&query))?;
    let columns = query.columns.iter().map(|(id, column)| NamedColumn {
        name: column.name.clone(),
        id: *id,
        data_type: column.data_type,
    });
    let relation = named(name.to_owned(), columns.collect(), alias)?;
    Ok(Some((query.rel, relation)))
}

fn variable_value(
    binder: &mut Binder<'_>,
    variable: &Variable,
    field: Option<&str>,
) -> Result<Expr> {
    let Some(field) = field else {
        return Ok(parameter_for(binder, variable, None));
    };
    let fields = variable.fields()?;
    let at = fields.iter().position(|known| known.name == field);
    let at = at.ok_or_else(|| no_record_field(&variable.name, field))?;
    Ok(parameter_for(binder, variable, Some((at, &fields[at]))))
}

fn parameter_for(
    binder: &mut Binder<'_>,
    variable: &Variable,
    field: Option<(usize, &Field)>,
) -> Expr {
    let (data_type, collation) = match field {
        Some((_, field)) => (field.data_type, &field.collation),
        None => (variable.data_type, &variable.collation),
    };
    let (slot, field) = (variable.slot, field.map(|(at, _)| at));
    let data_type = data_type.unrounded();
    binder.pin_type(data_type);
    let (uses, wanted) = (
        &mut binder.statement.variables.uses,
        VariableUse { slot, field },
    );
    budget::spend(uses.len());
    let known = uses.iter().position(|used| *used == wanted);
    let index = known.unwrap_or(uses.len());
    if known.is_none() {
        uses.push(wanted);
        binder.statement.parameters.types.push(Some(data_type));
        collation::declare_parameter(binder, index, collation.as_ref());
    }
    Expr::Parameter(index, data_type)
}
