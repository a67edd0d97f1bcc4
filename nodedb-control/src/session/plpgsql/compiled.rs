//! A parsed body with the types of its variables, and the plans of its statements.
//!
//! A statement is prepared when it is first reached, and again when the catalog, the role, the search path or the fields
//! of a record that it names have changed.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::simple::SimpleExpression;
use nodedb_expr::routine::Callee;
use nodedb_query::plans::Prepared;
use nodedb_query::plpgsql::{
    column_type, declared_collation, named_type, parameter_domains, row_type,
};
use nodedb_query::{BindContext, Variable, no_record_field};
use nodedb_sql::parse::Parsed;
use nodedb_sql::plpgsql::{
    Action, Body, Declaration, INITIALIZATION, Slot, Type, compilation_context,
};
use nodedb_types::datatype::{Declared, Field, Pin, RowType};
use nodedb_types::{DataType, Failure, Result, SessionId};

use crate::session::Session;

/// What a variable or a statement without a plan takes, about, bytes.
const ITEM_BYTES: usize = 1 << 10;

/// A row type together with its list of fields.
pub(super) struct Layout {
    pub of: RowType,
    pub fields: Arc<[Field]>,
    /// Whether the row type has a name, and a field with a domain.
    pub has_domain: bool,
    _pin: Option<Pin>,
}

impl Layout {
    pub fn new(of: RowType) -> Rc<Layout> {
        Rc::new(Layout {
            of,
            has_domain: DataType::Record(of).has_domain_attribute(),
            _pin: DataType::Record(of).pin(),
            fields: of.fields().unwrap_or_default(),
        })
    }

    pub fn of_columns(columns: &[ResultColumn]) -> Result<Rc<Layout>> {
        ResultColumn::row_type(columns).map(Layout::new)
    }

    pub fn types(&self) -> Vec<DataType> {
        self.fields.iter().map(|field| field.data_type).collect()
    }

    pub fn position(&self, name: &str) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }
}

/// The resolved type of a variable.
#[derive(Clone)]
pub(super) enum VariableType {
    Scalar(DataType),
    /// A type whose values must be checked or looked up when they are assigned. Each assignment runs a SQL statement that
    /// casts the value.
    Cast(Rc<CastType>),
    Row(Rc<Layout>),
    /// The type `record`: a row that takes its fields from the value last assigned to it.
    Record,
    /// A scalar that takes its type from the value last assigned to it, such as the operand of a `CASE`.
    Operand,
}

/// The parts of a variable's declaration that its [`VariableType`] lacks.
#[derive(Clone, Default)]
pub(super) struct Attributes {
    /// The domain that assigned values are checked against. A [`VariableType::Cast`] needs none.
    pub domain: Option<Declared>,
    /// The name of the collation, unless that is the default.
    pub collation: Option<String>,
}

pub(super) struct CastType {
    pub data_type: DataType,

    /// The statement `SELECT CAST($1 AS type)`, which converts values for assignment to a PL/pgSQL variable of this type.
    pub statement: Arc<Parsed>,
}

impl VariableType {
    pub fn of(data_type: DataType) -> VariableType {
        match data_type {
            DataType::Record(of) if of == RowType::ANY => VariableType::Record,
            DataType::Record(of) => VariableType::Row(Layout::new(of)),
            other => VariableType::Scalar(other),
        }
    }

    fn pin(&self) -> Option<Pin> {
        match self {
            VariableType::Scalar(data_type) => data_type.pin(),
            VariableType::Cast(cast) => cast.data_type.pin(),
            _ => None,
        }
    }
}

/// The cached plan of one SQL statement or expression in a PL/pgSQL body.
pub(super) struct Plan {
    pub prepared: Rc<Prepared>,
    pub simple: Option<SimpleExpression>,
    /// The row type of the statement's result, if it returns rows.
    pub layout: Option<Rc<Layout>>,
    /// For each PL/pgSQL variable whose type can change, such as a `record`: its slot, and its type when the statement was
    /// planned. The plan is valid only for these types.
    pub shapes: Vec<(Slot, DataType)>,
    /// If set, only this session may reuse the cached plan. That is the case if the statement reads catalog tables, whose
    /// contents can depend on the session's settings.
    pub session: Option<SessionId>,
    /// The value of the routine's invalidation counter (`Compiled::next_epoch`) when this cached plan was last found valid.
    /// As long as the counter has that value, the plan is used without another check.
    pub checked: Cell<u64>,
}

/// A PL/pgSQL body that is ready to run. The sessions of a worker share it.
pub(super) struct Compiled {
    pub body: Arc<Body>,
    /// The name of the routine as error contexts show it.
    pub name: String,
    pub types: Vec<VariableType>,
    pub attributes: Vec<Attributes>,
    pub plans: Vec<RefCell<Option<Rc<Plan>>>>,
    /// The transition tables of a trigger. They are stored in the variable slots that follow the routine's own variables.
    pub tables: Vec<(Arc<str>, RowType)>,
    epochs: Cell<u64>,
    _pins: Vec<Pin>,
}

