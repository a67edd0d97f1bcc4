//! Calls of routines: in expressions, in `FROM`, and by `CALL`.
//!
//! | file | holds |
//! |---|---|
//! | this | finds the routines of a name, and binds a call of the one that is chosen |
//! | [`statement`] | calls in `FROM`, and `CALL` |
//! | [`names`] | the names that built-in functions have |
//! | [`overload`] | the choice among them, and polymorphic types |
//! | [`inline`] | simple functions in SQL as expressions and subqueries |
//! | [`define`] | `CREATE FUNCTION` and `CREATE PROCEDURE` |
//! | [`aggregate`] | `CREATE AGGREGATE`, and calls of such aggregates |
//! | [`indirect`] | `CREATE OPERATOR`, `CREATE CAST` and `CREATE RULE`, and writes that a rule replaces |
//! | [`operator`], [`cast`] | user-defined operators and casts in expressions |
//! | [`body`] | bodies in SQL and their results |
//! | [`callers`] | the definitions that call a routine |
//! | [`reach`] | the tables that a routine can use |

mod aggregate;
pub(super) mod body;
pub(super) mod callers;
pub(super) mod cast;
pub(super) mod define;
pub(super) mod indirect;
mod inline;
mod names;
pub(super) mod operator;
mod overload;
pub mod plpgsql;
pub(super) mod reach;
pub(super) mod running;
pub(super) mod statement;

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::extension::Package;
use nodedb_expr::function::resolve::resolve;
use nodedb_expr::function::{Argument, is_only_in_catalog};
use nodedb_expr::name::{PG_CATALOG, denied, name_parts, schema_and_name};
use nodedb_expr::rel::{SetCall, SetCallKind};
use nodedb_expr::routine::{Callee, Compiled, Declared, Routine, RoutineKind, internal_routines};
use nodedb_expr::type_name::array_type;
use nodedb_expr::user_type;
use nodedb_sql::print::Edits;
use nodedb_sql::{extension, name, parse};
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::datatype::RowType;
use nodedb_types::name::{PUBLIC, SearchPath, Sought};
use nodedb_types::{CollectionId, DataType, Failure, RelationName, Result, RoleId, SqlState};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArgOperator};
use sqlparser::tokenizer::{Location, Span};

use super::name::{Scope, fold_case};
use super::{Binder, catalog, collation, document, domain, type_of, variable, view};
pub use names::{has_built_in_meaning, is_built_in, is_fallback};
use overload::{Actual, Candidate, Given, Wanted};

/// Words of the grammar that look like calls.
const KEYWORDS: [&str; 7] = [
    "array", "coalesce", "greatest", "grouping", "least", "nullif", "row",
];

/// The binder's state for calls of functions and procedures.
#[derive(Default)]
pub(super) struct RoutineState {
    /// See [`super::Bound::indirect_calls`].
    pub indirect: Vec<Arc<Routine>>,
    /// The functions whose bodies are being inlined.
    inlining: Vec<CollectionId>,
    /// The owners of those functions, and of the tables and domains whose rules are being bound.
    pub authors: Vec<RoleId>,
    /// An expression over one row is bound: a check, a generated column or a part of an index.
    is_of_row: bool,
    /// That expression is only compared with others, so it needs no privileges.
    is_unchecked: bool,
    /// That expression is a check, so its value is not stored.
    is_of_check: bool,
    /// A body is bound only to find out whether it is as immutable as its function claims.
    is_probing: bool,
    /// An unquoted body is inlined, see [`super::Variables::is_resolved`].
    is_resolved: bool,
    /// If true, inlined function bodies look up names in the function's own schema and in `public`, not in the session's
    /// search path.
    pub ignores_session_path: bool,
    /// The expression over a row is part of a client's statement, so its calls are looked up in the search path.
    pub is_of_statement: bool,
    /// Each routine that was called, and whether the text that is being resolved names it.
    called: Vec<(CollectionId, bool)>,
}

impl RoutineState {
    /// Whether the binder is in the body of a function that it tries to inline.
    pub fn is_inlining(&self) -> bool {
        !self.inlining.is_empty()
    }

    /// The ids of the routines and the extensions that the statement calls.
    pub fn called_ids(&self) -> impl Iterator<Item = CollectionId> {
        self.called.iter().map(|(id, _)| *id)
    }

    pub fn has_called(&self) -> bool {
        !self.called.is_empty()
    }
}

