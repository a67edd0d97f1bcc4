//! End users in the binder: `auth.uid()` and `auth.jwt()`, and the allow lists of [`crate::restricted`] (S4).
//!
//! Each check here is called where the binder checks the privilege on the same thing. A table's policies, defaults and checks
//! are exempt, and so is the text of a view with its owner's rights, which must itself be open.

use std::sync::Arc;

use nodedb_expr::catalog::Registry;
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::{Argument, Function, Kernel, Returns, auth};
use nodedb_expr::oid::sequence_of_oid;
use nodedb_expr::rel::{Rel, Scan};
use nodedb_expr::routine::{CallOrigin, Language, Routine};
use nodedb_planner::relational::fail_closed::FailClosed;
use nodedb_types::access::Part;
use nodedb_types::schema::View;
use nodedb_types::trigger::Timing;
use nodedb_types::{Collection, CollectionId, DataType, RelationName, Result, Value};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::permit::Relation;
use super::{Binder, policy, record};
use crate::restricted::{self, closed, refused};

/// What the statement of a restricted session names in its own text.
#[derive(Clone, Default)]
pub(super) struct DirectUses {
    pub has_relations: bool,
    pub routines: Vec<RelationName>,
}

/// Stands for a lookup in the catalog that a restricted session may not make.
static NO_LOOKUP: Function = Function::new(
    "no_lookup",
    &[Argument::Any],
    Returns::Same,
    Kernel::Access(|_, _| Err(refused("looking up the name of an object"))),
    "",
);

/// Whether the allow lists apply to the text that is being bound.
pub(super) fn is_restricted(binder: &Binder<'_>) -> bool {
    let source = &binder.source;
    binder.context.session.inputs.is_restricted
        && source.guarding.is_empty()
        && !source.is_of_table
        && source
            .view
            .as_ref()
            .is_none_or(|view| view.options.is_invoker())
}

/// Whether the statement's conditions must not be evaluated on rows that a view leaves out. In a restricted session that
/// holds for every view with its owner's rights, because an error could show such a row.
pub(super) fn is_barrier(binder: &Binder<'_>, view: &View) -> bool {
    view.options.is_barrier()
        || binder.context.session.inputs.is_restricted && !view.options.is_invoker()
}

/// Whether the text that is being bound belongs to something that an owner has written, at any depth.
pub(super) fn is_in_definition(binder: &Binder<'_>) -> bool {
    let source = &binder.source;
    source.is_in_definition || source.is_of_table || !source.guarding.is_empty()
}

/// Whether the conditions that hide rows from the text that is being bound must not fail. Inside a definition they may,
/// because missing rows could make it allow too much. The outermost policy or view is rewritten as a whole.
fn fails_closed(binder: &Binder<'_>) -> bool {
    let inputs = &binder.context.session.inputs;
    inputs.is_restricted && !inputs.is_in_definition && !is_in_definition(binder)
}

/// Returns a condition that hides rows as the session must test it. In a restricted session it rejects a row instead of
/// failing, because an error would show that a hidden row satisfies the client's conditions (S1).
pub(super) fn hiding_condition(binder: &mut Binder<'_>, condition: Expr) -> Expr {
    if fails_closed(binder) {
        FailClosed(&mut || binder.column_id()).condition(condition)
    } else {
        condition
    }
}

/// Whether the text that is being bound can read rows of `table` that the client of a restricted session must not know.
/// That is so in code with its owner's rights, unless the table is open and has no row policies.
pub(super) fn reads_hidden_rows(binder: &Binder<'_>, table: &Collection) -> bool {
    let (inputs, view) = (&binder.context.session.inputs, &binder.source.view);
    let is_trusted = inputs.is_in_trusted_routine()
        || inputs.is_restricted && view.iter().any(|own| !own.options.is_invoker());
    is_trusted && (table.policies.is_enabled || !table.access.opened.contains(&Part::Whole))
}

/// Whether a `SECURITY DEFINER` trigger can put values into a table's new rows that the writer could not read otherwise.
/// `routine` finds a function by its id.
pub fn has_trusted_before_trigger(
    table: &Collection,
    routine: impl Fn(CollectionId) -> Option<Arc<Routine>>,
) -> bool {
    table.triggers.iter().any(|own| {
        own.timing == Timing::Before
            && own.is_per_row
            && routine(own.routine).is_some_and(|own| own.attributes.is_security_definer)
    })
}

