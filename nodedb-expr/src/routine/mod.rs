//! Functions and procedures that users define, and the port through which a query calls them.
//!
//! A [`Routine`] is a definition of the catalog. The binder picks one for a call and resolves its types, which gives a
//! [`Callee`]. A simple function in SQL is then inlined. Any other call is sent to the session through [`Routines`],
//! because its body may run statements.

mod event;
mod internal;
pub mod library;
mod options;
pub mod plpgsql;
mod text;

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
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

/// A function or a procedure.
#[derive(Clone, PartialEq, Debug)]
pub struct Routine {
    pub id: CollectionId,
    pub name: RelationName,
    pub kind: RoutineKind,
    pub language: Language,
    pub source: String,
    pub form: Form,
    /// In their order, followed by the columns of `RETURNS TABLE`.
    pub parameters: Vec<Parameter>,
    /// With output parameters: the type of the only one, or `record`.
    pub returns: Declared,
    pub returns_set: bool,
    pub attributes: Attributes,
    pub requires: Requires,
    pub access: Access,
    pub comments: Comments,
    pub compiled: Compiled,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Language {
    Sql,
    PlPgSql,
    /// A built-in function that needs the session.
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

    /// One in which users can write routines.
    pub fn named(name: &str) -> Option<Language> {
        let mut all = [Language::Sql, Language::PlPgSql].into_iter();
        all.find(|language| language.name() == name)
    }
}

/// How a body was written. One that is not quoted is stored with resolved names, and `RETURN` as `SELECT`.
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
    /// An expression with resolved names.
    pub default: Option<String>,
}

/// The type of a parameter or a result. It has no length or precision.
#[derive(Clone, PartialEq, Debug)]
pub enum Declared {
    /// A built-in type.
    Is(DataType),
    /// A type of the catalog, or the rows of a table. It can be altered, so it is looked up for each call site.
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

/// A type that follows from the arguments of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Polymorphic {
    /// Arguments are converted to a common type. Otherwise they must have the same.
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

    /// The type of the elements of an array.
    pub fn element(self) -> Polymorphic {
        let shape = Shape::Element;
        Polymorphic { shape, ..self }
    }

    /// Its name and its OID.
    pub fn identity(self) -> (&'static str, u32) {
        let mut all = POLYMORPHIC.iter();
        let found = all.find(|row| (row.2, row.3) == (self.is_compatible, self.shape));
        found.map_or(("", 0), |row| (row.0, row.1))
    }
}

/// What `ALTER FUNCTION` can change.
#[derive(Clone, PartialEq, Debug)]
pub struct Attributes {
    pub volatility: Volatility,
    pub is_strict: bool,
    pub is_security_definer: bool,
    /// Settings and the values that they have during a call.
    pub settings: Vec<(String, String)>,
    /// This and the following ones are hints for PostgreSQL's planner. They are only stored.
    pub is_leakproof: bool,
    pub parallel: Parallel,
    pub cost: Option<f32>,
    pub rows: Option<f32>,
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
        }
    }
}

/// What the defaults and an unquoted body name. A quoted body depends on nothing.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Requires {
    pub relations: Vec<RelationName>,
    pub routines: Vec<CollectionId>,
}

/// The parsed body, which all sessions share. A copy of a routine begins without it, since the copy may be changed.
#[derive(Default)]
pub struct Compiled(OnceLock<Arc<dyn Any + Send + Sync>>);

impl Compiled {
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

    /// Its name with its argument types, which is unique among its overloads.
    pub fn key(&self) -> RelationName {
        let types: Vec<String> = self.inputs().map(|p| p.declared.to_string()).collect();
        self.name
            .beside(format!("{}({})", self.name, types.join(",")))
    }

    /// The same as messages show it: `f(integer,text)`.
    pub fn signature(&self) -> String {
        match self.name.is_temporary() {
            true => self.key().to_string(),
            false => self.key().wanted(),
        }
    }

    pub fn is_trigger(&self) -> bool {
        self.returns.is(TRIGGER)
    }

    pub fn is_volatile(&self) -> bool {
        self.attributes.volatility == Volatility::Volatile
    }

    pub fn is_polymorphic(&self) -> bool {
        let is_it = |p: &Parameter| matches!(p.declared, Declared::Polymorphic(_));
        self.inputs().any(is_it)
    }

    /// The OID of its row in `pg_proc`.
    pub fn oid(&self) -> i64 {
        crate::oid::collection_oid(self.id)
    }

    /// The SQL texts that were bound when it was created: the defaults of its parameters, and an unquoted body.
    pub fn bound_texts(&self) -> impl Iterator<Item = &str> {
        let parameters = self.parameters.iter();
        let defaults = parameters.filter_map(|parameter| parameter.default.as_deref());
        defaults.chain((self.form != Form::Quoted).then_some(&*self.source))
    }

    /// The tables, views and types that its signature or an unquoted body names.
    pub fn required_relations(&self) -> impl Iterator<Item = &RelationName> {
        let parameters = self.parameters.iter().map(|p| &p.declared);
        let named = parameters
            .chain([&self.returns])
            .filter_map(|declared| match declared {
                Declared::Named { name, .. } => Some(name),
                _ => None,
            });
        named.chain(&self.requires.relations)
    }

    /// The statements of a body in SQL.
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

/// A routine with the types that one call site gives it.
pub struct Callee {
    pub routine: Arc<Routine>,
    /// The type of each of [`Routine::parameters`].
    pub parameters: Vec<DataType>,
    /// The type of the result, or of one row of a set. For a procedure, the row of its output parameters.
    pub returns: DataType,
    /// The fields that a result must have. Empty for a scalar, and for a record of unknown shape.
    pub columns: Vec<(String, DataType)>,
    /// What the language has prepared for these types.
    pub compiled: Compiled,
}

impl Callee {
    pub fn of_trigger(routine: Arc<Routine>) -> Callee {
        Callee {
            routine,
            parameters: Vec::new(),
            returns: TRIGGER,
            columns: Vec::new(),
            compiled: Compiled::default(),
        }
    }

    /// The names and types of the input parameters. A name may be empty.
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

/// What a `CALL` runs. The statement's plan gives the arguments.
#[derive(Debug)]
pub struct ProcedureCall {
    pub callee: Arc<Callee>,
    /// For each output parameter, the position of its argument in the statement, if it has one.
    pub outputs: Vec<Option<usize>>,
}

/// The rows of one call, a piece at a time.
pub type Pieces = futures::stream::BoxStream<'static, Result<Vec<Value>>>;

/// Runs routines for one statement. The session implements it.
pub trait Routines: Send + Sync {
    /// Calls a function once for each list of arguments, in order. Returns the results, or the rows of all sets.
    fn call(
        &self,
        callee: &Arc<Callee>,
        arguments: Vec<Vec<Value>>,
    ) -> BoxFuture<'static, Result<Vec<Value>>>;

    /// Makes one call of a function that returns a set. Its rows come in pieces, as they are asked for.
    fn open(
        &self,
        callee: &Arc<Callee>,
        arguments: Vec<Value>,
    ) -> BoxFuture<'static, Result<Pieces>> {
        let rows = self.call(callee, vec![arguments]);
        Box::pin(async move { Ok(Box::pin(futures::stream::once(rows)) as Pieces) })
    }
}

/// The 0A000 for a call in a place that cannot wait for the session.
pub fn not_callable(callee: &Callee, place: &str) -> Failure {
    let signature = callee.routine.signature();
    Failure::unsupported(format!("calling function {signature} {place}")).with_hint(
        "Only a function in SQL whose body is one expression, without a subquery, can be called here.",
    )
}
