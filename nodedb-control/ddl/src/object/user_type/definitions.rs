//! Keeps the text of defaults, checks, indexes, policies, triggers, streams, views, domains and routines right when a type
//! changes or an object is renamed.

use std::sync::Arc;

use nodedb_bridge::port::TableEvent;
use nodedb_expr::routine::{Declared, Form, Routine};
use nodedb_expr::user_type::{Body, Domain, UserType};
use nodedb_query::{BindContext, Place, rebound, with_renamed_routine};
use nodedb_sql::parse;
use nodedb_sql::print::{Edits, Print};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::body::BodyNames;
use nodedb_transaction::catalog::dependency::{Address, Part};
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::type_use::{self, needed_by, stored_name, with_type_names};
use nodedb_transaction::catalog::uses::{Callees, Carriers, Holder};
use nodedb_types::schema::{Stream, View};
use nodedb_types::trigger::{Trigger, Triggers};
use nodedb_types::value::Element;
use nodedb_types::{Collection, DataType, Failure, Index, RelationName, Result, RoleId, SqlState};
use sqlparser::ast::Expr;

use crate::change::DdlContext;
use crate::object::{routine, view};
use crate::stop::Stop;
use crate::{cascade, stream, stream_history};

/// Gives the new text of a definition.
type Reword<'a> = &'a dyn Fn(Place<'_>, &str) -> Result<String>;

/// A change of all stored definitions. Only their texts change, unless the other methods are implemented.
pub(crate) trait Edit {
    /// Whether a definition can be affected. The others are not read.
    fn concerns(&self, _: Holder<'_>) -> bool {
        true
    }

    /// Returns the new text of an expression or a query in a definition of `owner`.
    fn text(&self, owner: RoleId, place: Place<'_>, text: &str) -> Result<String>;

    fn table(&self, _: &mut Collection) {}

    fn view(&self, _: &mut View) {}

    fn domain(&self, _: &mut Domain) {}

    /// Changes a routine, whose parameters' defaults have their new texts already.
    fn routine(&self, _: &mut Routine) -> Result<()> {
        Ok(())
    }
}

/// Gives the new text of a definition of a role.
type RewordOwned<'a> = &'a dyn Fn(RoleId, Place<'_>, &str) -> Result<String>;

/// A change of the texts of the definitions that depend on one object.
struct OfDependents<'a> {
    concerns: &'a dyn Fn(Holder<'_>) -> bool,
    reword: RewordOwned<'a>,
}

impl Edit for OfDependents<'_> {
    fn concerns(&self, holder: Holder<'_>) -> bool {
        (self.concerns)(holder)
    }

    fn text(&self, owner: RoleId, place: Place<'_>, text: &str) -> Result<String> {
        (self.reword)(owner, place, text)
    }
}

/// Locks the definitions that `edit` changes, and stores their new versions.
pub(crate) async fn edit_all(ddl: &DdlContext, edit: &dyn Edit, stop: &mut Stop) -> Result<()> {
    Reworded::locked(ddl, edit, stop).await?.store(ddl).await
}

/// Adds the edits for one node of a syntax tree.
type EditNode<'a> = &'a dyn Fn(&Expr, &mut Edits);

fn printed(tree: &impl Print, edit: EditNode<'_>) -> String {
    let mut edits = Edits::default();
    Edits::default().text_with(tree, &mut |part| {
        edit(part, &mut edits);
        None
    });
    edits.text(tree)
}

/// Returns a stored expression or query with the edits that `edit` makes to its nodes.
pub(crate) fn edited(place: Place<'_>, text: &str, edit: EditNode<'_>) -> Result<String> {
    Ok(match place {
        Place::View(_) => printed(&parse::query(text)?, edit),
        _ => printed(&parse::expression(text)?, edit),
    })
}