/// The function `of_row(value, column)`, whose result is its first argument. SQL text cannot call it.
static OF_ROW: Function = Function::new(
    "of_row",
    &[Argument::Any, Argument::Any],
    Returns::Same,
    Kernel::Row(|values| Ok(values[0].clone())),
    "",
)
.sees_null();

/// Returns a computed column of a security barrier as a write to the table of `scan` must compute it.
///
/// A write has such a column inside its own expressions, above the barrier. The result therefore also reads a column of the
/// table, so that no expression of it moves to the rows of a subquery, or runs ahead of all rows (S1). In a restricted
/// session its errors quote no values, and its functions send no notices.
pub(super) fn barrier_column(binder: &mut Binder<'_>, mut value: Expr, scan: &Scan) -> Expr {
    if fails_closed(binder) {
        value = FailClosed(&mut || binder.column_id()).view_column(value);
    }
    let (table, read) = (&scan.collection, value.columns());
    let is_tied = !value.has_subquery() && read.iter().any(|(id, _)| scan.position(*id).is_some());
    let Some(at) = (table.key.iter().copied().chain(table.kept())).find(|_| !is_tied) else {
        return value;
    };
    let column = Expr::column(scan.columns[at], table.columns[at].data_type);
    Expr::Call {
        function: &OF_ROW,
        returns: value.data_type(),
        arguments: vec![value, column],
    }
}

/// Puts the query of a view behind its security barrier. Its conditions are treated as by [`hiding_condition`]. If it can
/// still fail for a hidden row, none of the statement's conditions pass the barrier.
pub(super) fn behind_barrier(binder: &mut Binder<'_>, mut query: Rel) -> Rel {
    if fails_closed(binder) && !FailClosed(&mut || binder.column_id()).view(&mut query) {
        query = Rel::Limit {
            input: Box::new(query),
            limit: Some(Expr::Constant(Value::Int8(i64::MAX), DataType::Int8)),
            offset: None,
        };
    }
    binder.statement.note_barrier(&query);
    query.barrier()
}

/// Returns what makes the calls in the text that is being bound.
pub(super) fn call_origin(binder: &Binder<'_>) -> CallOrigin {
    if binder.context.session.inputs.is_restricted && is_in_definition(binder) {
        CallOrigin::Definition
    } else {
        CallOrigin::Statement
    }
}

/// Fails with 42501 if a table or a view is closed to the session.
pub(super) fn check_relation(binder: &mut Binder<'_>, relation: &Relation) -> Result<()> {
    if !is_restricted(binder) {
        return Ok(());
    }
    binder.statement.permissions.direct.has_relations = true;
    match relation {
        Relation::Table(table) if restricted::is_table_open(table, &binder.who()) => Ok(()),
        Relation::Table(table) => Err(closed(table.kind_name(), &table.name)),
        Relation::View(view) if restricted::is_view_open(view) => Ok(()),
        Relation::View(view) => Err(closed("view", &view.name)),
    }
}

/// Fails with 42501 if the history of a table is closed to the session. That is so if `policies`, the condition of its row
/// policies, can read other rows: a client could take the key of a deleted row, and get the history that belonged to it.
pub(super) fn check_past(binder: &Binder<'_>, table: &Collection, policies: &Expr) -> Result<()> {
    if !is_restricted(binder) || table.access.opened.contains(&Part::Whole) {
        return Ok(());
    }
    let is_written = |own: &Arc<Routine>| !matches!(own.language, Language::Internal(_));
    if policies.any(reads_table) || policies.routines().iter().any(is_written) {
        Err(closed("history of table", &table.name).with_detail(
            "Its row policy reads other rows, which may have had other owners in the past.",
        ))
    } else {
        Ok(())
    }
}

/// Whether `e` is a subquery that reads a table.
fn reads_table(e: &Expr) -> bool {
    fn has_scan(rel: &Rel) -> bool {
        matches!(rel, Rel::Scan(_))
            || rel.inputs().into_iter().any(has_scan)
            || rel.expressions().into_iter().any(|e| e.any(reads_table))
    }
    matches!(e, Expr::Subquery(own) if has_scan(&own.rel))
}