/// The arguments of a call.
struct Written {
    values: Vec<Expr>,
    given: Given,
}

/// The routine of a call with one argument for each input parameter.
struct Chosen {
    callee: Callee,
    arguments: Vec<Expr>,
    /// For each written argument, the position of its parameter.
    positions: Vec<usize>,
}

enum Choice {
    Routine(Chosen),
    /// The built-in function is the best one.
    BuiltIn(Vec<Expr>),
    /// No routine fits, and the name means something else too.
    Other,
}

impl Binder<'_> {
    /// Runs `bind` for a table's per-row expression, such as a check constraint. Set
    /// `is_unchecked` if the expression will only be compared with another one and never evaluated.
    pub(super) fn of_row<T>(&mut self, is_unchecked: bool, bind: impl FnOnce(&mut Self) -> T) -> T {
        let state = &mut self.statement.routines;
        let around = (state.is_of_row, state.is_unchecked);
        (state.is_of_row, state.is_unchecked) = (true, is_unchecked || around.1);
        let had_calls = self.statement.calls.routines;
        let bound = bind(self);
        if is_unchecked {
            self.statement.calls.routines = had_calls;
        }
        (
            self.statement.routines.is_of_row,
            self.statement.routines.is_unchecked,
        ) = around;
        bound
    }

    /// Binds the condition of a check constraint.
    pub(super) fn check_condition(&mut self, written: &ast::Expr) -> Result<Expr> {
        let around = std::mem::replace(&mut self.statement.routines.is_of_check, true);
        let bound = self.clause_condition(written, "CHECK", "check constraints");
        self.statement.routines.is_of_check = around;
        bound
    }

    /// Whether the binder is inside an unquoted routine body, whose names were resolved when the routine was created.
    pub(super) fn is_in_resolved_body(&self) -> bool {
        let variables = self.statement.variables.in_scope.as_ref();
        self.statement.routines.is_resolved || variables.is_some_and(|all| all.is_resolved)
    }

    /// Binds a call of a routine in an expression. Returns `None` if the call does not resolve to a routine.
    pub(super) fn routine_call(&mut self, call: &ast::Function) -> Result<Option<Expr>> {
        let ast::FunctionArguments::List(list) = &call.args else {
            return Ok(None);
        };
        self.note_built_in(&call.name);
        let mut routines = self.routines_called(&call.name)?;
        if routines
            .iter()
            .any(|(_, own)| own.kind == RoutineKind::Aggregate)
        {
            if let Some(value) = aggregate::call(self, call, list, &routines)? {
                return Ok(Some(value));
            }
            routines.retain(|(_, own)| own.kind != RoutineKind::Aggregate);
        }
        if routines.is_empty() {
            return Ok(None);
        }
        let (schema, name, span) = schema_and_name(&call.name)?;
        let is_plain = call.over.is_none() && call.filter.is_none() && call.within_group.is_empty();
        let is_plain = is_plain
            && !matches!(
                list.args[..],
                [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)]
            );
        if !is_plain || list.duplicate_treatment.is_some() || !list.clauses.is_empty() {
            if has_built_in_meaning(&name) {
                return Ok(None);
            }
            let message = format!("{name} is not an aggregate function");
            return Err(self.at(Failure::new(SqlState::WrongObjectType, message), span));
        }
        if schema.is_none()
            && let Ok(arguments) = self.plain_arguments(call)
            && let Some(call) = catalog::bind_call(self, &name, &arguments)?
        {
            return Ok(Some(call));
        }
        let written = self.written_arguments(&list.args, Self::expr)?;
        let domains = written.given.domains.clone();
        let chosen = match self.choose(&call.name, &routines, written, RoutineKind::Function)? {
            Choice::Routine(chosen) => chosen,
            Choice::BuiltIn(arguments) => return self.call(&name, arguments, span).map(Some),
            Choice::Other => return Ok(None),
        };
        if !chosen.callee.routine.returns_set {
            let returned = overload::domain_of_result(&chosen.callee, &chosen.positions, &domains);
            let call = self.scalar_call(chosen)?;
            return match returned {
                // An outer join gives NULL in any domain, and the routine may pass it on.
                Some(id) => domain::in_constraints(self, call, id, false).map(Some),
                None => Ok(Some(call)),
            };
        }
        let routine = chosen.callee.routine.clone();
        let (id, call) = (self.column_id(), self.routine_rows(chosen));
        collation::inherit(&mut self.statement, id, &call.arguments);
        let value = Expr::column(id, call.returns);
        match &mut self.levels.current.sets {
            Some(calls) => calls.push((id, call)),
            _ => {
                let failure = Failure::unsupported("a set-returning function here")
                    .with_hint("Call it in FROM or in the select list.");
                return Err(self.at(failure, span));
            }
        }
        self.as_result(value, &routine).map(Some)
    }

    fn scalar_call(&mut self, chosen: Chosen) -> Result<Expr> {
        let (callee, arguments) = (chosen.callee, chosen.arguments);
        let routine = callee.routine.clone();
        if let Some(inlined) = inline::inlined(self, &callee, &arguments)? {
            return self.as_result(inlined, &routine);
        }
        super::read_scope::note_call(&mut self.statement, &self.source);
        let callee = Arc::new(callee);
        let call = Expr::Routine { callee, arguments };
        match self.domain_of(&routine.returns) {
            // A body without a row gives NULL. [`body::result_of`] checks that a row has none.
            Some(
                own @ user_type::Declared {
                    domain: Some(id),
                    is_domain_array: false,
                    ..
                },
            ) if routine.language == nodedb_expr::routine::Language::Sql
                && !own.data_type.needs_definition() =>
            {
                let checked = domain::in_constraints(self, call, id, false)?;
                Ok(domain::collated(self, checked, own))
            }
            _ => self.as_result(call, &routine),
        }
    }

    fn routine_rows(&mut self, chosen: Chosen) -> SetCall {
        super::read_scope::note_call(&mut self.statement, &self.source);
        SetCall {
            returns: chosen.callee.returns,
            kind: SetCallKind::Routine(Arc::new(chosen.callee)),
            arguments: chosen.arguments,
        }
    }

    /// Returns the routines that a name can refer to, each with the position of its schema in the search path.
    pub(in crate::bind) fn routines_called(
        &self,
        written: &ast::ObjectName,
    ) -> Result<Vec<(usize, Arc<Routine>)>> {
        let (schema, name, _) = schema_and_name(written)?;
        let catalog = &self.context.catalog;
        let named = |schema: &str| match schema {
            PG_CATALOG => internal_routines(&name).collect(),
            schema => catalog.routines_named(&RelationName::new(schema, &*name)),
        };
        // The names of a stored definition were looked up with the rights of its author.
        let is_stored =
            || self.statement.routines.is_of_row || self.source.path.is_of_definitions();
        if let Some(schema) = schema {
            let mut found = named(self.source.path.qualifier(&schema));
            if found.is_empty() && super::extension::is_in_schema(self.context, &schema, &name) {
                found = nodedb_expr::routine::postgis::named(&name);
            }
            // A quoted body is only text, so nobody has checked its names.
            let state = &self.statement.routines;
            let is_quoted = !state.inlining.is_empty() && !state.is_resolved;
            // Some built-in functions are written with a schema that need not be usable.
            let is_core = || schema != PG_CATALOG && is_only_in_catalog(&name);
            let is_routine = || {
                !found.is_empty() || schema != "auth" && (!has_built_in_meaning(&name) || is_core())
            };
            if (!is_stored() || is_quoted && !state.is_unchecked) && is_routine() {
                self.may_use(&schema)?;
            }
            return Ok(found.into_iter().map(|routine| (1, routine)).collect());
        }
        if KEYWORDS.contains(&&*name) && name_parts(written)?[0].quote_style.is_none() {
            return Ok(Vec::new());
        }
        // The server's own statements have no positions, and must not call a user's overload of `count` (S2).
        let written = name_parts(written)?[0];
        let is_internal = written.span == Span::empty() && written.quote_style.is_none();
        if is_internal || self.is_in_resolved_body() {
            return Ok(named(PG_CATALOG).into_iter().map(|own| (0, own)).collect());
        }
        let path = self.path_of_calls();
        let names = path.resolver(|schema| is_stored() || self.may_use(schema).is_ok());
        let look = |schema: &str| Some(named(schema)).filter(|found| !found.is_empty());
        let mut all = Vec::new();
        for (rank, found) in names.search(Sought::Other, look) {
            all.extend(found.into_iter().map(|routine| (rank, routine)));
        }
        Ok(all)
    }

    /// The path along which the names of routines are looked up. A rule of a table has that of stored definitions.
    fn path_of_calls(&self) -> Arc<SearchPath> {
        let state = &self.statement.routines;
        if state.is_in_row_expression() && !state.is_of_statement {
            Arc::default()
        } else {
            self.source.path.clone()
        }
    }

    fn written_arguments(
        &mut self,
        list: &[FunctionArg],
        bind: fn(&mut Self, &ast::Expr) -> Result<Expr>,
    ) -> Result<Written> {
        let invalid = |message: String| Err(Failure::new(SqlState::SyntaxError, message));
        let (mut values, mut types, mut names) = (Vec::new(), Vec::new(), Vec::new());
        let mut domains = Vec::new();
        let mut is_variadic = false;
        for argument in list {
            if is_variadic {
                return invalid("VARIADIC must stand before the last argument".to_owned());
            }
            let mut unmarked = |e| {
                let operand = extension::variadic(e);
                is_variadic |= operand.is_some();
                operand.unwrap_or(e)
            };
            let (name, value) = match argument {
                FunctionArg::Unnamed(value) => (None, value),
                FunctionArg::ExprNamed {
                    name,
                    arg,
                    operator: FunctionArgOperator::RightArrow | FunctionArgOperator::Assignment,
                } if let ast::Expr::Identifier(name) = unmarked(name) => {
                    (Some(fold_case(name)), arg)
                }
                _ => return invalid(format!("syntax error in the argument {argument}")),
            };
            match &name {
                Some(known) if names.contains(&name) => {
                    return invalid(format!("argument name \"{known}\" used more than once"));
                }
                None if names.iter().any(Option::is_some) => {
                    return invalid("positional argument cannot follow named argument".to_owned());
                }
                _ => names.push(name),
            }
            let mut domain = None;
            let value = match value {
                FunctionArgExpr::Expr(e) => {
                    let written = unmarked(e);
                    let value = bind(self, written)?;
                    if !value.is_unknown() {
                        domain = super::declared::declared_of(self, written, &value).domain;
                    }
                    value
                }
                FunctionArgExpr::QualifiedWildcard(relation) => {
                    let parts = name_parts(relation)?.into_iter().cloned();
                    bind(self, &ast::Expr::CompoundIdentifier(parts.collect()))?
                }
                _ => return Err(Failure::unsupported("* as the argument of a routine")),
            };
            // A field of a document takes the type that is wanted.
            types.push(type_of(&value).filter(|_| !document::is_field(&self.statement, &value)));
            values.push(value);
            domains.push(domain);
        }
        let given = Given {
            domains,
            types,
            names,
            is_variadic,
        };
        Ok(Written { values, given })
    }

    fn choose(
        &mut self,
        written_name: &ast::ObjectName,
        routines: &[(usize, Arc<Routine>)],
        mut written: Written,
        kind: RoutineKind,
    ) -> Result<Choice> {
        let (schema, name, span) = schema_and_name(written_name)?;
        let given = &written.given;
        let mut candidates = Vec::new();
        for (rank, routine) in routines {
            let declared = self.wanted_by(routine)?;
            candidates.extend(Candidate::of(routine, *rank, &declared, given));
        }
        if let Some(rank) = self.rank_of_built_in(schema.as_deref(), &name) {
            candidates.extend(built_in(&name, given).map(|own| Candidate { rank, ..own }));
        }
        let fits = |types: &[Option<DataType>]| {
            candidates
                .iter()
                .any(|own| own.takes_cast(&given.types, types))
        };
        if !has_built_in_meaning(&name) && cast::fit(self, &mut written.values, &fits)? {
            for (of, value) in written.given.types.iter_mut().zip(&written.values) {
                *of = of.and(type_of(value));
            }
        }
        let given = &written.given;
        let is_of_user = |own: &Candidate| {
            let routine = own.routine.as_ref();
            routine.is_some_and(|routine| routine.name.schema() != PG_CATALOG)
        };
        let fits = |own: &Candidate| is_of_user(own) && own.takes(&given.types);
        if is_fallback(&name) && candidates.iter().any(fits) {
            candidates.retain(is_of_user);
        }
        let mut best = overload::best(candidates, &given.types);
        let is_variable = |at: usize| {
            let is_in_routine = self.statement.variables.in_scope.is_some();
            is_in_routine && matches!(written.values[at], Expr::Parameter(..))
        };
        overload::by_domains(
            &mut best,
            given,
            |own| self.domain_of(own)?.domain,
            is_variable,
        )?;
        let shown = || shown_call(schema.as_deref(), &name, given);
        let what = kind.name();
        let failure = match (best.pop(), best.is_empty()) {
            (Some(candidate), true) => match candidate.routine.clone() {
                Some(routine) if routine.kind == kind => {
                    self.note_routine(written_name, &routine)?;
                    let chosen = self.chosen(routine, candidate, written);
                    return chosen.map(Choice::Routine).map_err(|f| self.at(f, span));
                }
                None if kind == RoutineKind::Function => return Ok(Choice::BuiltIn(written.values)),
                Some(routine) if kind.includes(routine.kind) => {
                    Failure::new(SqlState::GroupingError, "aggregate functions are not allowed in functions in FROM")
                }
                _ if kind == RoutineKind::Function => {
                    Failure::new(SqlState::WrongObjectType, format!("{} is a procedure", shown()))
                        .with_hint("To call a procedure, use CALL.")
                }
                _ => Failure::new(SqlState::WrongObjectType, format!("{} is not a procedure", shown()))
                    .with_hint("To call a function, use SELECT."),
            },
            (Some(_), false) => {
                Failure::new(SqlState::AmbiguousFunction, format!("{what} {} is not unique", shown()))
                    .with_hint(format!(
                        "Could not choose a best candidate {what}. You might need to add explicit type casts."
                    ))
            }
            (None, _) if kind == RoutineKind::Function && has_built_in_meaning(&name) => return Ok(Choice::Other),
            (None, _) if !routines.is_empty() && super::notation::has_typed_row(self, &given.types) => {
                Failure::unsupported("the row of a typed table as an argument of another type")
            }
            (None, _) => {
                Failure::new(SqlState::UndefinedFunction, format!("{what} {} does not exist", shown()))
                    .with_hint(format!(
                        "No {what} matches the given name and argument types. You might need to add explicit type casts."
                    ))
            }
        };
        Err(self.at(failure, span))
    }

    /// The place of a built-in function among the routines of its name, as [`Binder::routines_called`] counts. `None` if
    /// the name cannot mean it.
    fn rank_of_built_in(&self, schema: Option<&str>, name: &str) -> Option<usize> {
        let path = self.path_of_calls();
        let rank = |schema: &str| path.resolver(|_| true).rank(Sought::Other, schema);
        let Some(package) = Package::of_function(name) else {
            return rank(PG_CATALOG).filter(|_| schema.is_none());
        };
        let mut installed = self.context.catalog.extensions().into_iter();
        let extension = installed.find(|extension| extension.package == package)?;
        let home = extension.name.schema();
        match schema {
            Some(schema) => (schema == home).then_some(0),
            // A stored definition names the schema of a routine that has the name of such a function.
            None if self.statement.routines.is_of_row || path.is_of_definitions() => Some(0),
            None => Some(rank(home).unwrap_or(usize::MAX)),
        }
    }

    /// Checks that the role may call a routine, and notes the call for a definition that is being stored.
    fn note_routine(&mut self, written: &ast::ObjectName, routine: &Routine) -> Result<()> {
        let who = self.context.catalog.who();
        let allowed = routine.access.allows(ObjectKind::Routine, &who);
        // Like PostgreSQL, a view is created without the check, and read with it.
        let is_evaluated = !self.statement.routines.is_unchecked
            && !self.definition.is_view()
            && !self.definition.is_resolving();
        if is_evaluated && !allowed.has(Privilege::Execute) {
            return Err(denied(routine.kind.name(), &routine.name));
        }
        if is_evaluated {
            super::end_user::check_routine(self, routine)?;
        }
        inline::check_schema(self, routine)?;
        self.note_called(routine.id);
        super::set_config::note_call(self, routine);
        self.note_owner(&routine.access, &routine.name);
        if let (Some(resolver), [only]) =
            (self.definition.resolver_mut(), &name_parts(written)?[..])
        {
            let schema = routine.name.schema();
            let is_taken = has_built_in_meaning(&routine.name);
            if schema != PG_CATALOG {
                let mut parts = vec![name::ident(schema), name::ident(&routine.name)];
                if schema == PUBLIC && !resolver.qualifies_public && !is_taken {
                    parts = vec![(*only).clone()];
                }
                resolver.edits.names.insert(only.span.start, parts);
            }
        }
        if let Some(resolver) = self.definition.resolver_mut() {
            resolver.follow_routine(&name_parts(written)?, routine.id);
        }
        let is_new = self.definition.is_resolving() && !self.source.path.is_of_definitions();
        if routine.name.is_temporary() && is_new {
            return Err(Failure::unsupported("a temporary routine in a definition"));
        }
        Ok(())
    }

    /// The name of a built-in function with its schema, if `written` has none and a routine of `public` could take the call.
    fn contested_built_in(&self, written: &ast::ObjectName) -> Option<(Location, Vec<ast::Ident>)> {
        let [only] = name_parts(written).ok()?[..] else {
            return None;
        };
        let (name, catalog) = (fold_case(only), &self.context.catalog);
        let is_free = !is_fallback(&name) && catalog.routines_named(&(*name).into()).is_empty();
        if KEYWORDS.contains(&&*name) || is_free {
            return None;
        }
        let (package, installed) = (Package::of_function(&name), catalog.extensions());
        let extension = installed.iter().find(|own| Some(own.package) == package);
        let home = extension.map_or(PG_CATALOG, |own| own.name.schema());
        Some((only.span.start, vec![name::ident(home), name::ident(&name)]))
    }

    /// Stored definitions are bound with `public` in their path, which their author may not have had. So a call gets the
    /// schema of the built-in function if a routine there could take it over (S3). [`Binder::note_routine`] corrects that
    /// if the call is a routine's.
    fn note_built_in(&mut self, written: &ast::ObjectName) {
        let contested = self
            .definition
            .resolver()
            .and_then(|_| self.contested_built_in(written));
        if let Some(resolver) = self.definition.resolver_mut() {
            resolver.edits.names.extend(contested);
        }
    }

    /// Rewrites an expression so that its calls always resolve to built-in functions, even where a user-defined routine
    /// overloads a built-in name.
    pub(super) fn without_overloads(&self, expression: &str) -> Result<String> {
        let (tree, mut edits) = (parse::expression(expression)?, Edits::default());
        Edits::default().text_with(&tree, &mut |part| {
            if let ast::Expr::Function(call) = part
                && schema_and_name(&call.name).is_ok_and(|(_, name, _)| has_built_in_meaning(&name))
            {
                edits.names.extend(self.contested_built_in(&call.name));
            }
            None
        });
        Ok(if edits.names.is_empty() {
            expression.to_owned()
        } else {
            edits.text(&tree)
        })
    }

    /// Records that the statement calls the routine or extension function with this id.
    pub(super) fn note_called(&mut self, id: CollectionId) {
        if !self.statement.routines.is_unchecked {
            self.statement
                .routines
                .called
                .push((id, self.definition.is_resolving()));
        }
    }

    /// The type of each parameter.
    fn wanted_by(&mut self, routine: &Routine) -> Result<Vec<Wanted>> {
        let parameters = routine.parameters.iter();
        parameters.map(|p| self.wanted(&p.declared)).collect()
    }

    fn wanted(&mut self, declared: &Declared) -> Result<Wanted> {
        Ok(match declared {
            Declared::Is(data_type) => Wanted::Is(*data_type),
            Declared::Polymorphic(polymorphic) => Wanted::Polymorphic(*polymorphic),
            Declared::Named { name, is_array } => {
                let element = self.type_named(name)?;
                Wanted::Is(if *is_array {
                    array_type(element)?
                } else {
                    element
                })
            }
        })
    }

    /// A type of a signature. Who may use it was checked when the routine was created.
    fn type_named(&mut self, name: &RelationName) -> Result<DataType> {
        let mut binder = Binder::new(self.context, &[]);
        binder.source.path = Arc::default();
        let written = ast::DataType::Custom(name::written(name), Vec::new());
        let found = binder.declared_type(&written)?.data_type;
        self.pin_type(found);
        // A view that calls the routine names the columns of a table's row type.
        if self.definition.is_view()
            && self.context.catalog.has_relation(name)
            && self.context.catalog.user_type(name).is_none()
        {
            view::depend_on(&mut self.source, name.clone());
        }
        Ok(found)
    }

    /// The domain, or the array of a domain, that a signature names.
    fn domain_of(&self, declared: &Declared) -> Option<user_type::Declared> {
        let Declared::Named { name, is_array } = declared else {
            return None;
        };
        let own = self.context.catalog.user_type(name)?.declared();
        own.domain?;
        if *is_array { own.array() } else { Some(own) }
    }

    /// The domain that all functions of this name return, if there is one.
    pub(super) fn returned_domain(&self, name: &ast::ObjectName) -> Option<user_type::Declared> {
        let all = self.routines_called(name).ok()?;
        let returns = &all.first()?.1.returns;
        self.domain_of(returns)
            .filter(|_| all.iter().all(|(_, own)| own.returns == *returns))
    }

    /// An argument or a result, with the checks of its domain if it has one.
    fn as_declared(&mut self, value: Expr, declared: &Declared) -> Result<Expr> {
        match self.domain_of(declared) {
            Some(domain) => {
                let checked = domain::in_declared(self, value, domain)?;
                Ok(domain::collated(self, checked, domain))
            }
            None => match value.data_type() {
                // The fields of a table's row were checked when the row was made.
                of if matches!(of.element_or_self(), DataType::Record(row) if row.is_composite()) => {
                    domain::in_declared(self, value, of.into())
                }
                _ => Ok(value),
            },
        }
    }

    /// Checks the domains of a table's row that the call has made of something else. A restricted session can also make one
    /// up in other ways, and a `SECURITY DEFINER` routine may rely on them.
    fn as_row_argument(
        &mut self,
        value: Expr,
        routine: &Routine,
        is_converted: bool,
    ) -> Result<Expr> {
        let of = value.data_type();
        let is_trusted = routine.attributes.is_security_definer;
        if domain::is_of_relation(of)
            && (is_converted || is_trusted && super::end_user::is_restricted(self))
        {
            domain::in_declared(self, value, of.into())
        } else {
            Ok(value)
        }
    }

    /// The result of a function, with the checks of the domains that it or its output parameters are declared with.
    fn as_result(&mut self, value: Expr, routine: &Routine) -> Result<Expr> {
        let has_domain = routine
            .outputs()
            .any(|own| self.domain_of(&own.declared).is_some());
        let (DataType::Record(of), true, 2..) =
            (value.data_type(), has_domain, routine.outputs().count())
        else {
            return self.as_declared(value, &routine.returns);
        };
        let (row, shared) = self.share(value);
        let mut fields = Vec::new();
        for ((_, field), own) in self
            .row_fields(row.clone())?
            .into_iter()
            .zip(routine.outputs())
        {
            fields.push(self.as_declared(field, &own.declared)?);
        }
        if shared.is_some()
            && fields
                .iter()
                .any(|own| own.any(|part| matches!(part, Expr::With(..))))
        {
            return Err(Failure::unsupported(
                "an output parameter of this domain outside of FROM",
            ));
        }
        let data_type = DataType::Record(of);
        let checked = Expr::Case {
            branches: vec![(
                Expr::IsNull(Box::new(row)),
                Expr::Constant(nodedb_types::Value::Null, data_type),
            )],
            otherwise: Box::new(self.make_row(of, fields)?),
            data_type,
        };
        Ok(super::shared::with_shared(shared, checked))
    }

    /// Puts the arguments into the order of the parameters, with defaults, and converts them.
    fn chosen(
        &mut self,
        routine: Arc<Routine>,
        candidate: Candidate,
        written: Written,
    ) -> Result<Chosen> {
        let declared = self.wanted_by(&routine)?;
        let mut values: Vec<Vec<Expr>> = vec![Vec::new(); declared.len()];
        let mut typed = Vec::new();
        for (at, value) in written.values.into_iter().enumerate() {
            typed.push((candidate.wanted[at], type_of(&value)));
            values[candidate.positions[at]].push(value);
        }
        for (at, parameter) in routine.parameters.iter().enumerate() {
            if let Some(text) = parameter.default.as_ref().filter(|_| values[at].is_empty()) {
                let value = variable::without_variables(self, |binder| {
                    let value = binder.default_argument(&parse::expression(text)?)?;
                    match (declared[at], type_of(&value)) {
                        (Wanted::Is(to), None) => binder.coerce(value, to),
                        _ => Ok(value),
                    }
                })?;
                typed.push((declared[at], type_of(&value)));
                values[at].push(value);
            }
        }
        let actual = Actual::of(typed.into_iter()).ok_or_else(|| {
            let message = "arguments of polymorphic types are not all alike";
            Failure::new(SqlState::DatatypeMismatch, message)
        })?;
        let mut callee = self.callee(routine, actual)?;
        let list = candidate.positions.last().filter(|_| candidate.is_list);
        let mut arguments = Vec::new();
        for (at, mut given) in values.into_iter().enumerate() {
            let to = callee.parameters[at];
            let is_converted = given
                .iter()
                .any(|e| type_of(e).map(|of| of.element_or_self()) != Some(to.element_or_self()));
            let value = match to {
                DataType::Array(element) if list == Some(&at) => self.packed(given, element)?,
                _ => match given.pop() {
                    Some(value) => self.coerce_exactly(value, to)?,
                    None => continue,
                },
            };
            let parameter = &callee.routine.parameters[at];
            if parameter.mode.is_input() {
                let value = self.as_declared(value, &parameter.declared)?;
                arguments.push(self.as_row_argument(value, &callee.routine, is_converted)?);
            }
        }
        callee.collation = collation::common_name(&self.statement, &arguments);
        Ok(Chosen {
            callee,
            arguments,
            positions: candidate.positions,
        })
    }

    /// A default sees nothing of the statement that needs it.
    fn default_argument(&mut self, written: &ast::Expr) -> Result<Expr> {
        let path = std::mem::take(&mut self.source.path);
        let bind = |binder: &mut Self| {
            binder.levels.scopes.push(Scope::default());
            let bound = binder.without_sets(|binder| binder.expr(written));
            binder.levels.scopes.pop();
            bound
        };
        let bound = super::resolve::unresolved(self, |binder| binder.seeing(0, bind));
        self.source.path = path;
        bound
    }

    fn callee(&mut self, routine: Arc<Routine>, actual: Actual) -> Result<Callee> {
        let declared = self.wanted_by(&routine)?.into_iter();
        // A value in PL/pgSQL can be read from a name and printed without a statement.
        let held = |of: DataType| match routine.language {
            nodedb_expr::routine::Language::PlPgSql if !of.needs_definition() => of.named_form(),
            _ => of,
        };
        let parameters: Vec<_> = declared
            .map(|t| actual.resolve(t).map(held))
            .collect::<Result<_>>()?;
        let all = routine.parameters.iter().zip(&parameters);
        let outputs = all.filter(|(parameter, _)| parameter.mode.is_output());
        let mut columns = Vec::new();
        for (at, (parameter, data_type)) in outputs.enumerate() {
            let name = parameter.name.clone();
            columns.push((
                name.unwrap_or_else(|| format!("column{}", at + 1)),
                *data_type,
            ));
        }
        let fewest = if routine.kind == RoutineKind::Procedure {
            1
        } else {
            2
        };
        let returns = if columns.len() >= fewest {
            DataType::Record(RowType::anonymous(columns)?)
        } else {
            held(actual.resolve(self.wanted(&routine.returns)?)?)
        };
        self.pin_type(returns);
        Ok(Callee {
            is_of_rule: self.context.session.inputs.is_restricted
                && super::rule_calls::note(&mut self.statement, &self.source, &routine),
            routine,
            parameters,
            columns: fields_of(returns),
            domain_owner: None,
            origin: super::end_user::call_origin(self),
            returns,
            collation: None,
            compiled: Compiled::default(),
        })
    }
}

