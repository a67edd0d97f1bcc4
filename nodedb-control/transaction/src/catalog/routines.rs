//! Routines in a snapshot: finding them, and finding the definitions that call them.

use std::sync::Arc;

use nodedb_expr::catalog::{Registry, SessionInfo, VirtualTable};
use nodedb_expr::extension::Package;
use nodedb_expr::function::registry::{missing, written_schema};
use nodedb_expr::name::denied;
use nodedb_expr::routine::{Form, Routine, RoutineKind};
use nodedb_expr::user_type::{UserType, is_stored_bare, takes_precedence};
use nodedb_query::{
    BindContext, CallSite, ObjectLiteral, Operands, operator_schemas, schema_of_call,
};
use nodedb_sql::name::{ident, lowered, relation};
use nodedb_sql::parse;
use nodedb_sql::print::{self, Edits};
use nodedb_types::access::Authority;
use nodedb_types::datetime::TimeZone;
use nodedb_types::name::{OWN_TEMPORARY, PG_CATALOG, PUBLIC, Sought};
use nodedb_types::{Collection, CollectionId, RelationName, Result, RoleId, SqlState};
use sqlparser::ast::{Expr, Ident, ObjectNamePart};

use super::Snapshot;
use super::dependency::{Address, Part};
use super::object::{KeyedRoutine, Kind, Object};
use super::snapshot::{SessionCatalog, SessionTables};
use super::uses::{Callees, Holder};

