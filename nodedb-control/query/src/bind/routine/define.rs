//! `CREATE FUNCTION` and `CREATE PROCEDURE`: from the statement to a definition, with PostgreSQL's rules and messages.

use nodedb_expr::coercion::casts_on_assignment;
use nodedb_expr::expr::Expr;
use nodedb_expr::name::{name_parts, schema_and_name};
use nodedb_expr::routine::{
    Attributes, Declared, Form, Language, Mode, Parameter, Polymorphic, Routine, RoutineKind, Shape,
};
use nodedb_sql::name::fold;
use nodedb_sql::statement::routine::{
    Body, CreateRoutine, ParameterDefinition, Returns, RoutineOption, TypeName, select,
};
use nodedb_sql::stored::stored_expression;
use nodedb_types::datatype::table::pseudo::{RECORD, TRIGGER, VOID};
use nodedb_types::limits::ROUTINE_PARAMETERS_MAX;
use nodedb_types::{CollectionId, DataType, Failure, RelationName, Result, SqlState};
use sqlparser::ast;

use super::body;
use super::overload::{Actual, Wanted};
use crate::bind::name::fold_case;
use crate::bind::resolve::Resolver;
use crate::bind::{Binder, type_of};
use crate::context::BindContext;

pub(super) fn invalid<T>(message: impl Into<String>) -> Result<T> {
    Err(Failure::new(
        SqlState::InvalidFunctionDefinition,
        message.into(),
    ))
}

/// Builds the catalog entry for `CREATE FUNCTION` or `CREATE PROCEDURE`. Its id and owner are not set yet. A body that
/// is given as a string (`AS $$ … $$`) is not validated here.
pub fn routine_of(
    name: RelationName,
    new: &CreateRoutine,
    context: &BindContext<'_>,
) -> Result<Routine> {
    let mut routine = Routine {
        id: CollectionId(0),
        name,
        kind: new.kind,
        language: language_of(new)?,
        source: String::new(),
        form: Form::Quoted,
        parameters: Vec::new(),
        returns: Declared::Is(VOID),
        returns_set: matches!(new.returns, Some(Returns::Set(_) | Returns::Table(_))),
        attributes: Attributes::default(),
        requires: Default::default(),
        access: Default::default(),
        comments: Default::default(),
        compiled: Default::default(),
    };
    routine.set_options(&new.options)?;
    let columns = match &new.returns {
        Some(Returns::Table(columns)) => &columns[..],
        _ => &[],
    };
    if !columns.is_empty()
        && new
            .parameters
            .iter()
            .any(|p| p.mode.is_some_and(Mode::is_output))
    {
        let message = "OUT and INOUT arguments aren't allowed in TABLE functions";
        return Err(Failure::new(SqlState::SyntaxError, message));
    }
    for written in new.parameters.iter().chain(columns) {
        add_parameter(&mut routine, written, context)?;
    }
    if let Some(Body::Aggregate(clauses)) = &new.body {
        return super::aggregate::define(routine, clauses, context);
    }
    if let Some(Body::Indirect(definition)) = &new.body {
        return super::indirect::define(routine, definition, context);
    }
    routine.returns = result_type(&routine, new.returns.as_ref(), context)?;
    check_types(&routine)?;
    check_domains(&routine, context)?;
    set_body(&mut routine, new, context)?;
    Ok(routine)
}

fn language_of(new: &CreateRoutine) -> Result<Language> {
    let named = new.options.iter().find_map(|option| match option {
        RoutineOption::Language(name) => Some(&**name),
        _ => None,
    });
    match named {
        None if new.body.is_some() => Ok(Language::Sql),
        None => invalid("no language specified"),
        Some(name @ ("c" | "internal")) => {
            Err(Failure::unsupported(format!("the language {name}")))
        }
        Some(name) => Language::named(name).ok_or_else(|| {
            let message = format!("language \"{name}\" does not exist");
            Failure::new(SqlState::UndefinedObject, message)
        }),
    }
}