/// Fails with 42501 if the session may not read a catalog table, a sequence or a file.
pub(super) fn check_virtual(binder: &Binder<'_>, name: &str) -> Result<()> {
    if is_restricted(binder) && !restricted::allows_relation(name) {
        Err(refused(format_args!("reading {name}")))
    } else {
        Ok(())
    }
}

/// Fails with 42501 if the session may not advance or read a sequence. That of a closed table is closed too, because a client could
/// count the table's rows and use up its keys.
pub(super) fn check_sequence(binder: &mut Binder<'_>, sequence: &Expr) -> Result<()> {
    if !is_restricted(binder) {
        return Ok(());
    }
    binder.statement.permissions.direct.has_relations = true;
    let Expr::Constant(Value::Int8(oid), _) = sequence else {
        return Err(refused("using a sequence by a computed name"));
    };
    let (catalog, id) = (&binder.context.catalog, sequence_of_oid(*oid));
    let found = catalog
        .sequences()
        .into_iter()
        .find(|own| Some(own.definition.id) == id);
    let Some(owner) = found.and_then(|own| own.definition.owner) else {
        return Ok(());
    };
    let table = catalog
        .collections()
        .into_iter()
        .find(|own| own.id == owner.collection);
    if table.is_some_and(|own| restricted::is_table_open(&own, &binder.who())) {
        Ok(())
    } else {
        Err(refused("using the sequence of a closed table"))
    }
}

/// Fails with 42501 if the session may not choose the value of an identity column that is `GENERATED ALWAYS`. A client could
/// take the keys that the sequence gives to others later.
pub(super) fn check_overriding(binder: &Binder<'_>, table: &RelationName) -> Result<()> {
    if is_restricted(binder) && !binder.who().unrestricted_tables.contains(table) {
        Err(refused("OVERRIDING SYSTEM VALUE"))
    } else {
        Ok(())
    }
}

/// Fails with 42501 if a restricted session writes the id of a point. It could choose that of another subject's series, whose
/// next point would then be merged into its row.
pub(super) fn check_written(
    binder: &Binder<'_>,
    table: &Collection,
    columns: &[usize],
) -> Result<()> {
    if is_restricted(binder) && table.point_id().is_some_and(|at| columns.contains(&at)) {
        Err(refused("writing the id of a point"))
    } else {
        Ok(())
    }
}

/// Fails with 42501 if the session may not call a built-in function.
pub(super) fn check_function(binder: &Binder<'_>, function: &Function) -> Result<()> {
    if is_restricted(binder) && !restricted::allows_function(function) {
        Err(refused(format_args!("{}()", function.name)))
    } else {
        Ok(())
    }
}

/// Fails with 42501 if a routine is closed to the session.
pub(super) fn check_routine(binder: &mut Binder<'_>, routine: &Routine) -> Result<()> {
    if !is_restricted(binder) {
        return Ok(());
    }
    binder
        .statement
        .permissions
        .direct
        .routines
        .push(routine.name.clone());
    if !restricted::allows_routine(routine) {
        return Err(refused(format_args!("{}()", routine.name)));
    }
    check_definer(binder, routine)
}

/// Fails with 42501 for a `SECURITY DEFINER` routine that is closed to the session.
pub(super) fn check_definer(binder: &Binder<'_>, routine: &Routine) -> Result<()> {
    if is_restricted(binder)
        && routine.attributes.is_security_definer
        && !routine.access.opened.contains(&Part::Whole)
    {
        Err(closed(routine.kind.name(), &routine.name))
    } else {
        Ok(())
    }
}

/// Fails with 42501 if the session may not look up a literal name of this kind, such as that of a role.
pub(super) fn check_registry(binder: &Binder<'_>, registry: Registry) -> Result<()> {
    let is_listed =
        matches!(registry, Registry::Relation | Registry::Type) || registry.is_of_text_search();
    if is_restricted(binder) && !is_listed {
        Err(refused(format_args!("type {}", registry.type_name())))
    } else {
        Ok(())
    }
}