impl Snapshot {
    /// Iterates over all functions, procedures and operators (overloads) with this name.
    pub fn routines_named<'a>(
        &'a self,
        name: &'a RelationName,
    ) -> impl Iterator<Item = &'a Arc<Routine>> {
        let from = self.objects_from(Kind::Routine, name);
        let near = from.take_while(move |object| object.header().name.starts_with(&**name));
        near.filter_map(Object::as_routine)
            .filter(move |routine| routine.name == *name)
            .filter(|routine| !matches!(routine.kind, RoutineKind::Cast | RoutineKind::Rule))
    }

    /// Looks up one overload of a function or procedure. `key` must come from [`Routine::key`], not be the plain name.
    pub fn routine(&self, key: &RelationName) -> Option<&Arc<Routine>> {
        self.object(Kind::Routine, key)?.as_routine()
    }

    pub fn routine_by_id(&self, id: CollectionId) -> Option<&Arc<Routine>> {
        let built_in = || nodedb_expr::routine::library().find(|routine| routine.id == id);
        self.all_routines()
            .find(|routine| routine.id == id)
            .or_else(built_in)
    }

    /// Whether a user has created a function or a procedure.
    pub fn has_routines(&self) -> bool {
        self.all_routines().next().is_some()
    }

    pub fn all_routines(&self) -> impl Iterator<Item = &Arc<Routine>> {
        self.keyed_routines().map(|own| &own.routine)
    }

    /// Returns the operators, casts and rules.
    pub fn indirect_routines(&self) -> &[Arc<Routine>] {
        self.cache.indirect_routines.get_or_init(|| {
            let all = self.all_routines().filter(|own| own.kind.is_indirect());
            all.cloned().collect()
        })
    }

    /// Iterates over all routines, each with the index of the names in its body.
    pub fn keyed_routines(&self) -> impl Iterator<Item = &KeyedRoutine> {
        self.objects_of(Kind::Routine)
            .filter_map(|object| match object {
                Object::Routine(own) => Some(&**own),
                _ => None,
            })
    }

    /// Returns the routines that a call of this name could refer to, in search path order.
    pub fn routines_called(&self, schema: Option<&str>, name: &str) -> Result<Vec<Arc<Routine>>> {
        self.check_uses(schema)?;
        let within = |schema: &str| {
            Vec::from_iter(
                self.routines_named(&RelationName::new(schema, name))
                    .cloned(),
            )
        };
        if let Some(schema) = schema {
            return Ok(within(self.path().qualifier(schema)));
        }
        let (names, look) = (self.names(), |schema: &str| {
            Some(within(schema)).filter(|all| !all.is_empty())
        });
        let found = names.search(Sought::Other, look);
        Ok(found.flat_map(|(_, all)| all).collect())
    }

    /// Fails with 42501 if an expression names a routine, a type, a collation or the object of a literal such as
    /// `'s.t'::regclass` in a schema that the role may not use.
    pub fn check_schemas_in(&self, expression: &Expr) -> Result<()> {
        let (mut names, mut collations, mut schemas) = (Vec::new(), Vec::new(), Vec::new());
        Edits::default().text_with(expression, &mut |part| {
            match part {
                Expr::Function(call) => names.push(call.name.clone()),
                Expr::Collate { collation, .. } => collations.push(collation.clone()),
                _ => {}
            }
            if let Some(literal) = literal_in(part) {
                schemas.extend(written_schema(literal.registry, &literal.text));
            }
            None
        });
        for collation in &collations {
            self.collation_name(collation)?;
        }
        for schema in &schemas {
            self.check_uses(Some(schema.as_str()))?;
        }
        print::with_type_names(expression, &mut |name| {
            names.push(name.clone());
            None
        });
        names.iter().try_for_each(|name| match &name.0[..] {
            [.., ObjectNamePart::Identifier(schema), _] => self.check_uses(Some(&lowered(schema))),
            _ => Ok(()),
        })
    }

    /// Adds the schema to each call of a user-defined function in an expression, before it is stored in a table or domain
    /// definition (Q2). Fails with 42501 if the role lacks `USAGE` on a schema that the expression names. That privilege is
    /// checked only now, and not when the stored expression runs.
    pub fn with_routine_schemas(&self, expression: &Expr, operands: Operands<'_>) -> Result<Expr> {
        self.check_schemas_in(expression)?;
        self.check_found(expression)?;
        let expression = &self.with_operator_schemas(expression, operands)?;
        let expression = with_call_schemas(expression, |call| self.stored_schema(call, operands))?;
        let expression = self.with_bare_built_in_types(self.with_temporary_schema(expression)?)?;
        self.with_stored_literals(self.with_collation_schemas(expression)?)
    }

    /// Writes each user-defined operator in an expression as `OPERATOR(schema.symbol)`.
    fn with_operator_schemas(&self, expression: &Expr, operands: Operands<'_>) -> Result<Expr> {
        let mut all = self.indirect_routines().iter();
        if !all.any(|own| own.kind == RoutineKind::Operator) {
            return Ok(expression.clone());
        }
        let edits = self.bind_as_role(|context| operator_schemas(expression, operands, context))?;
        if edits.operators.is_empty() {
            Ok(expression.clone())
        } else {
            parse::expression(&edits.text(expression))
        }
    }

    /// Fails if an expression names a type, or the object of a literal, that the search path does not find. Its stored text is
    /// bound along another path, which could find one (S3).
    fn check_found(&self, expression: &Expr) -> Result<()> {
        let (mut literals, mut types) = (Vec::new(), Vec::new());
        Edits::default().text_with(expression, &mut |part| {
            literals.extend(literal_in(part));
            None
        });
        for literal in &literals {
            self.bind_as_role(|context| context.check_literal(literal))?;
        }
        print::with_type_names(expression, &mut |name| {
            types.extend((name.0.len() == 1).then(|| name.clone()));
            None
        });
        for written in &types {
            let found = self.type_name(written)?;
            let is_elsewhere = || self.all_types().any(|own| *own.name == *found);
            if !takes_precedence(&found) && self.named_type(&found)?.is_none() && is_elsewhere() {
                return Err(missing(Registry::Type, &found));
            }
        }
        Ok(())
    }

    /// Removes the schema from each name of a built-in type in an expression: `x::public.citext` becomes `x::citext`.
    pub fn with_bare_built_in_types(&self, expression: Expr) -> Result<Expr> {
        let mut is_changed = false;
        let text = print::with_type_names(&expression, &mut |written| {
            let (schema, name) = relation(written).ok()?;
            let is_built_in = is_stored_bare(schema.as_deref(), &name)
                && matches!(self.named_type(&self.type_name(written).ok()?), Ok(None));
            is_changed |= is_built_in;
            is_built_in.then(|| ident(&name).into())
        });
        if is_changed {
            parse::expression(&text)
        } else {
            Ok(expression)
        }
    }

    /// Replaces `pg_temp` in the calls of an expression by the session's temporary schema, which stored text cannot ask for.
    /// Fails with 42501 for a call in that of another session.
    fn with_temporary_schema(&self, expression: Expr) -> Result<Expr> {
        let (mut is_changed, mut foreign) = (false, None);
        let text = Edits::default().text_with(&expression, &mut |part| {
            let Expr::Function(call) = part else {
                return None;
            };
            let [.., ObjectNamePart::Identifier(schema), name] = &call.name.0[..] else {
                return None;
            };
            let (schema, path) = (&*lowered(schema), self.path());
            if path.is_foreign(schema) && !path.is_of_definitions() {
                foreign = Some(denied("schema", schema));
            }
            let own = path.temporary().filter(|_| schema == OWN_TEMPORARY)?;
            let mut changed = call.clone();
            changed.name.0 = vec![ObjectNamePart::Identifier(ident(own)), name.clone()];
            is_changed = true;
            Some(Expr::Function(changed))
        });
        match foreign {
            Some(failure) => Err(failure),
            None if is_changed => parse::expression(&text),
            None => Ok(expression),
        }
    }

    /// The schema that a call needs in a stored expression, where a name alone means a built-in function or a routine of
    /// `public`. Fails with 42883 if only `public` has the name, and the search path lacks that schema. Fails with 42725 if
    /// the call is ambiguous along the search path.
    fn stored_schema(&self, call: BareCall<'_>, operands: Operands<'_>) -> Result<Option<String>> {
        let name = &*lowered(call.1);
        let (found, public) = (self.routines_called(None, name)?, RelationName::from(name));
        let is_taken = nodedb_query::has_built_in_meaning(name);
        let is_plain = match &found[..] {
            [] => self.routines_named(&public).next().is_none(),
            all => !is_taken && all.iter().all(|own| own.name == public),
        };
        let is_fallback = nodedb_query::is_fallback(name);
        if is_plain && !is_fallback {
            return Ok(None);
        }
        let bound = self.bind_as_role(|context| schema_of_call(call, operands, context));
        let is_built_in = match bound {
            Ok(Some(schema)) if schema != PG_CATALOG => {
                return Ok((is_taken || schema != PUBLIC).then_some(schema));
            }
            Ok(Some(schema)) if is_fallback => return Ok(Some(schema)),
            Ok(_) if !is_taken || Package::of_function(name).is_some() => return Ok(None),
            Ok(_) => true,
            Err(failure) if failure.code() == SqlState::AmbiguousFunction => return Err(failure),
            Err(failure) if found.is_empty() && !is_taken => {
                return match failure.code() {
                    SqlState::UndefinedFunction => Err(failure),
                    _ => self.check_uses(Some(PUBLIC)).map(|()| None),
                };
            }
            // The caller reports the error when it binds the whole expression.
            Err(_) => nodedb_query::is_built_in(name) || found.is_empty(),
        };
        if is_built_in && Package::of_function(name).is_none() {
            let is_in_sight = found.iter().any(|routine| routine.name == public);
            let is_contested = !is_in_sight && self.may_be_captured(call, operands);
            return Ok(is_contested.then(|| PG_CATALOG.to_owned()));
        }
        if found.is_empty() {
            self.check_uses(Some(PUBLIC))?;
        }
        let schema = found.first().map(|routine| routine.name.schema());
        Ok(schema.filter(|own| *own != PUBLIC).map(str::to_owned))
    }

    /// Whether an overload in `public` would take a stored call of a built-in function, or belongs to another role (S3).
    fn may_be_captured(&self, call: BareCall<'_>, operands: Operands<'_>) -> bool {
        let public = RelationName::from(&*lowered(call.1));
        let owners = Vec::from_iter(self.routines_named(&public).map(|own| own.access.owner));
        let is_foreign =
            |owner: &RoleId| Some(*owner) != self.role && !self.authority(*owner).is_superuser;
        let is_chosen = || {
            let bound = self.bind_as_node(|context| schema_of_call(call, operands, context));
            bound.is_ok_and(|schema| schema.as_deref() == Some(PUBLIC))
        };
        owners.iter().any(is_foreign) || !owners.is_empty() && is_chosen()
    }

    /// Adds schemas to the calls of a stored expression, so that they mean the same functions along this search path (S3).
    pub(super) fn with_kept_calls(&self, stored: &Expr, operands: Operands<'_>) -> Result<Expr> {
        with_call_schemas(stored, |call| {
            if matches!(self.stored_schema(call, operands), Ok(None)) {
                return Ok(None);
            }
            let name = &*lowered(call.1);
            let is_core = nodedb_query::is_built_in(name) && Package::of_function(name).is_none();
            let bound = self.bind_as_node(|context| schema_of_call(call, operands, context));
            let schema = bound.ok().flatten();
            Ok(schema.or_else(|| is_core.then(|| PG_CATALOG.to_owned())))
        })
    }
}