/// Resolves the type name of a parameter or result in `CREATE FUNCTION` or `CREATE PROCEDURE`.
pub fn declared_type(written: &TypeName, context: &BindContext<'_>) -> Result<Declared> {
    let mut binder = Binder::new(context, &[]);
    let found = match written {
        TypeName::Plain(ast::DataType::Custom(name, _))
            if let Some(polymorphic) = Polymorphic::named(&schema_and_name(name)?.1) =>
        {
            return Ok(Declared::Polymorphic(polymorphic));
        }
        TypeName::Plain(ast::DataType::Custom(name, _))
            if schema_and_name(name)?.1 == "event_trigger" =>
        {
            return Err(Failure::unsupported("an event trigger function"));
        }
        TypeName::Plain(written) => binder.declared_type(written)?,
        TypeName::OfColumn(name) => column_type(&mut binder, name)?,
    };
    if let Some(domain) = found.domain.and_then(|id| context.catalog.type_by_id(id)) {
        return Ok(Declared::Named {
            name: domain.name.clone(),
            is_array: found.is_domain_array,
        });
    }
    let data_type = found.data_type;
    Ok(match data_type.user_name() {
        Some(name) => Declared::Named {
            name,
            is_array: matches!(data_type, DataType::Array(_)),
        },
        None => Declared::Is(data_type.without_modifier()),
    })
}

/// `table.column%TYPE`.
fn column_type(
    binder: &mut Binder<'_>,
    name: &ast::ObjectName,
) -> Result<nodedb_expr::user_type::Declared> {
    let parts = name_parts(name)?;
    let Some((column, table @ [_, ..])) = parts.split_last() else {
        let message = format!("improper %TYPE reference (too few dotted names): {name}");
        return Err(Failure::new(SqlState::SyntaxError, message));
    };
    let table: Vec<ast::Ident> = table.iter().map(|part| (*part).clone()).collect();
    binder.definition.begin().is_view = true;
    let (_, relation) = binder.table(&table.into(), None)?;
    let column = fold_case(column);
    let found = relation.columns.iter().find(|known| known.name == column);
    let value = found.map(|found| Expr::column(found.id, found.data_type));
    value
        .map(|own| crate::bind::declared::declared_value(binder, &own))
        .ok_or_else(|| {
            let message = format!(
                "column \"{column}\" of relation \"{}\" does not exist",
                relation.name
            );
            Failure::new(SqlState::UndefinedColumn, message)
        })
}

fn add_parameter(
    routine: &mut Routine,
    written: &ParameterDefinition,
    context: &BindContext<'_>,
) -> Result<()> {
    let (mode, before) = (written.mode.unwrap_or(Mode::In), &routine.parameters);
    let name = written.name.as_ref().map(fold).transpose()?;
    let declared = declared_type(&written.type_name, context)?;
    let is_passed = mode.is_input() || routine.kind == RoutineKind::Procedure;
    if before.len() >= ROUTINE_PARAMETERS_MAX {
        let message = format!("functions cannot have more than {ROUTINE_PARAMETERS_MAX} arguments");
        return Err(Failure::new(SqlState::TooManyArguments, message));
    }
    if is_passed && before.iter().any(|p| p.mode == Mode::Variadic) {
        let of = if mode.is_input() { "input " } else { "" };
        return invalid(format!("VARIADIC parameter must be the last {of}parameter"));
    }
    let is_array = match &declared {
        Declared::Is(data_type) => matches!(data_type, DataType::Array(_)),
        Declared::Named { is_array, .. } => *is_array,
        Declared::Polymorphic(polymorphic) => polymorphic.shape == Shape::Array,
    };
    if mode == Mode::Variadic && !is_array {
        return invalid("VARIADIC parameter must be an array");
    }
    // A pure input and a pure output may share a name.
    let clashes = |p: &Parameter| {
        p.name == name
            && (p.mode.is_input() && mode.is_input() || p.mode.is_output() && mode.is_output())
    };
    if let Some(name) = name.as_ref().filter(|_| before.iter().any(clashes)) {
        return invalid(format!("parameter name \"{name}\" used more than once"));
    }
    let follows_default = is_passed && before.iter().any(|p| p.default.is_some());
    let default = match &written.default {
        Some(_) if !mode.is_input() => {
            return invalid("only input parameters can have default values");
        }
        Some(value) => Some(default_text(routine, value, &declared, context)?),
        None if follows_default && mode.is_input() => {
            return invalid(
                "input parameters after one with a default value must also have defaults",
            );
        }
        None if follows_default => {
            return invalid(
                "procedure OUT parameters cannot appear after one with a default value",
            );
        }
        None => None,
    };
    routine.parameters.push(Parameter {
        name,
        mode,
        declared,
        default,
    });
    Ok(())
}

