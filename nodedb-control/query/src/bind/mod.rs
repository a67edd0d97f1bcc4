//! From a parsed statement to a bound one: names resolved, every expression typed.
//!
//! Binding follows PostgreSQL: a literal or parameter without a type takes it from its context, an
//! operator or function is picked among overloads, what cannot be typed is an error with its
//! SQLSTATE and, where the parser kept it, a position. A [`Bound`] statement holds no parameter values and may
//! be cached as long as its collections keep their schema version; [`Bound::instantiate`] is cheap.
//!
//! Binding is done here and not by DataFusion's planner, because that types expressions by its own
//! rules, cannot infer parameters, and costs a point statement far more than its execution.
//!
//! # State
//!
//! A [`Binder`] holds its read-only context and these parts, which are defined in [`state`]:
//!
//! * [`Statement`] lasts for the whole statement: parameters, ids, facts about columns, permissions, effects and schema
//!   versions.
//! * [`Levels`] is the stack of query levels, with the names in scope. A subquery pushes a level and pops it.
//! * [`OptionalDefinition`] is empty for an ordinary statement. It is set while a view, a constraint or another definition
//!   is checked or resolved.
//! * [`Source`] says where the current text comes from, since a statement also binds the views and policies that it uses.
//!
//! # Where code goes
//!
//! The core is methods of [`Binder`]: expressions, names, coercion, calls, `FROM`, `SELECT`, grouping and writes. A feature,
//! such as [`gaps`] or [`history`], is a module of functions that the core calls as `gaps::fill(…)`. Such a function takes
//! the context or one part of the state if that is enough, and the binder otherwise, as when it binds subexpressions.

mod aggregate;
mod array;
mod asof;
mod at_time;
mod bound;
mod byte_order;
mod catalog;
mod cells;
mod citext;
mod collation;
mod composite_key;
mod cursor;
mod declared;
mod define;
mod definitions;
mod derived;
mod document;
mod domain;
mod end_user;
mod equality_key;
pub(crate) mod exclusion_index;
mod expression;
mod extension;
mod far_dates;
mod fixed;
mod frame;
mod from;
mod gaps;
mod graph_table;
mod highlight;
mod history;
mod incremental;
pub(crate) mod literals;
mod lock;
mod mask;
mod name;
mod named;
mod notation;
mod operator;
mod operator_function;
pub(crate) mod partial_index;
mod partition;
mod permit;
mod policy;
mod populate;
mod property_graph;
mod quantified;
mod read_scope;
mod record;
mod recursive;
mod registry;
mod relation;
mod resolution;
mod resolve;
mod routine;
mod row;
mod row_subquery;
mod rows_from;
mod rule_calls;
mod sample;
mod select;
mod sequence;
mod set;
mod set_config;
mod setting;
mod shapes;
mod shared;
mod special;
mod start;
mod state;
mod statistics;
mod stored;
mod style;
mod system_column;
mod text_search;
mod time;
mod trial;
mod type_name;
mod variable;
mod variadic;
mod view;
mod window;
mod with;
mod write;
mod zone;

use std::cell::OnceCell;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::plan::GetRow;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_expr::coercion::is_lossless;
use nodedb_expr::expr::fold::{Given, Preparation};
use nodedb_expr::expr::simple::SimpleExpression;
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::rel::{ColumnId, Query, Rel};
use nodedb_expr::routine::{ProcedureCall, Routine};
use nodedb_planner::access::{self, PlannedQuery};
use nodedb_planner::plan::{Command, Plan};
use nodedb_types::datatype::table::bit::is_bit_string;
use nodedb_types::datatype::table::string;
use nodedb_types::datatype::{Pin, PinCollector};
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, Result, SchemaVersion, SqlState, Value, budget,
    limits,
};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use crate::context::BindContext;
use permit::Permitted;
use routine::statement;
use select::why;
use state::{Calls, Levels, OptionalDefinition, Source, Statement};