/// The literal by which an expression names an object, as in `'t'::regclass` or `nextval('s')`.
fn literal_in(e: &Expr) -> Option<ObjectLiteral> {
    let cast = ObjectLiteral::of(e).map(|(_, literal)| literal);
    cast.or_else(|| super::serial::literal_in_call(e))
}

/// A call without a schema, and the name in it.
type BareCall<'e> = (&'e Expr, &'e Ident);

/// Gives each call without a schema the one that `schema_of` returns for it.
fn with_call_schemas(
    expression: &Expr,
    schema_of: impl Fn(BareCall<'_>) -> Result<Option<String>>,
) -> Result<Expr> {
    let (mut is_changed, mut checked) = (false, Ok(()));
    let text = Edits::default().text_with(expression, &mut |part| {
        let Expr::Function(call) = part else {
            return None;
        };
        let [ObjectNamePart::Identifier(name)] = &call.name.0[..] else {
            return None;
        };
        let schema = schema_of((part, name));
        let schema = schema.map_err(|failure| checked = Err(failure)).ok()??;
        let mut call = call.clone();
        call.name
            .0
            .insert(0, ObjectNamePart::Identifier(ident(&schema)));
        is_changed = true;
        Some(Expr::Function(call))
    });
    checked?;
    if is_changed {
        parse::expression(&text)
    } else {
        Ok(expression.clone())
    }
}

/// Definitions do not read the tables of sessions.
struct NoSessions;

impl SessionTables for NoSessions {
    fn table(self: Arc<Self>, _: &str, _: &SessionCatalog) -> Option<Arc<dyn VirtualTable>> {
        None
    }
}

fn session_of_node(catalog: &Snapshot) -> SessionInfo {
    let mut session = SessionInfo::new(RoleId::OWNER);
    session.database = catalog.database().name.to_string();
    session.inputs.style = nodedb_types::text::Style::in_zone(TimeZone::of_offset(0));
    session
}

/// A context with the node's own authority. It only resolves names and binds; nothing that is bound in it runs (S2).
fn context_of_node<'a>(catalog: &Snapshot, session: &'a SessionInfo) -> BindContext<'a> {
    context_of(catalog, session, Authority::of_node())
}

