//! Keeps the text of defaults, checks, indexes, policies, triggers, streams, views, domains and routines right when a type
//! changes or a routine is renamed.

use std::sync::Arc;

use nodedb_bridge::port::TableEvent;
use nodedb_expr::routine::{Declared, Routine};
use nodedb_expr::user_type::{Body, UserType};
use nodedb_query::{BindContext, Place, rebound, with_renamed_routine};
use nodedb_types::access::Authority;
use nodedb_types::schema::{Stream, View};
use nodedb_types::trigger::{Trigger, Triggers};
use nodedb_types::value::Element;
use nodedb_types::{Collection, DataType, Failure, Index, RelationName, Result};

use crate::catalog::Snapshot;
use crate::catalog::dependency::{Address, Part};
use crate::catalog::object::{Kind, Object};
use crate::catalog::type_use::{needed_by, stored_name, with_type_names};
use crate::ddl::change::DdlContext;
use crate::ddl::object::{routine, view};
use crate::ddl::stop::Stop;
use crate::ddl::{cascade, stream, stream_history};

/// Gives the new text of a definition.
type Reword<'a> = &'a dyn Fn(Place<'_>, &str) -> Result<String>;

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
    let reword = |place: Place<'_>, text: &str| {
        let is_query = matches!(place, Place::View(_));
        Ok(with_type_names(text, is_query, |written| {
            (stored_name(written)? == *from).then(|| to.clone())
        }))
    };
    Reworded::locked(ddl, &reword, stop).await?.store(ddl).await
}

/// Runs `rename`, which gives a locked routine the name `to`, and writes that name into the definitions that call it.
pub(in crate::ddl) async fn rename_routine(
    ddl: &DdlContext,
    (old, to): (&Routine, &RelationName),
    rename: impl Future<Output = Result<()>>,
    stop: &mut Stop,
) -> Result<()> {
    let word = old.name.to_lowercase().replace('"', "\"\"");
    let reword = |place: Place<'_>, text: &str| {
        let bind =
            |context: &BindContext<'_>| with_renamed_routine(place, text, (old.id, to), context);
        let renamed = text
            .to_lowercase()
            .contains(&word)
            .then(|| ddl.bind_as(Authority::of_node(), bind));
        // A definition that does not bind calls nothing.
        Ok(renamed
            .and_then(Result::ok)
            .unwrap_or_else(|| text.to_owned()))
    };
    let reworded = Reworded::locked(ddl, &reword, stop).await?;
    rename.await?;
    reworded.store(ddl).await
}

/// Stores a new version of a type whose values now have a different text form. It also rewrites the literals of that type
/// in stored definitions. Fails with 0A000 if a definition would no longer bind, or if its result types would change.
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
    let bind = |place: Place<'_>, text: &str| {
        ddl.bind_as(Authority::of_node(), |context| {
            rebound(place, text, &|of| after.linked(of), context)
        })
    };
    let types = || -> Result<Vec<_>> {
        let all = std::cell::RefCell::new(Vec::new());
        Reworded::of(&ddl.catalog(), &|place, text| {
            let view = match &place {
                Place::View(own) => Some(view::address(ddl, own)),
                _ => None,
            };
            let types = bind(place, text).map(|(types, _)| types);
            all.borrow_mut().push((text.to_owned(), view, types));
            Ok(text.to_owned())
        })?;
        Ok(all.into_inner())
    };
    let reword = |place: Place<'_>, text: &str| match bind(place, text) {
        Ok((_, reworded)) => reworded,
        // It is reported below if this change breaks it.
        Err(_) => Ok(text.to_owned()),
    };
    let reworded = Reworded::locked(ddl, &reword, stop).await?;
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
        if before.is_ok_and(|before| now.ok() != Some(before)) {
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

/// Tells the change streams of the tables that have a type that their rows read differently from now on.
async fn reset_streams(ddl: &DdlContext, changed: &UserType, stop: &mut Stop) -> Result<()> {
    let catalog = ddl.catalog();
    let has_it = |table: &&Arc<Collection>| {
        needed_by(&catalog, table)
            .iter()
            .any(|own| own.id == changed.id)
    };
    for table in catalog.all_collections().filter(has_it) {
        if catalog.streams_of(table.id).next().is_some() {
            let table = ddl.table(&table.name, |_| Ok(()), stop).await?;
            stream_history::record(ddl, table.id, table.id, TableEvent::Reset).await?;
        }
    }
    Ok(())
}

impl Reworded {
    /// [`Reworded::of`] the catalog after all that it changes is locked.
    async fn locked(ddl: &DdlContext, reword: Reword<'_>, stop: &mut Stop) -> Result<Reworded> {
        let addresses = || {
            Reworded::of(&ddl.catalog(), reword)
                .map_or(Vec::new(), |all| all.addresses(&ddl.catalog()))
        };
        cascade::lock_all(ddl, addresses, stop).await?;
        Reworded::of(&ddl.catalog(), reword)
    }

    fn of(catalog: &Snapshot, reword: Reword<'_>) -> Result<Reworded> {
        let mut all = Reworded::default();
        for table in catalog.all_collections() {
            all.tables
                .extend(Some(of_table(table, reword)?).filter(|new| *new != **table));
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
        for view in catalog.stored_queries() {
            let mut new = View::clone(view);
            new.query = reword(Place::View(view), &view.query)?;
            new.triggers = of_triggers(&view.as_table(), reword)?;
            all.views.extend((new != **view).then_some(new));
        }
        for own in catalog.all_types() {
            let mut new = UserType::clone(own);
            if let Body::Domain(domain) = &mut new.body {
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
        for old in catalog.all_routines() {
            let new = of_routine(catalog, old, reword)?;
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
            ddl.replace(table).await?;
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
        let place = match column.is_generated {
            true => Place::Row(table, Some(column.data_type)),
            false => Place::Default(column.data_type),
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