pub use cursor::cursor_tables;
pub use define::{
    Reads, check_definitions, check_policy, check_transform, collation_over, is_default_volatile,
    literal_types, policy_condition, reads_in, reads_of, type_over,
};
pub use derived::{Derived, RowRule, RowRules, calling_rules, check_predicate, seeks_in_document};
pub use domain::check_domain;
pub use end_user::has_trusted_before_trigger;
pub use fixed::with_fixed_literals;
pub use incremental::{Bucket, Incremental};
pub use mask::check_mask;
pub use mask::guard::{check_masked_update, has_before_insert};
pub use partition::{PartitionCheck, is_same_condition};
pub use policy::{rows_seen, stream_filter};
pub use property_graph::graph_of;
pub use read_scope::ReadScope;
pub use resolution::{Resolution, policy_resolutions, view_resolutions};
pub use resolution::{is_policy_shadowed, is_view_shadowed};
pub use resolve::{Rename, renamed_condition, renamed_expression, renamed_view};
pub use routine::body::{check_body, result_of};
pub use routine::callers::{CallSite, Operands, operator_schemas, schema_of_call};
pub use routine::define::{declared_type, routine_of};
pub use routine::plpgsql;
pub use routine::reach::{may_grant_access, read_by_rules, reads_own_writes};
pub use routine::{has_built_in_meaning, is_built_in, is_fallback};
pub use select::output_name;
pub use stored::{Place, rebound, with_renamed_routine};
pub use system_column::INTERNAL_CTID;
pub use trial::Trial;
pub use type_name::{check_column_type, refuse_hidden_type, resolve_type};
pub use variable::{
    Conflict, Variable, VariableUse, Variables, no_record_field, unassigned_record,
};
pub use view::{view_of, view_sources, view_types};
pub use with::PartKind;
pub use write::{
    CREATED_TABLE, NewRow, RowFilter, RowMaker, async_trigger, trigger_condition,
    truncate_triggers, updatable_columns,
};

/// A query or write whose names and types have been resolved against the catalog. It can run many times, with different
/// parameter values.
pub struct Bound {
    parameters: Vec<DataType>,
    parameter_domains: Vec<Option<u32>>,
    /// How the last parameters are computed, if the first ones stand for literals.
    conversions: Vec<literals::Conversion>,
    variable_uses: Vec<VariableUse>,
    columns: Vec<ResultColumn>,
    command: Command,
    schema_versions: Arc<[(CollectionId, SchemaVersion)]>,
    template: Template,
    reads_catalog: bool,
    shows: Figures,
    hides_rows: bool,
    read_scope: ReadScope,
    view: Option<nodedb_types::RelationName>,
    owners: permit::Owners,
    calls: Calls,
    side_calls: SideCalls,
    procedure: Option<ProcedureCall>,
    bytes: usize,
    permitted: Permitted,
    /// The definitions of its enums and row types.
    pub types: Vec<Pin>,
}

/// The calls of a statement whose effects its session must prepare.
struct SideCalls {
    /// See [`Bound::indirect_calls`].
    indirect: Vec<Arc<Routine>>,
    notifies: bool,
}

enum Template {
    Query(PlannedQuery),
    Write(Box<write::WriteTemplate>),
    Lock(Box<lock::LockTemplate>),
    /// The writes of the WITH clause and the subqueries that lock rows, then the rest of the statement.
    Parts(Vec<with::Part>, Box<Template>),
}

/// Binds a `SELECT`, `VALUES`, `INSERT`, `UPDATE` or `DELETE`. `parameter_types` has the types that the client declared
/// for `$1`, `$2` and so on. Undeclared types are inferred.
///
/// An invalid statement fails with the same SQLSTATE as in PostgreSQL. An unsupported feature fails with 0A000.
pub fn bind(
    statement: &ast::Statement,
    parameter_types: &[Option<DataType>],
    context: &BindContext<'_>,
) -> Result<Bound> {
    bind_statement(statement, || Binder::new(context, parameter_types))
}

/// Binds an internal statement that contains SQL from the catalog, such as a CHECK expression. Name resolution
/// ignores the session's search path (S3).
pub fn bind_stored(
    statement: &ast::Statement,
    parameter_types: &[Option<DataType>],
    context: &BindContext<'_>,
) -> Result<Bound> {
    bind_statement(statement, || {
        let mut binder = Binder::new(context, parameter_types);
        binder.source.path = Arc::default();
        binder.statement.routines.ignores_session_path = true;
        binder
    })
}