/// The fields of a row type; none for any other.
fn fields_of(data_type: DataType) -> Vec<(String, DataType)> {
    let DataType::Record(row) = data_type else {
        return Vec::new();
    };
    let fields = row.fields().unwrap_or_default();
    fields
        .iter()
        .map(|f| (f.name.clone(), f.data_type))
        .collect()
}

/// The built-in function that would be called if there were no routine.
fn built_in(name: &str, given: &Given) -> Option<Candidate> {
    if given.is_variadic || given.names.iter().any(Option::is_some) {
        return None;
    }
    let declared = resolve(name, &given.types).ok()?.function.arguments;
    let wanted = |at: usize| match declared.get(at).or(declared.last()) {
        Some(Argument::Is(data_type)) => Wanted::Is(*data_type),
        _ => Wanted::Any,
    };
    Some(Candidate {
        routine: None,
        rank: 0,
        wanted: (0..given.types.len()).map(wanted).collect(),
        positions: Vec::new(),
        is_list: false,
    })
}

/// A call as errors show it: `f(integer, b => text)`.
fn shown_call(schema: Option<&str>, name: &str, given: &Given) -> String {
    let argument = |(name, data_type): (&Option<String>, &Option<DataType>)| {
        let data_type = data_type.map_or("unknown".into(), |known| known.plain_name());
        match name {
            Some(name) => format!("{name} => {data_type}"),
            None => data_type.to_string(),
        }
    };
    let arguments: Vec<String> = given.names.iter().zip(&given.types).map(argument).collect();
    let schema = schema
        .map(|schema| format!("{schema}."))
        .unwrap_or_default();
    format!("{schema}{name}({})", arguments.join(", "))
}