/// Returns the function that converts between names and OIDs of the type `of`. In a restricted session that is one which
/// fails, because counting through the OIDs would list all roles and tables.
pub(super) fn lookup_function(
    binder: &Binder<'_>,
    function: &'static Function,
    of: DataType,
) -> &'static Function {
    let is_listed = Registry::of(of.element_or_self()).is_some_and(Registry::is_of_text_search);
    if is_restricted(binder) && !is_listed {
        &NO_LOOKUP
    } else {
        function
    }
}

/// Builds `auth.jwt() ->> 'name'`.
fn claim(binder: &mut Binder<'_>, name: &str) -> Result<Expr> {
    let all = record::call(&auth::JWT, Vec::new(), DataType::Jsonb);
    let name = Expr::Constant(name.into(), DataType::Text(None));
    binder.call("->>", vec![all, name], Span::empty())
}

/// Checks the argument of `current_setting`. Returns the value if it names claims and they cannot change.
pub(super) fn setting(binder: &Binder<'_>, name: &Expr) -> Result<Option<Expr>> {
    let name = match name {
        Expr::Unknown(Unknown::Text(name, _)) | Expr::Constant(Value::Text(name), _) => name,
        _ if is_restricted(binder) => return Err(refused("current_setting() of a computed name")),
        _ => return Ok(None),
    };
    // Older versions of PostgREST had a setting for each claim. Functions for both try it first, and then all claims.
    if binder.context.session.inputs.is_restricted && name.starts_with("request.jwt.claim.") {
        return Ok(Some(Expr::Constant(Value::Null, DataType::Text(None))));
    }
    if is_restricted(binder) {
        restricted::check_show(name)?;
    }
    let is_fixed = binder.context.session.inputs.is_restricted
        && name.eq_ignore_ascii_case(restricted::CLAIMS);
    Ok(is_fixed.then(|| record::call(&auth::CLAIMS, Vec::new(), DataType::Text(None))))
}

/// Casts `auth.uid()` or `(SELECT auth.uid())` to `uuid`, if that is the `wanted` type. Returns any other expression
/// unchanged. A subject can be any text, but schemas for Supabase rely on its being a `uuid`.
pub(super) fn subject_as(
    binder: &mut Binder<'_>,
    e: Expr,
    wanted: Option<DataType>,
) -> Result<Expr> {
    let is_subject =
        |e: &Expr| matches!(e, Expr::Call { function, .. } if function.name == auth::UID.name);
    if wanted == Some(DataType::Uuid)
        && is_subject(policy::selected_value(&e).as_ref().unwrap_or(&e))
    {
        return binder.convert(e, DataType::Uuid, true);
    }
    Ok(e)
}

/// Binds a call of a function of [`auth_value`]. Returns `None` for any other call.
pub(super) fn auth_call(
    binder: &mut Binder<'_>,
    schema: Option<&str>,
    name: &str,
    call: &ast::Function,
) -> Option<Result<Expr>> {
    let is_plain = schema == Some("auth")
        && call.over.is_none()
        && call.filter.is_none()
        && call.within_group.is_empty()
        && binder.plain_arguments(call).ok()?.is_empty();
    auth_value(binder, schema.filter(|_| is_plain), name)
}

/// Builds `auth.uid()`, `auth.jwt()`, `auth.role()` or `auth.email()`. Returns `None` for any other name.
///
/// Existing applications define these functions themselves. Such a function is called instead, but only if it belongs to a
/// superuser or to the database's owner. Otherwise any role that can create a schema could take
/// over the policies of others (S3).
pub(super) fn auth_value(
    binder: &mut Binder<'_>,
    schema: Option<&str>,
    name: &str,
) -> Option<Result<Expr>> {
    if schema != Some("auth") || !matches!(name, "uid" | "jwt" | "role" | "email") {
        return None;
    }
    let catalog = &binder.context.catalog;
    let is_replaced = catalog
        .routines_named(&RelationName::new("auth", name))
        .iter()
        .any(|own| {
            catalog
                .database()
                .access
                .is_owned_by(&catalog.authority(own.access.owner))
        });
    (!is_replaced).then(|| match name {
        "uid" => Ok(record::call(&auth::UID, Vec::new(), DataType::Text(None))),
        "jwt" => Ok(record::call(&auth::JWT, Vec::new(), DataType::Jsonb)),
        _ => claim(binder, name),
    })
}
