//! Functions and procedures that users define, and the port through which a query calls them.
//!
//! A [`Routine`] is a definition of the catalog. The binder picks one for a call and resolves its types, which gives a
//! [`Callee`]. A simple function in SQL is then inlined. Any other call is sent to the session through `expr::call::Routines`,
//! because its body may run statements.

pub mod aggregate;
mod event;
pub mod indirect;
mod internal;
pub mod library;
mod options;
pub mod plpgsql;
pub mod postgis;
mod text;
mod words;

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use nodedb_bridge::budget::cache::Cached;
use nodedb_sql::parse::{self, Parsed};
use nodedb_types::access::Access;
use nodedb_types::comment::Comments;
use nodedb_types::datatype::table::pseudo::{TRIGGER, VOID};
use nodedb_types::{CollectionId, DataType, Failure, RelationName, Result, Value};

use crate::volatility::Volatility;

pub use event::EventFunction;
pub use event::is_listing;
pub use internal::Internal;
pub use internal::internal_routines;
pub use library::library;
pub use nodedb_sql::statement::routine::{Mode, Parallel, RoutineKind};
pub use words::Words;

/// A function or a procedure.
#[derive(Clone, PartialEq, Debug)]
pub struct Routine {
    pub id: CollectionId,
    pub name: RelationName,
    pub kind: RoutineKind,
    pub language: Language,
    pub source: String,
    pub form: Form,
    /// The parameters in declared order, followed by the columns of `RETURNS TABLE`.
    pub parameters: Vec<Parameter>,
    /// The return type. If the routine has one output parameter, this is that parameter's type. If it has several, this is
    /// `record`.
    pub returns: Declared,
    pub returns_set: bool,
    pub attributes: Attributes,
    pub requires: Requires,
    pub access: Access,
    pub comments: Comments,
    /// The parsed body, which all sessions share.
    pub compiled: Cached,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Language {
    Sql,
    PlPgSql,
    /// A built-in function, such as `pg_sleep` or `set_config`. It is run like a user-defined routine because it needs
    /// access to the session.
    Internal(Internal),
}

impl Language {
    pub fn name(self) -> &'static str {
        match self {
            Language::Sql => "sql",
            Language::PlPgSql => "plpgsql",
            Language::Internal(_) => "internal",
        }
    }

    /// Looks up a language by name. Only the languages in which users can write routines are found.
    pub fn named(name: &str) -> Option<Language> {
        let mut all = [Language::Sql, Language::PlPgSql].into_iter();
        all.find(|language| language.name() == name)
    }
}

/// How a routine's body was written: as a quoted string, with `RETURN`, or with `BEGIN ATOMIC`. An unquoted body is
/// stored with its names resolved. `RETURN x` is stored as `SELECT x`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    Quoted,
    Return,
    Atomic,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Parameter {
    pub name: Option<String>,
    pub mode: Mode,
    pub declared: Declared,
    /// The parameter's default, as an SQL expression with resolved names.
    pub default: Option<String>,
}

/// A type as written in a definition, such as a parameter or return type in `CREATE FUNCTION`. A length or precision,
/// like the 10 of `varchar(10)`, is not kept.
#[derive(Clone, PartialEq, Debug)]
pub enum Declared {
    /// A built-in type, such as `integer` or `text`.
    Is(DataType),
    /// A user-defined type or a table's row type. Only its name is stored, because its definition can be altered.
    /// The name is looked up for each call site of the routine.
    Named {
        name: RelationName,
        is_array: bool,
    },
    Polymorphic(Polymorphic),
}

impl Declared {
    pub fn is(&self, data_type: DataType) -> bool {
        *self == Declared::Is(data_type)
    }
}

/// A polymorphic type such as `anyelement`, which is resolved from the arguments of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Polymorphic {
    /// Whether this type belongs to the `anycompatible` family, whose arguments are cast to a common type. If false, it
    /// belongs to the `anyelement` family, whose arguments must already agree in type.
    pub is_compatible: bool,
    pub shape: Shape,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    Element,
    Array,
    NonArray,
    Enum,
    Range,
    Multirange,
}