/// Binds a statement in a routine's body. Each variable that the statement references becomes a parameter.
pub fn bind_with(
    statement: &ast::Statement,
    variables: &Arc<Variables>,
    context: &BindContext<'_>,
) -> Result<Bound> {
    let bind = |statement: &ast::Statement| {
        bind_statement(statement, || {
            let mut binder = Binder::new(context, &[]);
            binder.statement.variables.in_scope = Some(variables.clone());
            binder.source.lender = variables.lender;
            binder
        })
    };
    let bound = bind(statement)?;
    let (ast::Statement::Query(query), Some(rows)) = (statement, variables.rows_max) else {
        return Ok(bound);
    };
    let has_effects = bound.calls.routines || bound.calls.sequences || bound.calls.row_locks;
    match select::with_limit(query, rows).filter(|_| has_effects) {
        Some(limited) => bind(&ast::Statement::Query(limited)),
        None => Ok(bound),
    }
}

/// Binds a statement with a binder from `new_binder`. It is bound again if a `COLLATE` clause was discarded that matters,
/// or if a setting that may change has become a constant.
fn bind_statement<'a>(
    statement: &ast::Statement,
    new_binder: impl Fn() -> Binder<'a>,
) -> Result<Bound> {
    budget::scope(|| {
        let (types, held_before) = (PinCollector::start(), budget::held());
        let mut binder = new_binder();
        let mut parts = bind_parts(statement, &mut binder);
        if binder.statement.rows.collations.lacks_clause() {
            binder = new_binder();
            binder.statement.rows.collations.are_used = true;
            parts = bind_parts(statement, &mut binder);
        }
        if parts.is_ok() && set_config::has_stale_constant(&binder) {
            let uses_collations = binder.statement.rows.collations.are_used;
            binder = new_binder();
            binder.statement.rows.collations.are_used = uses_collations;
            binder.statement.effects.settings.may_change = Some(true);
            parts = bind_parts(statement, &mut binder);
        }
        binder.statement.rows.pins.extend(types.finish());
        let mut bound = finish_statement(binder, parts?)?;
        // A short literal can be a large constant.
        bound.bytes = bound.bytes.max(budget::held().saturating_sub(held_before));
        Ok(bound)
    })
}

type Parts = (Command, Template, Vec<ResultColumn>, Option<ProcedureCall>);

fn bind_parts(statement: &ast::Statement, binder: &mut Binder<'_>) -> Result<Parts> {
    binder.statement.effects.is_statement = true;
    let mut procedure = None;
    let (command, template, columns) = match statement {
        ast::Statement::Call(call) => {
            let (template, columns, call) = statement::procedure_call(binder, call)?;
            procedure = Some(call);
            (Command::Select, template, columns)
        }
        ast::Statement::Query(query) if nodedb_sql::query::writes(query) => {
            binder.behind_with(query)?
        }
        ast::Statement::Query(query) if !query.locks.is_empty() => {
            let (template, columns) = lock::locking(binder, query)?;
            (Command::Select, template, columns)
        }
        ast::Statement::Query(query) => {
            let query = binder.query(query)?;
            let (template, columns) = binder.read_template(query)?;
            (Command::Select, template, columns)
        }
        why if let Some((key, query)) = nodedb_sql::extension::explained_row(why) => {
            let query = why::explain(binder, key, query)?;
            let (template, columns) = binder.read_template(query)?;
            (Command::Select, template, columns)
        }
        statement => binder.write(statement)?,
    };
    Ok((command, template, columns, procedure))
}

fn finish_statement(mut binder: Binder<'_>, parts: Parts) -> Result<Bound> {
    let (command, template, columns, procedure) = parts;
    let template = binder.with_earlier_parts(template);
    binder.check_markers()?;
    let mut state = binder.statement;
    let conversions = literals::finish(&mut state)?;
    let parameters = state.parameters.final_types()?;
    let permitted = state.permissions.check()?;
    Ok(Bound {
        parameters,
        parameter_domains: state.parameters.domains,
        conversions,
        variable_uses: state.variables.uses,
        columns,
        command,
        schema_versions: state.schema_versions.into(),
        template,
        reads_catalog: state.reads_catalog,
        shows: state.effects.shows,
        hides_rows: state.effects.hides_rows,
        read_scope: read_scope::of(&state.effects),
        view: state.effects.view,
        owners: state.effects.owners,
        calls: Calls {
            routines: state.calls.routines || procedure.is_some(),
            ..state.calls
        },
        side_calls: SideCalls {
            indirect: state.routines.indirect,
            notifies: state.effects.notifies,
        },
        procedure,
        bytes: (state.expressions + state.last_column as usize) * PART_BYTES
            + state
                .rows
                .pins
                .iter()
                .map(Pin::anonymous_bytes)
                .sum::<usize>(),
        permitted,
        types: state.rows.pins,
    })
}