fn context_of<'a>(catalog: &Snapshot, session: &'a SessionInfo, who: Authority) -> BindContext<'a> {
    BindContext {
        catalog: Arc::new(SessionCatalog {
            snapshot: Arc::new(catalog.clone()),
            settings: Vec::new(),
            sessions: Arc::new(NoSessions),
            files: None,
            who: Arc::new(who),
        }),
        session,
        text: "",
    }
}

impl Snapshot {
    /// Calls `bind` with a context that has no session and sees every object.
    pub(super) fn bind_as_node<T>(&self, bind: impl FnOnce(&BindContext<'_>) -> T) -> T {
        bind(&context_of_node(self, &session_of_node(self)))
    }

    /// Calls `bind` with a context that has no session, but the role and the search path of this snapshot.
    pub(super) fn bind_as_role<T>(&self, bind: impl FnOnce(&BindContext<'_>) -> T) -> T {
        let mut session = session_of_node(self);
        session.inputs.path = Arc::new(self.path().clone());
        let who = self
            .role
            .map_or_else(Authority::of_node, |role| self.authority(role));
        bind(&context_of(self, &session, who))
    }
}

/// Tells whether definitions call one routine.
struct Search<'a> {
    catalog: &'a Snapshot,
    id: CollectionId,
    context: BindContext<'a>,
    /// The catalog without the routine. If it is given, the definitions that the routine has made invalid count too.
    before: Option<BindContext<'a>>,
}

/// Returns the catalog objects that call `routine`: views, other routines, domains, and parts of a table's definition
/// such as check constraints.
pub fn callers_of_routine(catalog: &Snapshot, routine: &Routine) -> Vec<Address> {
    callers(catalog, routine.id, &[&*routine.name])
}

/// Returns the definitions that call a routine, or a function of an extension. `id` identifies the routine or the
/// extension, and `names` are the function names to look for.
pub(super) fn callers(catalog: &Snapshot, id: CollectionId, names: &[&str]) -> Vec<Address> {
    search(catalog, None, id, names)
}

/// Returns the stored definitions, such as views, whose meaning a new or renamed `routine` would change. Each has a
/// call that would now resolve to `routine` or become ambiguous.
pub fn captured_by(catalog: &Snapshot, before: &Snapshot, routine: &Routine) -> Vec<Address> {
    search(catalog, Some(before), routine.id, &[&*routine.name])
}

/// Returns the stored definitions, such as views, whose calls to the functions in `names` are newly broken. They were
/// valid in the old catalog `before`, but are invalid in `catalog`.
pub fn broken_callers(catalog: &Snapshot, before: &Snapshot, names: &[&str]) -> Vec<Address> {
    // No routine has this id.
    search(catalog, Some(before), CollectionId(0), names)
}

fn search(
    catalog: &Snapshot,
    before: Option<&Snapshot>,
    id: CollectionId,
    names: &[&str],
) -> Vec<Address> {
    let session = session_of_node(catalog);
    let context = |catalog| context_of_node(catalog, &session);
    let search = Search {
        catalog,
        id,
        context: context(catalog),
        before: before.map(context),
    };
    // Only the definitions that have recorded one of these names are bound, to tell the part and the overload.
    let callees = Callees::named(catalog, id, names);
    // A new cast has no name that a definition could have recorded.
    let is_new_cast = |own: &Arc<Routine>| own.id == id && own.kind == RoutineKind::Cast;
    let is_anywhere = before.is_some() && catalog.indirect_routines().iter().any(is_new_cast);
    let may_call = |holder: Holder<'_>| is_anywhere || callees.may_be_called_by(holder);
    let mut all = Vec::new();
    for view in catalog
        .stored_queries()
        .filter(|view| may_call(Holder::View(view)))
    {
        let mut defaults = view.defaults.values();
        if search.finds(CallSite::View(view))
            || defaults.any(|text| search.finds(CallSite::Default(text)))
        {
            all.push(catalog.address_of_query(view));
        }
    }
    for other in catalog
        .keyed_routines()
        .filter(|other| other.routine.id != id)
    {
        if other.routine.requires.routines.contains(&id)
            || may_call(Holder::Routine(other)) && search.is_called_by(&other.routine)
        {
            all.push(Address::Object(Kind::Routine, other.routine.key()));
        }
    }
    for table in catalog
        .all_collections()
        .filter(|table| may_call(Holder::Table(table)))
    {
        all.extend(search.parts_of(table));
    }
    for own in catalog
        .all_types()
        .filter(|own| may_call(Holder::Type(own)))
    {
        all.extend(search.parts_of_domain(own));
    }
    let views = catalog.all_views().filter(|view| !view.triggers.is_empty());
    let views = views.map(|view| (Arc::new(view.as_table()), may_call(Holder::View(view))));
    let tables = catalog
        .all_collections()
        .filter(|table| !table.triggers.is_empty());
    let tables = tables.map(|table| (table.clone(), may_call(Holder::Table(table))));
    for (table, is_candidate) in tables.chain(views) {
        let calls_it = |trigger: &&Arc<nodedb_types::trigger::Trigger>| {
            let in_condition =
                |text: &String| is_candidate && search.finds(CallSite::When(&table, text));
            trigger.routine == id || trigger.condition.as_ref().is_some_and(in_condition)
        };
        let triggers = table.triggers.iter().filter(calls_it);
        all.extend(
            triggers.map(|trigger| Address::part(&table.name, Part::Trigger, &trigger.name)),
        );
    }
    all
}

impl Search<'_> {
    fn finds(&self, caller: CallSite<'_>) -> bool {
        let is_broken =
            |before: &BindContext<'_>| !caller.is_valid(&self.context) && caller.is_valid(before);
        caller.routines(&self.context).contains(&self.id)
            || self.before.as_ref().is_some_and(is_broken)
    }