/// A default with resolved names.
fn default_text(
    routine: &mut Routine,
    written: &ast::Expr,
    declared: &Declared,
    context: &BindContext<'_>,
) -> Result<String> {
    stored_expression(written)?;
    let mut binder = Binder::new(context, &[]);
    binder.definition.begin().resolver = Some(Resolver::with_every_schema());
    let value = binder.beside(written)?;
    if value.has_subquery() {
        let message = "cannot use subquery in DEFAULT expression";
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    }
    if !binder.statement.parameters.types.is_empty() {
        return Err(Failure::new(
            SqlState::UndefinedParameter,
            "there is no parameter $1",
        ));
    }
    let (wanted, given) = (binder.wanted(declared)?, type_of(&value));
    let fits = match (wanted, given) {
        (Wanted::Is(to), Some(from)) => casts_on_assignment(from, to),
        (Wanted::Is(to), None) => binder.coerce(value, to).map(|_| true)?,
        _ => Actual::of([(wanted, given)].into_iter()).is_some(),
    };
    if let Some(from) = given.filter(|_| !fits) {
        let from = from.plain_name();
        let message = format!("argument of DEFAULT must be type {declared}, not type {from}");
        return Err(Failure::new(SqlState::DatatypeMismatch, message));
    }
    routine
        .requires
        .routines
        .extend(binder.statement.routines.named());
    let reads = binder.source.reads.into_iter();
    routine
        .requires
        .relations
        .extend(reads.map(|(name, _)| name));
    Ok(binder.definition.take_edits().text(written))
}

fn result_type(
    routine: &Routine,
    written: Option<&Returns>,
    context: &BindContext<'_>,
) -> Result<Declared> {
    let outputs: Vec<&Parameter> = routine.outputs().collect();
    let implied = match (routine.kind, &outputs[..]) {
        (RoutineKind::Procedure, []) => Some(Declared::Is(VOID)),
        (RoutineKind::Function, []) => None,
        (RoutineKind::Function, [only]) => Some(only.declared.clone()),
        _ => Some(Declared::Is(RECORD)),
    };
    let declared = match written {
        Some(Returns::One(name) | Returns::Set(name)) => Some(declared_type(name, context)?),
        _ => None,
    };
    match (implied, declared) {
        (Some(implied), Some(declared)) if implied != declared => invalid(format!(
            "function result type must be {implied} because of OUT parameters"
        )),
        (Some(result), _) | (None, Some(result)) => Ok(result),
        (None, None) => invalid("function result type must be specified"),
    }
}

/// Nothing would check the results of a procedure against a domain.
fn check_domains(routine: &Routine, context: &BindContext<'_>) -> Result<()> {
    let binder = Binder::new(context, &[]);
    let outputs = routine
        .outputs()
        .filter(|_| routine.kind == RoutineKind::Procedure);
    let mut unchecked = outputs.map(|p| &p.declared);
    if unchecked.any(|declared| binder.domain_of(declared).is_some()) {
        Err(Failure::unsupported(
            "a domain as the type of an output parameter of a procedure",
        ))
    } else {
        Ok(())
    }
}