/// Gives the unquoted body of a routine the edits that `edit` makes to its nodes.
pub(crate) fn edit_body(routine: &mut Routine, edit: EditNode<'_>) -> Result<()> {
    let statements = parse::parse(&routine.source)?;
    let texts = statements.iter().map(|own| printed(&own.statement, edit));
    routine.source = match routine.form {
        Form::Atomic => texts.map(|text| [" ", &text, ";\n"].concat()).collect(),
        _ => texts.collect(),
    };
    Ok(())
}

/// What has another text afterwards.
#[derive(Default)]
struct Reworded {
    tables: Vec<Collection>,
    indexes: Vec<(RelationName, Index)>,
    streams: Vec<(RelationName, Stream)>,
    views: Vec<View>,
    domains: Vec<UserType>,
    routines: Vec<Routine>,
}

pub(super) async fn rename_type(
    ddl: &DdlContext,
    from: &RelationName,
    to: &RelationName,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    let Some(renamed) = catalog.user_type(from).or(catalog.user_type(to)) else {
        return Ok(());
    };
    let concerns = |holder: Holder<'_>| match holder {
        Holder::Table(table) => type_use::may_name(&ddl.catalog(), table, renamed.id),
        Holder::Routine(own) => own.body.has(from),
        other => other.uses().is_some_and(|uses| uses.may_use(renamed.id)),
    };
    let reword = |_: RoleId, place: Place<'_>, text: &str| {
        let is_query = matches!(place, Place::View(_));
        Ok(with_type_names(text, is_query, |written| {
            (stored_name(written)? == *from).then(|| to.clone())
        }))
    };
    let edit = OfDependents {
        concerns: &concerns,
        reword: &reword,
    };
    edit_all(ddl, &edit, stop).await
}

/// Runs `rename`, which gives a locked routine the name `to`, and writes that name into the definitions that call it.
///
/// They are bound as their owners to tell overloads apart. Nothing of them runs, and their errors are not shown (S2).
/// Fails with 55000 if one that may call the routine does not bind, because another routine could take its call over (S3).
pub(crate) async fn rename_routine(
    ddl: &DdlContext,
    (old, to): (&Routine, &RelationName),
    rename: impl Future<Output = Result<()>>,
    stop: &mut Stop,
) -> Result<()> {
    let callees = Callees::named(&ddl.catalog(), old.id, &[&*old.name]);
    let reword = |owner: RoleId, place: Place<'_>, text: &str| {
        let bind =
            |context: &BindContext<'_>| with_renamed_routine(place, text, (old.id, to), context);
        match ddl.bind_as(ddl.catalog().authority(owner), bind) {
            Err(_) if BodyNames::of_texts([text]).calls(&old.name) => {
                Err(invalid_caller(old, place))
            }
            Err(_) => Ok(text.to_owned()),
            renamed => renamed,
        }
    };
    let edit = OfDependents {
        concerns: &|holder| callees.may_be_called_by(holder),
        reword: &reword,
    };
    let reworded = Reworded::locked(ddl, &edit, stop).await?;
    rename.await?;
    reworded.store(ddl).await
}

fn invalid_caller(routine: &Routine, place: Place<'_>) -> Failure {
    let caller = match place {
        Place::View(view) => format!("view {}", view.name),
        Place::Row(table, _) | Place::Policy(table, _) => {
            format!("a definition of table {}", table.name)
        }
        Place::When(table) => format!("a trigger on {}", table.name),
        Place::Default(_) => "a default".to_owned(),
        Place::Constraint(_) => "a constraint of a domain".to_owned(),
    };
    let message = format!(
        "cannot rename function {} while {caller} is invalid",
        routine.signature()
    );
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_hint("Repair or drop the definition that calls the function.")
}