/// Name, OID, whether it is compatible, and shape.
const POLYMORPHIC: [(&str, u32, bool, Shape); 11] = [
    ("anyelement", 2283, false, Shape::Element),
    ("anyarray", 2277, false, Shape::Array),
    ("anynonarray", 2776, false, Shape::NonArray),
    ("anyenum", 3500, false, Shape::Enum),
    ("anyrange", 3831, false, Shape::Range),
    ("anymultirange", 4537, false, Shape::Multirange),
    ("anycompatiblerange", 5080, true, Shape::Range),
    ("anycompatiblemultirange", 4538, true, Shape::Multirange),
    ("anycompatible", 5077, true, Shape::Element),
    ("anycompatiblearray", 5078, true, Shape::Array),
    ("anycompatiblenonarray", 5079, true, Shape::NonArray),
];

impl Shape {
    pub fn is_of_ranges(self) -> bool {
        matches!(self, Shape::Range | Shape::Multirange)
    }
}

impl Polymorphic {
    pub fn named(name: &str) -> Option<Polymorphic> {
        let &(_, _, is_compatible, shape) = POLYMORPHIC.iter().find(|row| row.0 == name)?;
        Some(Polymorphic {
            is_compatible,
            shape,
        })
    }

    /// Returns the element type of this polymorphic array type, such as `anyelement` for `anyarray`.
    pub fn element(self) -> Polymorphic {
        let shape = Shape::Element;
        Polymorphic { shape, ..self }
    }

    /// Returns the name and the OID of the type.
    pub fn identity(self) -> (&'static str, u32) {
        let mut all = POLYMORPHIC.iter();
        let found = all.find(|row| (row.2, row.3) == (self.is_compatible, self.shape));
        found.map_or(("", 0), |row| (row.0, row.1))
    }
}

/// The attributes of a routine that `ALTER FUNCTION` can change.
#[derive(Clone, PartialEq, Debug)]
pub struct Attributes {
    pub volatility: Volatility,
    pub is_strict: bool,
    pub is_security_definer: bool,
    /// The routine's `SET` options: each setting's name, and the value that it has while the routine runs.
    pub settings: Vec<(String, String)>,
    /// Whether the routine is declared `LEAKPROOF`. Like `parallel`, `cost` and `rows`, this is a hint for PostgreSQL's
    /// planner, and is only stored.
    pub is_leakproof: bool,
    pub parallel: Parallel,
    pub cost: Option<f32>,
    pub rows: Option<f32>,
    /// The definition of an aggregate. `None` for a function or a procedure.
    pub aggregate: Option<aggregate::UserAggregate>,
    /// The definition of an operator, a cast or a rule.
    pub indirect: Option<indirect::Indirect>,
}

impl Default for Attributes {
    fn default() -> Attributes {
        Attributes {
            volatility: Volatility::Volatile,
            is_strict: false,
            is_security_definer: false,
            settings: Vec::new(),
            is_leakproof: false,
            parallel: Parallel::Unsafe,
            cost: None,
            rows: None,
            aggregate: None,
            indirect: None,
        }
    }
}

/// The catalog objects that a function or procedure depends on, because its parameter defaults or its body refer to
/// them. A body that is written as a string (`AS $$ … $$`) creates no dependencies.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Requires {
    pub relations: Vec<RelationName>,
    pub routines: Vec<CollectionId>,
}

/// What the binder has derived for a [`Callee`]. It lasts as long as the plan. A copy starts empty, because it may be changed.
#[derive(Default)]
pub struct Compiled(OnceLock<Arc<dyn Any + Send + Sync>>);

impl Compiled {
    /// Returns a cache with the same content, for a copy whose body and types stay the same.
    pub fn shared(&self) -> Compiled {
        Compiled(self.0.clone())
    }