/// What an expression or a column of a bound statement takes with what holds it, bytes, about.
const PART_BYTES: usize = 256;

/// The state that is used while one statement or stored definition is bound. The module documentation describes its parts.
pub(crate) struct Binder<'a> {
    context: &'a BindContext<'a>,
    statement: Statement,
    levels: Levels,
    source: Source,
    definition: OptionalDefinition,
    /// The depth of recursion, which [`Binder::nested`] limits.
    depth: usize,
    /// Characters of the text before each of its lines.
    line_starts: OnceCell<Vec<usize>>,
}

impl<'a> Binder<'a> {
    fn new(context: &'a BindContext<'a>, parameter_types: &[Option<DataType>]) -> Binder<'a> {
        let mut binder = Binder {
            context,
            statement: Statement::default(),
            levels: Levels::default(),
            source: Source::new(context.session.inputs.path.clone()),
            definition: OptionalDefinition::default(),
            depth: 0,
            line_starts: OnceCell::new(),
        };
        // A prepared statement keeps the types that it was declared with.
        let current = |of| type_name::current_type(&*context.catalog, of);
        for declared in parameter_types {
            binder
                .statement
                .parameters
                .types
                .push(declared.map(current));
        }
        binder
    }

    fn column_id(&mut self) -> ColumnId {
        self.statement.column_id()
    }

    /// Returns the id of a new column with the values of `value`. The column gets their collation and their domain.
    fn column_of(&mut self, value: &Expr) -> ColumnId {
        let id = self.column_id();
        collation::inherit(&mut self.statement, id, [value]);
        let declared = declared::declared_value(self, value);
        if declared.domain.is_some() {
            self.statement.columns.declare(id, declared);
        }
        id
    }

    /// What a query is kept as, and the columns that it shows.
    fn read_template(&mut self, query: Query) -> Result<(Template, Vec<ResultColumn>)> {
        let mut query = registry::show_names(self, query);
        self.statement.attach_extras(&mut query.rel);
        let columns = query.columns.iter().map(|(_, own)| own.clone()).collect();
        let mut preparation = Preparation::default();
        let fold = &mut |e| Ok::<_, !>(preparation.fold_node(e));
        let Ok(()) = query.rel.map_expressions(fold);
        Ok((Template::Query(PlannedQuery::new(query)), columns))
    }

    fn pin(&mut self, collection: &Collection) {
        let pin = (collection.table_id(), collection.version);
        if !self.statement.schema_versions.contains(&pin) {
            self.statement.schema_versions.push(pin);
            // An internal statement has the text of the table's rules in it.
            let routines = &mut self.statement.routines;
            if routines.ignores_session_path {
                routines.authors.insert(0, collection.access.owner);
            }
            if let Some(literals) = &mut self.statement.parameters.literals {
                literals.note_table(collection);
            }
            for column in &collection.columns {
                self.pin_type(column.data_type);
            }
        }
    }

    /// Enters one more level of nesting; the parser has its own cap, this one guards what it lets
    /// through.
    fn nested<T>(&mut self, f: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        budget::tick();
        self.depth += 1;
        if self.depth > limits::STATEMENT_DEPTH_MAX {
            return Err(Failure::new(
                SqlState::StatementTooComplex,
                "the statement is nested too deeply",
            ));
        }
        let result = f(self);
        self.depth -= 1;
        result
    }

    /// The 1-based position of a span's start, in characters.
    fn position(&self, span: Span) -> Option<u32> {
        match span.start.line {
            0 => return None,
            1 => return u32::try_from(span.start.column).ok(),
            _ => {}
        }
        let starts = self.line_starts.get_or_init(|| {
            let lines = self.context.text.split_inclusive('\n');
            let ends = lines.scan(0, |end, line| {
                *end += line.chars().count();
                Some(*end)
            });
            std::iter::once(0).chain(ends).collect()
        });
        let before = starts[(span.start.line as usize - 1).min(starts.len() - 1)];
        u32::try_from(before + span.start.column as usize).ok()
    }

    fn at(&self, failure: Failure, span: Span) -> Failure {
        match self.position(span) {
            Some(position) if failure.position().is_none() => failure.at(position),
            _ => failure,
        }
    }

    /// The expression as a value of `to`, by an implicit conversion that the caller knows to exist.
    fn coerce(&mut self, e: Expr, to: DataType) -> Result<Expr> {
        self.convert(e, to, false)
    }

    /// Coerces an expression to exactly the type `to`. Unlike `coerce`, it does not let a numeric literal keep its own
    /// type.
    fn coerce_exactly(&mut self, e: Expr, to: DataType) -> Result<Expr> {
        Ok(match self.coerce(e, to)? {
            Expr::Constant(value @ Value::Numeric(_), _) => Expr::Constant(value, to),
            other => other,
        })
    }

    fn convert(&mut self, e: Expr, to: DataType, explicit: bool) -> Result<Expr> {
        if let Some(parameter) = literals::converted(&mut self.statement, &e, to, explicit) {
            return Ok(parameter);
        }
        let is_string = |of: DataType| matches!(of, DataType::Text(_) | DataType::BPCHAR);
        let e = match (type_of(&e), to) {
            (Some(DataType::Char(_)), DataType::BPCHAR) if explicit => return Ok(e),
            (Some(DataType::Char(_)), DataType::BPCHAR) => self.padded(e)?,
            // Casts that depend on the session exist only for `text`.
            (Some(DataType::BPCHAR), other) | (Some(other), DataType::BPCHAR)
                if !is_string(other) =>
            {
                self.convert(e, DataType::Text(None), explicit)?
            }
            _ => e,
        };
        let e = match registry::conversion(self, e, to, explicit)? {
            Ok(converted) => return Ok(converted),
            Err(e) => e,
        };
        match e {
            e if matches!(to, DataType::Rounded(..) | DataType::WideNumeric(..)) => {
                time::round_seconds(self, e, to, explicit)
            }

            Expr::Unknown(Unknown::Null) => Ok(Expr::Constant(Value::Null, to)),
            Expr::Unknown(Unknown::Text(text, position)) => {
                self.convert_literal(text, position, to, explicit)
            }
            Expr::Unknown(Unknown::Parameter(index)) => {
                let wanted = match to.element_or_self() {
                    DataType::Record(_) => to,
                    _ => to.without_modifier().named_form(),
                };
                let declared = *self.statement.parameters.types[index].get_or_insert(wanted);
                self.convert(Expr::Parameter(index, declared), to, explicit)
            }
            // A cast to jsonb says that the field is nothing else.
            e if explicit && to == DataType::Jsonb && document::is_field(&self.statement, &e) => {
                Ok(Expr::Cast {
                    operand: Box::new(e),
                    to,
                    explicit,
                })
            }
            e if e.data_type() == to => Ok(e),
            e if time::is_relative_text(&e, to) => time::relative_cast(self, e, to),
            // Without a cast, a value can be the key of a lookup.
            Expr::Parameter(at, from @ DataType::Text(_)) if is_lossless(from, to) => {
                Ok(Expr::Parameter(at, to))
            }
            Expr::Constant(value, from @ DataType::Text(_)) if is_lossless(from, to) => {
                Ok(Expr::Constant(value, to))
            }
            e if explicit && to == DataType::Int4 && e.data_type() == string::CHAR => Ok(
                record::call(&nodedb_expr::function::cast::CHAR_TO_INTEGER, vec![e], to),
            ),
            e if document::is_field(&self.statement, &e) => {
                if explicit {
                    document::field_into(self, e, to, true)
                } else {
                    document::field_as(self, e, to)
                }
            }
            e if let (DataType::Record(_), DataType::Record(to)) = (e.data_type(), to) => {
                self.convert_row(e, to, explicit)
            }
            // An integer literal where a wider number is wanted.
            Expr::Constant(value, from)
                if nodedb_expr::coercion::is_number(from)
                    && nodedb_expr::coercion::is_number(to) =>
            {
                match nodedb_expr::function::cast::cast(value.clone(), &to, explicit) {
                    Ok(value) => Ok(Expr::Constant(value, to)),
                    Err(_) => Ok(Expr::Cast {
                        operand: Box::new(Expr::Constant(value, from)),
                        to,
                        explicit,
                    }),
                }
            }
            e => match zone::cast_in_zone(self, e, to, explicit)? {
                Ok(cast) => Ok(cast),
                Err(e) => Ok(Expr::Cast {
                    operand: Box::new(e),
                    to,
                    explicit,
                }),
            },
        }
    }

    /// Reads a string literal as a value of a type.
    fn convert_literal(
        &mut self,
        text: String,
        position: u32,
        to: DataType,
        explicit: bool,
    ) -> Result<Expr> {
        if let Some(value) = fixed::read_literal(self, &text, position, to) {
            return Ok(sized_constant(value, to));
        }
        if let Some(value) = fixed::read_relative(self, &text, position, to)? {
            return Ok(sized_constant(value, to));
        }
        if self.definition.is_row_expression() {
            define::check_lasts(&text, to)?;
        }
        if let Some(moment) = time::named_moment(self, &text, to)? {
            return Ok(moment);
        }
        let is_cut = matches!(to, DataType::Text(_) | DataType::Char(_)) || is_bit_string(to);
        let value = if explicit && is_cut {
            nodedb_expr::function::cast::cast(Value::Text(text), &to, true)
        } else {
            style::read_literal(self, &text, position, to)
        };
        match value {
            Ok(value) => {
                stored::note_literal(self, position, &value, to);
                Ok(sized_constant(value, to))
            }
            Err(failure) if position > 0 && failure.position().is_none() => {
                Err(failure.at(position))
            }
            Err(failure) => Err(failure),
        }
    }

    /// An operand that may be of any type.
    fn of_any_type(&mut self, e: Expr) -> Result<Expr> {
        match e {
            Expr::Unknown(Unknown::Parameter(index))
                if self.statement.parameters.types[index].is_none() =>
            {
                self.statement.parameters.untyped.push(index);
                Ok(Expr::Parameter(index, DataType::Text(None)))
            }
            e => self.resolve_unknown(e),
        }
    }

    /// Literals that nothing gave a type are text.
    fn resolve_unknown(&mut self, e: Expr) -> Result<Expr> {
        if e.is_unknown() {
            self.coerce(e, DataType::Text(None))
        } else {
            Ok(e)
        }
    }
}