/// Stores a new version of a type whose values now have a different text form. It also rewrites the literals of that type
/// in stored definitions. Fails with 0A000 if a definition would no longer bind, or if its result types would change.
///
/// Only the definitions that can have a value of the type are bound, each as its owner (S2).
///
/// `dropped` is the attribute that a cascade removes. Views that need the attribute are dropped too, and the returned
/// notices name them.
pub(super) async fn replace_with_literals(
    ddl: &DdlContext,
    new: UserType,
    dropped: Option<&Address>,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let (name, after) = (
        new.name.clone(),
        Snapshot::clone(&ddl.catalog()).with_object(Object::Type(Arc::new(new.clone()))),
    );
    // The default of a parameter can have the row type of a table.
    let link = |of: DataType| of.linked(|oid| after.type_of_oid(oid));
    let bind = |owner: RoleId, place: Place<'_>, text: &str| {
        ddl.bind_as(ddl.catalog().authority(owner), |context| {
            rebound(place, text, &link, context)
        })
    };
    let carriers = Carriers::of(&ddl.catalog(), &new);
    let concerns = |holder: Holder<'_>| {
        carriers.reach(holder)
            || matches!(holder, Holder::Table(own) if type_use::has_filter(&ddl.catalog(), own))
    };
    let types = || -> Result<Vec<_>> {
        let all = std::cell::RefCell::new(Vec::new());
        let note = |owner: RoleId, place: Place<'_>, text: &str| {
            let view = match &place {
                Place::View(own) => Some(view::address(ddl, own)),
                _ => None,
            };
            let types = bind(owner, place, text).map(|(types, _)| types);
            all.borrow_mut().push((text.to_owned(), view, types));
            Ok(text.to_owned())
        };
        Reworded::of(
            &ddl.catalog(),
            &OfDependents {
                concerns: &concerns,
                reword: &note,
            },
        )?;
        Ok(all.into_inner())
    };
    let reword = |owner: RoleId, place: Place<'_>, text: &str| match bind(owner, place, text) {
        Ok((_, reworded)) => reworded,
        // It is reported below if this change breaks it.
        Err(_) => Ok(text.to_owned()),
    };
    let edit = OfDependents {
        concerns: &concerns,
        reword: &reword,
    };
    let reworded = Reworded::locked(ddl, &edit, stop).await?;
    let catalog = ddl.catalog();
    if let Some(user) = catalog
        .all_routines()
        .find(|r| r.requires.relations.contains(&name))
    {
        let detail = format!(
            "The unquoted body of function {} uses it.",
            user.signature()
        );
        return Err(
            Failure::unsupported(format!("changing type {name} in this way")).with_detail(detail),
        );
    }
    reset_streams(ddl, &new, stop).await?;
    let before = types()?;
    super::replace(ddl, new).await?;
    reworded.store(ddl).await?;
    let mut broken = Vec::new();
    for ((text, view, before), (_, _, now)) in before.into_iter().zip(types()?) {
        // The row type of a table differs from its old version, unlike a composite type.
        let linked =
            |all: Vec<DataType>| Vec::from_iter(all.into_iter().map(|of| link(of).unwrap_or(of)));
        if before.is_ok_and(|before| now.ok().map(linked) != Some(linked(before))) {
            broken.push(view.filter(|_| dropped.is_some()).ok_or_else(|| {
                Failure::unsupported(format!("changing type {name} in this way"))
                    .with_detail(format!("The definition {text} depends on it."))
                    .with_hint(
                        "Drop the object with that definition, and create it again afterwards.",
                    )
            })?);
        }
    }
    match dropped {
        Some(dropped) => {
            cascade::drop_dependents(ddl, dropped, || broken.clone(), true, stop).await
        }
        None => Ok(Vec::new()),
    }
}