/// The rules for polymorphic types and pseudo-types.
pub(super) fn check_types(routine: &Routine) -> Result<()> {
    for result in routine
        .outputs()
        .map(|p| &p.declared)
        .chain([&routine.returns])
    {
        let Declared::Polymorphic(wanted) = result else {
            continue;
        };
        // Several range types can have one subtype.
        let tells = |given: Polymorphic| {
            given.is_compatible == wanted.is_compatible
                && (given.shape.is_of_ranges() || !wanted.shape.is_of_ranges())
        };
        let decides =
            |p: &Parameter| matches!(p.declared, Declared::Polymorphic(given) if tells(given));
        if !routine.inputs().any(decides) {
            let inputs = match (wanted.is_compatible, wanted.shape.is_of_ranges()) {
                (true, true) => "anycompatiblerange or anycompatiblemultirange",
                (false, true) => "anyrange or anymultirange",
                (true, false) => {
                    "anycompatible, anycompatiblearray, anycompatiblenonarray, anycompatiblerange, or anycompatiblemultirange"
                }
                (false, false) => {
                    "anyelement, anyarray, anynonarray, anyenum, anyrange, or anymultirange"
                }
            };
            let detail =
                format!("A result of type {result} requires at least one input of type {inputs}.");
            return invalid("cannot determine result data type").map_err(|f| f.with_detail(detail));
        }
    }
    let is_sql = routine.language == Language::Sql;
    let is_refused = |t: &&Declared| t.is(TRIGGER) || t.is(VOID) || is_sql && t.is(RECORD);
    match routine.inputs().map(|p| &p.declared).find(is_refused) {
        Some(of) if is_sql => invalid(format!("SQL functions cannot have arguments of type {of}")),
        Some(of) => {
            let message = format!("PL/pgSQL functions cannot accept type {of}");
            Err(Failure::new(SqlState::FeatureNotSupported, message))
        }
        None if routine.is_trigger() && is_sql => {
            invalid("SQL functions cannot return type trigger")
        }
        None if routine.is_trigger() && !routine.parameters.is_empty() => {
            let hint = "The arguments of the trigger can be accessed through TG_NARGS and TG_ARGV instead.";
            invalid("trigger functions cannot have declared arguments")
                .map_err(|f| f.with_hint(hint))
        }
        None => Ok(()),
    }
}

fn set_body(routine: &mut Routine, new: &CreateRoutine, context: &BindContext<'_>) -> Result<()> {
    let quoted = new.options.iter().find_map(|option| match option {
        RoutineOption::As(parts) => Some(&parts[..]),
        _ => None,
    });
    match (quoted, &new.body) {
        (None, None | Some(Body::Aggregate(_) | Body::Indirect(_))) => {
            return invalid("no function body specified");
        }
        (Some(_), Some(_)) => return invalid("duplicate function body specified"),
        (Some([source]), None) => routine.source.clone_from(source),
        (Some(_), None) => {
            let language = routine.language.name();
            return invalid(format!(
                "only one AS item needed for language \"{language}\""
            ));
        }
        _ if routine.language != Language::Sql => {
            return invalid("inline SQL function body only valid for language SQL");
        }
        _ if routine.is_polymorphic() => {
            return invalid(
                "SQL function with unquoted function body cannot have polymorphic arguments",
            );
        }
        (None, Some(Body::Return(value))) => {
            routine.form = Form::Return;
            routine.source = body::resolved(routine, &select(value)?, context)?;
        }
        (None, Some(Body::Atomic(statements))) => {
            routine.form = Form::Atomic;
            for statement in statements {
                let text = body::resolved(routine, statement, context)?;
                routine.source.extend([" ", &text, ";\n"]);
            }
        }
    }
    Ok(())
}