impl Compiled {
    /// Compiles a parsed PL/pgSQL body by resolving the declared types of its variables. `given` has the types of the
    /// predefined variables, such as the parameters and a trigger's `NEW`. These come first in the body's variable list.
    pub fn new(
        session: &Session,
        body: Arc<Body>,
        name: String,
        given: Vec<VariableType>,
        callee: Option<&Callee>,
    ) -> Result<Compiled> {
        let context = BindContext {
            catalog: session.session_catalog(session.catalog()),
            session: &session.info,
            text: "",
        };
        let collation = callee.and_then(|own| own.collation.as_ref());
        let mut domains = callee
            .map(|own| parameter_domains(&own.routine, &context))
            .unwrap_or_default()
            .into_iter();
        let mut known = Vec::from_iter(given.into_iter().map(|of| {
            (
                of,
                Attributes {
                    domain: domains.next().flatten(),
                    collation: collation.cloned(),
                },
            )
        }));
        for variable in &body.variables[known.len()..] {
            let resolved = resolve(variable, collation, &known, &context).map_err(|failure| {
                let plain = name.split('(').next().unwrap_or_default();
                let line = compilation_context(plain, variable.line);
                failure.without_position().with_context(line)
            });
            known.push(resolved?);
        }
        let (types, attributes): (Vec<_>, Vec<_>) = known.into_iter().unzip();
        Ok(Compiled {
            plans: body.sql.iter().map(|_| RefCell::default()).collect(),
            _pins: types.iter().filter_map(VariableType::pin).collect(),
            body,
            name,
            types,
            attributes,
            tables: Vec::new(),
            epochs: Cell::new(0),
        })
    }

    /// Whether an assignment to the variable in `slot` may need a statement that casts or checks the value.
    #[inline]
    pub fn is_checked(&self, slot: Slot) -> bool {
        match &self.types[slot] {
            VariableType::Cast(_) => true,
            VariableType::Row(layout) => layout.has_domain,
            _ => self.attributes[slot].domain.is_some(),
        }
    }

    /// Returns the name of a variable's collation. The operand of a `CASE` has that of its expression, once that has a plan.
    pub fn collation_of(&self, slot: Slot) -> Option<String> {
        if !matches!(self.types[slot], VariableType::Operand) {
            return self.attributes[slot].collation.clone();
        }
        let plan = self.body.steps.iter().find_map(|step| match &step.action {
            Action::Assign(target, id) if target.slot == slot => self.plans[*id].borrow().clone(),
            _ => None,
        })?;
        plan.layout.as_ref()?.fields.first()?.collation.clone()
    }

    /// The approximate memory of the compiled body and its plans, in bytes.
    pub fn bytes(&self) -> usize {
        let plans = self
            .plans
            .iter()
            .filter_map(|plan| Some(plan.borrow().as_ref()?.prepared.kept_bytes()));
        plans.sum::<usize>() + (1 + self.plans.len() + self.types.len()) * ITEM_BYTES
    }

    /// Returns one variable for each transition table (`OLD TABLE`, `NEW TABLE`) of the trigger, so that the SQL in the
    /// trigger function can refer to it. The variables get consecutive slot numbers, beginning with `first`.
    pub fn table_variables(&self, first: Slot) -> impl Iterator<Item = Variable> {
        let all = self.tables.iter().zip(first..);
        all.map(|((name, rows), slot)| Variable::transition_table(name, slot, *rows))
    }

    /// Advances and returns the counter that invalidates this routine's cached plans. A running call takes a new value
    /// whenever its plans may have become outdated. Each plan is then validated again before its next use.
    pub fn next_epoch(&self) -> u64 {
        self.epochs.set(self.epochs.get() + 1);
        self.epochs.get()
    }

    /// Returns the `CONTEXT` line for an error in the body's step with index `step`, such as
    /// "PL/pgSQL function f() line 3 at RETURN".
    pub fn context(&self, step: usize) -> String {
        let (name, step) = (&self.name, &self.body.steps[step]);
        match (step.line, step.what) {
            (0, _) => format!("PL/pgSQL function {name}"),
            (line, INITIALIZATION) => {
                format!("PL/pgSQL function {name} line {line} during {INITIALIZATION}")
            }
            (line, what) => format!("PL/pgSQL function {name} line {line} at {what}"),
        }
    }
}

/// Resolves the declaration of a variable. `of_call` is the collation of the call's arguments, and `known` has the
/// variables before this one.
fn resolve(
    variable: &Declaration,
    of_call: Option<&String>,
    known: &[(VariableType, Attributes)],
    context: &BindContext<'_>,
) -> Result<(VariableType, Attributes)> {
    let declared = declared_collation(variable, context)?;
    let mut attributes = Attributes {
        domain: None,
        collation: of_call.or(declared.as_ref()).cloned(),
    };
    let mut like_field = |field: Field| {
        attributes.domain = field.domain.map(|_| field.declared());
        attributes.collation = field.collation;
        VariableType::of(field.data_type)
    };
    let of = match &variable.data_type {
        Type::Given => return Err(Failure::internal("a parameter without a type")),
        Type::Known(data_type) => VariableType::Scalar(*data_type),
        Type::Record => VariableType::Record,
        Type::Operand => VariableType::Operand,
        Type::Named(written) => match named_type(written, context)? {
            (data_type, None) => VariableType::of(data_type),
            (data_type, Some(cast)) => VariableType::Cast(Rc::new(CastType {
                data_type,

                statement: Arc::new(cast.statement()?),
            })),
        },
        Type::OfVariable(slot, None) => {
            attributes = known[*slot].1.clone();
            known[*slot].0.clone()
        }
        Type::OfVariable(slot, Some(field)) => {
            let found = match &known[*slot].0 {
                VariableType::Row(layout) => {
                    layout.position(field).map(|at| layout.fields[at].clone())
                }
                _ => None,
            };
            like_field(found.ok_or_else(|| no_record_field("variable", field))?)
        }
        Type::RowOf(table) => VariableType::Row(Layout::new(row_type(table, context)?)),
        Type::OfColumn(table, column) => like_field(column_type(table, column, context)?),
    };
    if variable.collation.is_some() {
        attributes.collation = declared;
    }
    Ok((of, attributes))
}