/// Tells the change streams and replication slots of the tables that have a type that their rows read differently from now on.
async fn reset_streams(ddl: &DdlContext, changed: &UserType, stop: &mut Stop) -> Result<()> {
    let catalog = ddl.catalog();
    let has_it = |table: &&Arc<Collection>| {
        needed_by(&catalog, table)
            .iter()
            .any(|own| own.id == changed.id)
    };
    for table in catalog.all_collections().filter(has_it) {
        let has_streams = catalog.streams_of(table.id).next().is_some();
        if !has_streams && !catalog.is_replicated(table) {
            continue;
        }
        let table = ddl.table(&table.name, |_| Ok(()), stop).await?;
        if has_streams {
            stream_history::record(ddl, table.id, table.id, TableEvent::Reset).await?;
        }
        crate::replication_history::before_type_change(ddl, &table).await?;
    }
    Ok(())
}

impl Reworded {
    /// [`Reworded::of`] the catalog after all that it changes is locked.
    async fn locked(ddl: &DdlContext, edit: &dyn Edit, stop: &mut Stop) -> Result<Reworded> {
        let addresses = || {
            Reworded::of(&ddl.catalog(), edit)
                .map_or(Vec::new(), |all| all.addresses(&ddl.catalog()))
        };
        cascade::lock_all(ddl, addresses, stop).await?;
        Reworded::of(&ddl.catalog(), edit)
    }

    fn of(catalog: &Snapshot, edit: &dyn Edit) -> Result<Reworded> {
        let mut all = Reworded::default();
        for table in catalog
            .all_collections()
            .filter(|own| edit.concerns(Holder::Table(own)))
        {
            let reword: Reword<'_> = &|place, text| edit.text(table.access.owner, place, text);
            let mut new = of_table(table, reword)?;
            edit.table(&mut new);
            all.tables.extend((new != **table).then_some(new));
            for old in catalog.streams_of(table.id) {
                let mut new = Stream::clone(old);
                if let Some(text) = &mut new.options.filter {
                    *text = reword(Place::Row(table, None), text)?;
                }
                if new.options.filter != old.options.filter {
                    all.streams.push((table.name.clone(), new));
                }
            }
            for index in catalog.indexes_of(table.id) {
                let condition = index
                    .condition
                    .as_ref()
                    .map(|text| reword(Place::Row(table, None), text));
                let condition = condition.transpose()?;
                if condition != index.condition {
                    all.indexes.push((
                        table.name.clone(),
                        Index {
                            condition,
                            ..Index::clone(index)
                        },
                    ));
                }
            }
        }
        for view in catalog
            .stored_queries()
            .filter(|own| edit.concerns(Holder::View(own)))
        {
            let reword: Reword<'_> = &|place, text| edit.text(view.access.owner, place, text);
            let mut new = View::clone(view);
            new.query = reword(Place::View(view), &view.query)?;
            new.triggers = of_triggers(&view.as_table(), reword)?;
            edit.view(&mut new);
            all.views.extend((new != **view).then_some(new));
        }
        for own in catalog
            .all_types()
            .filter(|own| edit.concerns(Holder::Type(own)))
        {
            let reword: Reword<'_> = &|place, text| edit.text(own.access.owner, place, text);
            let mut new = UserType::clone(own);
            if let Body::Domain(domain) = &mut new.body {
                edit.domain(domain);
                let of = domain.base.data_type;
                if let Some(text) = &mut domain.default {
                    *text = reword(Place::Default(of), text)?;
                }
                for check in &mut domain.checks {
                    check.condition = reword(Place::Constraint(of), &check.condition)?;
                }
            }
            all.domains.extend((new != **own).then_some(new));
        }
        let routines = catalog
            .keyed_routines()
            .filter(|own| edit.concerns(Holder::Routine(own)));
        for old in routines.map(|own| &own.routine) {
            let reword: Reword<'_> = &|place, text| edit.text(old.access.owner, place, text);
            let mut new = of_routine(catalog, old, reword)?;
            edit.routine(&mut new)?;
            all.routines.extend((new != **old).then_some(new));
        }
        Ok(all)
    }