    /// Whether the defaults or the unquoted body of a routine would call it now.
    fn is_called_by(&self, routine: &Arc<Routine>) -> bool {
        let mut defaults = routine.parameters.iter().flat_map(|own| &own.default);
        routine.form != Form::Quoted && self.finds(CallSite::Body(routine))
            || defaults.any(|text| self.finds(CallSite::Default(text)))
    }

    fn parts_of_domain(&self, own: &UserType) -> Vec<Address> {
        let Some(domain) = own.as_domain() else {
            return Vec::new();
        };
        let checks = domain.checks.iter();
        let checks = checks
            .filter(|check| self.finds(CallSite::OfValue(domain.base.data_type, &check.condition)));
        let checks = checks
            .map(|check| Address::OfType(own.name.clone(), Part::Constraint, check.name.clone()));
        let default = domain
            .default
            .iter()
            .filter(|text| self.finds(CallSite::Default(text)));
        let whole = default.map(|_| Address::Object(Kind::Type, own.name.clone()));
        checks.chain(whole).collect()
    }

    fn parts_of(&self, table: &Arc<Collection>) -> Vec<Address> {
        let part = |part, name: &str| Address::part(&table.name, part, name);
        let mut all = Vec::new();
        if table
            .defining_view()
            .is_some_and(|view| self.finds(CallSite::View(&view)))
        {
            all.push(Address::Table(table.name.clone()));
        }
        for (at, column) in table.columns.iter().enumerate() {
            match &column.default {
                Some(text) if !column.is_generated && self.finds(CallSite::Default(text)) => {
                    all.push(part(Part::Default, &column.name));
                }
                Some(text) if column.is_generated && self.finds(CallSite::OfRow(table, text)) => {
                    let indexes = self
                        .catalog
                        .indexes_of(table.id)
                        .filter(|i| i.entry_columns().contains(&at));
                    if !column.is_hidden {
                        all.push(part(Part::Column, &column.name))
                    } else if table.partition_key().contains(&at) {
                        all.push(Address::Table(table.name.clone()))
                    } else {
                        all.extend(indexes.map(|index| part(Part::Index, &index.name)));
                        all.extend(super::model::embeddings_of(table, at));
                    }
                }
                _ => {}
            }
        }
        for index in self.catalog.indexes_of(table.id) {
            if index
                .condition
                .as_ref()
                .is_some_and(|text| self.finds(CallSite::OfRow(table, text)))
            {
                let address = part(Part::Index, &index.name);
                all.extend((!all.contains(&address)).then_some(address));
            }
        }
        // The filter of a change stream calls only built-in functions, also beside an overload.
        let checks = table
            .checks
            .iter()
            .filter(|check| self.finds(CallSite::OfRow(table, &check.condition)));
        all.extend(checks.map(|check| part(Part::Constraint, &check.name)));
        let masks = table
            .declared_masks()
            .filter(|(_, text)| self.finds(CallSite::OfRow(table, text)));
        all.extend(masks.map(|(at, _)| part(Part::Mask, &table.columns[at].name)));
        for policy in &table.policies.all {
            let mut conditions = [&policy.using, &policy.check].into_iter().flatten();
            if conditions.any(|condition| self.finds(CallSite::Policy(table, condition))) {
                all.push(part(Part::Policy, &policy.name));
            }
        }
        all
    }
}