/// A numeric literal keeps the digits it was written with.
fn sized_constant(value: Value, to: DataType) -> Expr {
    match (&value, to) {
        (Value::Numeric(n), DataType::Numeric(None)) => {
            let data_type = numeric_type(n);
            Expr::Constant(value, data_type)
        }
        _ => Expr::Constant(value, to),
    }
}

pub(crate) fn numeric_type(n: &nodedb_types::numeric::Numeric) -> DataType {
    DataType::Numeric(n.narrow().map(|(unscaled, scale)| {
        let digits = unscaled.unsigned_abs().checked_ilog10().unwrap_or(0) as u8 + 1;
        (digits.max(scale), scale)
    }))
}

/// A type without its digits or length. A literal or parameter that takes its type from other values
/// must not be rounded or cut to fit them.
fn unsized_type(data_type: DataType) -> DataType {
    match data_type.element_or_self() {
        DataType::Numeric(_) | DataType::Text(_) | DataType::Char(_) | DataType::Logical(_) => {
            data_type.without_modifier()
        }
        _ => data_type,
    }
}

/// The type that expressions are all converted to. Fails with 42804 when they have none.
fn common_type_of<'e>(
    what: &str,
    items: impl Iterator<Item = &'e Expr> + Clone,
) -> Result<DataType> {
    let common = nodedb_expr::coercion::common_type(what, items.clone().map(type_of))?;
    let mut untyped = items.filter(|e| e.is_unknown());
    if untyped.any(|e| !matches!(e, Expr::Unknown(Unknown::Null))) {
        Ok(unsized_type(common))
    } else {
        Ok(common)
    }
}

/// Returns the type of an expression, or `None` if the type has not been resolved yet.
pub(crate) fn type_of(e: &Expr) -> Option<DataType> {
    (!e.is_unknown()).then(|| e.data_type())
}

/// The figures that a statement shows, which the session must get from the cores first.
#[derive(Clone, Copy, Default)]
struct Figures {
    /// The row counts of tables, as in `n_live_tup`.
    row_counts: bool,
    /// The sizes of stored objects.
    sizes: bool,
    /// The counters that the cores keep, such as those of `pg_stat_wal`.
    core_counters: bool,
}