    fn addresses(&self, catalog: &Snapshot) -> Vec<Address> {
        let tables = self.tables.iter().map(|table| &table.name);
        let tables = tables.chain(self.indexes.iter().map(|(table, _)| table));
        let tables = tables.chain(self.streams.iter().map(|(table, _)| table));
        let tables = tables.map(|table| Address::part(table, Part::Column, ""));
        let views = self.views.iter().map(|view| catalog.address_of_query(view));
        let domains = self
            .domains
            .iter()
            .map(|own| Address::Object(Kind::Type, own.name.clone()));
        let routines = self.routines.iter();
        let routines = routines.map(|routine| Address::Object(Kind::Routine, routine.key()));
        tables.chain(views).chain(domains).chain(routines).collect()
    }

    async fn store(self, ddl: &DdlContext) -> Result<()> {
        for table in self.tables {
            ddl.replace_reworded(table).await?;
        }
        for (_, index) in self.indexes {
            ddl.replace_index(index).await?;
        }
        for (_, changed) in self.streams {
            stream::replace_options(ddl, changed).await?;
        }
        for changed in self.views {
            view::replace(ddl, changed).await?;
        }
        for domain in self.domains {
            super::replace(ddl, domain).await?;
        }
        for changed in self.routines {
            routine::replace(ddl, changed).await?;
        }
        Ok(())
    }
}

fn of_routine(catalog: &Snapshot, routine: &Routine, reword: Reword<'_>) -> Result<Routine> {
    let mut new = routine.clone();
    for parameter in &mut new.parameters {
        let Some(text) = &mut parameter.default else {
            continue;
        };
        let of = match &parameter.declared {
            Declared::Is(of) => Some(*of),
            Declared::Named { name, is_array } => {
                let own = catalog.named_type(name)?.map(|own| own.data_type);
                own.and_then(|own| {
                    if *is_array {
                        Element::of(own).map(DataType::Array)
                    } else {
                        Some(own)
                    }
                })
            }
            Declared::Polymorphic(_) => None,
        };
        // Every type can be assigned to text.
        *text = reword(Place::Default(of.unwrap_or(DataType::Text(None))), text)?;
    }
    Ok(new)
}

fn of_triggers(table: &Collection, reword: Reword<'_>) -> Result<Triggers> {
    let reworded = |trigger: &Arc<Trigger>| {
        let mut new = Trigger::clone(trigger);
        if let Some(text) = &mut new.condition {
            *text = reword(Place::When(table), text)?;
        }
        Ok(Arc::new(new))
    };
    table.triggers.iter().map(reworded).collect()
}

fn of_table(table: &Arc<Collection>, reword: Reword<'_>) -> Result<Collection> {
    let mut new = Collection::clone(table);
    for column in &mut new.columns {
        let place = if column.is_generated {
            Place::Row(table, Some(column.data_type))
        } else {
            Place::Default(column.data_type)
        };
        if let Some(text) = &mut column.default {
            *text = reword(place, text)?;
        }
        // The hidden column of an index is named by its expression.
        if column.is_hidden && column.is_generated && !column.name.is_empty() {
            column.name = reword(Place::Row(table, None), &column.name)?;
        }
    }
    for check in &mut new.checks {
        check.condition = reword(Place::Row(table, None), &check.condition)?;
    }
    for (at, text) in table.declared_masks() {
        let text = reword(Place::Row(table, Some(table.columns[at].data_type)), text)?;
        new.policies
            .masks
            .insert(at, nodedb_types::access::Mask::Declared(text));
    }
    for policy in &mut new.policies.all {
        for condition in [&mut policy.using, &mut policy.check].into_iter().flatten() {
            condition.text = reword(Place::Policy(table, condition), &condition.text)?;
        }
    }
    new.triggers = of_triggers(table, reword)?;
    if let (Some(view), Some(stored)) = (table.defining_view(), &mut new.materialized) {
        Arc::make_mut(stored).query = reword(Place::View(&view), &view.query)?;
    }
    Ok(new)
}