    pub fn get_or_try<T: Any + Send + Sync>(
        &self,
        make: impl FnOnce() -> Result<T>,
    ) -> Result<Arc<T>> {
        let compiled = match self.0.get() {
            Some(compiled) => compiled,
            None => {
                let made = Arc::new(make()?);
                self.0.get_or_init(|| made)
            }
        };
        let compiled = compiled.clone().downcast();
        compiled.map_err(|_| Failure::internal("a routine was compiled in two forms"))
    }
}

impl Clone for Compiled {
    fn clone(&self) -> Compiled {
        Compiled::default()
    }
}

impl PartialEq for Compiled {
    fn eq(&self, _: &Compiled) -> bool {
        true
    }
}

impl fmt::Debug for Compiled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Compiled")
    }
}

impl Routine {
    pub fn inputs(&self) -> impl Iterator<Item = &Parameter> + Clone {
        self.parameters.iter().filter(|p| p.mode.is_input())
    }

    pub fn outputs(&self) -> impl Iterator<Item = &Parameter> + Clone {
        self.parameters.iter().filter(|p| p.mode.is_output())
    }

    /// Returns the routine's name with its argument types, which is unique among its overloads.
    pub fn key(&self) -> RelationName {
        let types: Vec<String> = self.inputs().map(|p| p.declared.to_string()).collect();
        let (name, types) = (&self.name, types.join(","));
        name.beside(match self.kind {
            RoutineKind::Cast => format!("{name} from {types} to {}", self.returns),
            RoutineKind::Rule => format!("{name} on view {}", self.parameters[0].declared),
            _ => format!("{name}({types})"),
        })
    }

    /// Returns the routine's name and argument types as messages show them: `f(integer,text)`.
    pub fn signature(&self) -> String {
        if self.name.is_temporary() {
            self.key().to_string()
        } else {
            self.key().wanted()
        }
    }

    pub fn is_trigger(&self) -> bool {
        self.returns.is(TRIGGER)
    }

    pub fn is_volatile(&self) -> bool {
        self.attributes.volatility == Volatility::Volatile
    }

    pub fn is_immutable(&self) -> bool {
        self.attributes.volatility == Volatility::Immutable
    }

    pub fn is_polymorphic(&self) -> bool {
        let is_it = |p: &Parameter| matches!(p.declared, Declared::Polymorphic(_));
        self.inputs().any(is_it)
    }

    /// Returns the routine's OID in `pg_proc`.
    pub fn oid(&self) -> i64 {
        crate::oid::collection_oid(self.id)
    }

    /// Returns the SQL texts of the routine whose names were resolved when it was created. These are the parameter
    /// defaults, and the body unless it is written as a string (`AS $$ … $$`).
    pub fn bound_texts(&self) -> impl Iterator<Item = &str> {
        let parameters = self.parameters.iter();
        let defaults = parameters.filter_map(|parameter| parameter.default.as_deref());
        defaults.chain((self.form != Form::Quoted).then_some(&*self.source))
    }

    /// Returns the tables, views and types that this function or procedure depends on through its signature or its body. A
    /// body that is written as a string (`AS $$ … $$`) does not count.
    pub fn required_relations(&self) -> impl Iterator<Item = &RelationName> {
        let parameters = self.parameters.iter().map(|p| &p.declared);
        let named = parameters
            .chain([&self.returns])
            .chain(self.attributes.aggregate.iter().map(|own| &own.state))
            .filter_map(|declared| match declared {
                // The relations of the system never change.
                Declared::Named { name, .. } => Some(name).filter(|name| {
                    ![crate::name::PG_CATALOG, crate::name::INFORMATION_SCHEMA]
                        .contains(&name.schema())
                }),
                _ => None,
            });
        named.chain(&self.requires.relations)
    }

