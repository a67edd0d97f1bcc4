//! Calls of functions, procedures and trigger functions: their arguments, and the cache of compiled bodies.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_expr::routine::{Callee, Declared, Routine, plpgsql};
use nodedb_query::plans::cache_bytes_max;
use nodedb_sql::plpgsql::Body;
use nodedb_transaction::node::Worker;
use nodedb_transaction::transaction::routine_calls::{Invocation, Returned, TriggerData};
use nodedb_types::name::{SearchPath, Sought};
use nodedb_types::{CollectionId, DataType, Failure, Result, RoleId, budget};

use super::compiled::{Compiled, VariableType};
use super::machine::Machine;
use super::result::Output;
use super::trigger;
use crate::session::Session;

/// The compiled bodies of one worker, by routine and by the table of a trigger.
#[derive(Default)]
pub(super) struct Cache {
    entries: RefCell<HashMap<Key, Vec<Entry>>>,
    /// The bytes that were added since all entries were counted.
    added_bytes: Cell<usize>,
}

impl Cache {
    pub(super) fn of(worker: &Worker) -> Result<&Cache> {
        let cache = worker.routines.get_or_init(|| Box::new(Cache::default()));
        (cache.downcast_ref()).ok_or_else(|| Failure::internal("another cache of routines"))
    }

    /// Notes a new body, or a plan that a running body has added. Empties the cache if it has become too large.
    pub(super) fn grow(&self, bytes: usize) {
        self.added_bytes.update(|sum| sum + bytes);
        if self.added_bytes.get() > cache_bytes_max() / 8 {
            self.added_bytes.set(0);
            let mut entries = self.entries.borrow_mut();
            let sizes = entries
                .values()
                .flatten()
                .map(|own| own.body_bytes + own.code.bytes());
            if sizes.sum::<usize>() > cache_bytes_max() {
                entries.clear();
            }
        }
    }
}

type Key = (CollectionId, Option<CollectionId>);

/// Most entries for one routine and table. They differ in argument types, role or search path.
const VARIANTS_MAX: usize = 16;

/// A compiled body, and what it is valid for.
struct Entry {
    code: Rc<Compiled>,
    /// The memory of the syntax tree, which the entry keeps from being evicted.
    body_bytes: usize,
    parameters: Vec<DataType>,
    returns: DataType,
    collation: Option<String>,
    catalog_version: u64,
    role: RoleId,
    path: Arc<SearchPath>,
}

/// Runs a PL/pgSQL routine. The caller must first call [`Session::enter_routine`].
pub(in crate::session) async fn run_plpgsql(
    session: &mut Session,
    call: Invocation,
    may_commit: bool,
) -> Result<Returned> {
    let Invocation {
        callee,
        arguments,
        trigger,
        ..
    } = call;
    let body = match budget::attempt(|| plpgsql::body(&callee.routine)) {
        Some(body) => body?,
        None => {
            let routine = callee.routine.clone();
            Box::pin(session.prepare_aside(move || plpgsql::body(&routine)))
                .await?
                .0
        }
    };
    let code = compiled(session, &callee, body, trigger.as_ref())?;
    let mut machine = Machine::new(session, &code, may_commit)?;
    let casting = |failure: Failure| {
        let name = &code.name;
        failure.with_context(format!(
            "PL/pgSQL function {name} while casting return value to function's return type"
        ))
    };
    if let Some(mut data) = trigger {
        machine.set_trigger(&mut data)?;
        let operand = machine.run().await?;
        return machine
            .trigger_result(operand, data)
            .map(Returned::Trigger)
            .map_err(casting);
    }
    let inputs = callee
        .routine
        .parameters
        .iter()
        .enumerate()
        .filter(|(_, p)| p.mode.is_input());
    for ((slot, _), value) in inputs.zip(arguments) {
        machine.frame.set(slot, value, machine.session.style())?;
    }
    machine.output = Some(Output::new(&callee));
    let operand = machine.run().await?;
    machine.result(operand).await.map_err(casting)
}

/// The body with the types of one call site, from the worker's cache if it is there.
fn compiled(
    session: &Session,
    callee: &Callee,
    body: Arc<Body>,
    trigger: Option<&TriggerData>,
) -> Result<Rc<Compiled>> {
    let cache = Cache::of(&session.worker)?;
    let key = (callee.routine.id, trigger.map(|data| data.table.id));
    let (catalog_version, info) = (session.catalog_version(), &session.info);
    let tables = || {
        trigger
            .iter()
            .flat_map(|data| &data.tables)
            .map(|table| &table.name)
    };
    let fits = |entry: &&Entry| {
        Arc::ptr_eq(&entry.code.body, &body)
            && (entry.catalog_version, entry.role, entry.returns)
                == (catalog_version, info.role, callee.returns)
            && entry.parameters == callee.parameters
            && entry.collation == callee.collation
            && entry.path == info.inputs.path
            && entry.code.tables.iter().map(|table| &table.0).eq(tables())
    };
    if let Some(entry) = (cache.entries)
        .borrow()
        .get(&key)
        .and_then(|all| all.iter().find(fits))
    {
        return Ok(entry.code.clone());
    }
    let code = Rc::new(compile(session, callee, body, trigger)?);
    let body_bytes = callee.routine.compiled.bytes();
    let mut entries = cache.entries.borrow_mut();
    let variants = entries.entry(key).or_default();
    if variants.len() >= VARIANTS_MAX {
        variants.remove(0);
    }
    variants.push(Entry {
        code: code.clone(),
        body_bytes,
        parameters: callee.parameters.clone(),
        returns: callee.returns,
        collation: callee.collation.clone(),
        catalog_version,
        role: info.role,
        path: info.inputs.path.clone(),
    });
    drop(entries);
    cache.grow(body_bytes + code.bytes());
    Ok(code)
}

fn compile(
    session: &Session,
    callee: &Callee,
    body: Arc<Body>,
    trigger: Option<&TriggerData>,
) -> Result<Compiled> {
    let routine = &callee.routine;
    let mut given: Vec<_> = callee
        .parameters
        .iter()
        .copied()
        .map(VariableType::of)
        .collect();
    if matches!(routine.returns, Declared::Polymorphic(_)) {
        given.push(VariableType::of(callee.returns));
    }
    let mut tables = Vec::new();
    if let Some(data) = trigger {
        let row = nodedb_types::datatype::RowType::of_table(&data.table)?;
        given.extend(trigger::variable_types(DataType::Record(row)));
        tables.extend(data.tables.iter().map(|table| (table.name.clone(), row)));
    }
    let mut code = Compiled::new(
        session,
        body,
        shown_signature(session, routine),
        given,
        Some(callee),
    )?;
    code.tables = tables;
    Ok(code)
}

/// A routine as a context names it: without its schema if that is on the search path.
fn shown_signature(session: &Session, routine: &Routine) -> String {
    if session
        .catalog()
        .names()
        .searches(Sought::Other, routine.name.schema())
    {
        routine.key().to_string()
    } else {
        routine.signature()
    }
}