    /// Returns the parsed statements of a routine that is written in SQL.
    pub fn statements(&self) -> Result<Arc<Vec<Arc<Parsed>>>> {
        let parse = || {
            Ok(parse::parse(&self.source)?
                .into_iter()
                .map(Arc::new)
                .collect())
        };
        self.compiled.get_or_try(parse)
    }
}

/// What makes a call. It matters only in a restricted session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallOrigin {
    /// The text of a statement.
    Statement,
    /// A definition that an owner has written, such as a trigger or a check.
    Definition,
    /// A condition that hides rows, inside `try`. The call may be for a hidden row, so the client must not notice it.
    HidingCondition,
    /// The query of a view that hides rows or columns. The client gets no notices of the call, and no text of its errors.
    View,
}

/// A routine (function or procedure), with the concrete parameter and return types that it has at one call site.
#[derive(Clone)]
pub struct Callee {
    pub routine: Arc<Routine>,
    /// The type of each parameter of the routine, in declared order, as resolved for this call.
    pub parameters: Vec<DataType>,
    /// The type of the result. For a set-returning function it is the type of one row, and for a procedure the row type of
    /// its output parameters.
    pub returns: DataType,
    /// The names and types of the fields, if the routine returns a row. Empty for a scalar, and for a record with
    /// unknown fields.
    pub columns: Vec<(String, DataType)>,
    /// The name of the collation of the arguments, unless that is the default. The parameters and variables get it.
    pub collation: Option<String>,
    /// The owner of the domain whose constraint or default makes this call, unless that is a superuser.
    pub domain_owner: Option<nodedb_types::RoleId>,
    pub origin: CallOrigin,
    /// Whether a trigger, a policy, a default or a check of a table makes the call. It matters only in a restricted session.
    pub is_of_rule: bool,
    /// A cache of the routine's body, compiled for the types of this call site.
    pub compiled: Compiled,
}

impl Callee {
    pub fn of_trigger(routine: Arc<Routine>) -> Callee {
        Callee {
            routine,
            parameters: Vec::new(),
            returns: TRIGGER,
            columns: Vec::new(),
            collation: None,
            domain_owner: None,
            origin: CallOrigin::Definition,
            is_of_rule: true,
            compiled: Compiled::default(),
        }
    }

    /// Returns the names and types of the called routine's input parameters. An unnamed parameter has an empty name.
    pub fn inputs(&self) -> impl Iterator<Item = (&str, DataType)> {
        let all = self.routine.parameters.iter().zip(&self.parameters);
        let inputs = all.filter(|(parameter, _)| parameter.mode.is_input());
        inputs.map(|(parameter, actual)| (parameter.name.as_deref().unwrap_or_default(), *actual))
    }

    pub fn returns_void(&self) -> bool {
        self.returns == VOID
    }
}

impl fmt::Debug for Callee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.routine.signature())
    }
}

/// The target of a `CALL` statement: the procedure, and which arguments belong to its output parameters. The argument
/// values are not stored here; the statement's plan computes them.
#[derive(Debug)]
pub struct ProcedureCall {
    pub callee: Arc<Callee>,
    /// For each output parameter of the procedure, the position of its argument in the `CALL` statement. An entry is `None`
    /// if the `CALL` gives no argument for that parameter.
    pub outputs: Vec<Option<usize>>,
}

/// A stream of the rows that one call of a set-returning function produces, in chunks.
pub type Pieces = futures::stream::BoxStream<'static, Result<Vec<Value>>>;

/// Creates the 0A000 error for calling a routine in a place that cannot wait for the session to run it, such as the
/// filter of a change stream. The message contains "calling function", the routine's signature, and then `place`.
pub fn not_callable(callee: &Callee, place: &str) -> Failure {
    let signature = callee.routine.signature();
    Failure::unsupported(format!("calling function {signature} {place}")).with_hint(
        "Only a function in SQL whose body is one expression, without a subquery, can be called here.",
    )
}
