//! Where definitions use types: as the type of a column, and by name in their text.
//!
//! Stored text names a type of the catalog with its schema, `public` included. So it means the same under any search
//! path, and a name without a schema is one that a statement has just written.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::routine::Routine;
use nodedb_expr::user_type::{Body, Declared, UserType, takes_precedence};
use nodedb_sql::name::{ident, relation};
use nodedb_sql::stored::stored_expression;
use nodedb_sql::{parse, print};
use nodedb_types::schema::View;
use nodedb_types::trigger::Triggers;
use nodedb_types::{Collection, CollectionId, Column, Index, RelationName, Result};
use sqlparser::ast::{Expr, ObjectName};

use super::Snapshot;
use super::dependency::{Address, Part};
use super::object::Kind;

/// Replaces the type names in the text of an expression or a query. `replace` returns the new name, or `None` to keep a
/// name.
pub fn with_type_names(
    text: &str,
    is_query: bool,
    mut replace: impl FnMut(&ObjectName) -> Option<RelationName>,
) -> String {
    let mut is_changed = false;
    let mut replace = |written: &ObjectName| {
        let new = replace(written)?;
        is_changed = true;
        Some(ObjectName::from(vec![ident(new.schema()), ident(&new)]))
    };
    let printed = if is_query {
        parse::query(text).map(|tree| print::with_type_names(&tree, &mut replace))
    } else {
        parse::expression(text).map(|tree| print::with_type_names(&tree, &mut replace))
    };
    printed
        .ok()
        .filter(|_| is_changed)
        .unwrap_or_else(|| text.to_owned())
}

/// Converts a type name of the form `schema.name`, as found in SQL text that the catalog stores, to a `RelationName`.
/// Returns `None` for an unqualified name: no search path is applied.
pub fn stored_name(written: &ObjectName) -> Option<RelationName> {
    let (schema, name) = relation(written).ok()?;
    Some(RelationName::new(&schema?, name))
}

/// Schema-qualifies the user-defined types in an expression's text. For example, `x::mood` becomes `x::public.mood`.
pub fn qualified(catalog: &Snapshot, expression: &str) -> String {
    if catalog.all_types().next().is_none() {
        return expression.to_owned();
    }
    with_type_names(expression, false, |written| {
        let found = catalog
            .type_name(written)
            .ok()
            .filter(|_| written.0.len() == 1)?;
        (catalog.user_type(&found).is_some() && !takes_precedence(&found)).then_some(found)
    })
}

/// Adds the schema to each name of a user-defined type in an expression: `x::mood` becomes `x::public.mood`. If there
/// is nothing to add, it returns the original expression, whose nodes keep their positions in the SQL text.
pub fn with_schemas(catalog: &Snapshot, expression: Expr) -> Result<Expr> {
    let text = stored_expression(&expression)?;
    match qualified(catalog, &text) {
        same if same == text => Ok(expression),
        changed => parse::expression(&changed),
    }
}

/// Schema-qualifies the user-defined types in a table's defaults, generated columns and checks.
pub fn qualify_table(catalog: &Snapshot, table: &mut Collection) {
    for column in &mut table.columns {
        if column.is_hidden && column.is_generated && !column.name.is_empty() {
            column.name = qualified(catalog, &column.name);
        }
        column.default = column.default.as_ref().map(|text| qualified(catalog, text));
    }
    for check in &mut table.checks {
        check.condition = qualified(catalog, &check.condition);
    }
}

/// Returns the ids of the user-defined types in `text`, which is a stored expression or query.
pub fn named(catalog: &Snapshot, text: &str, is_query: bool) -> Vec<CollectionId> {
    let mut found = Vec::new();
    if text.contains('.') {
        with_type_names(text, is_query, |written| {
            found.extend(catalog.user_type(&stored_name(written)?).map(|own| own.id));
            None
        });
    }
    found
}

fn type_of(column: &Column) -> Option<CollectionId> {
    column.declared().object()
}

/// A dependency on a type: the address of the dependent catalog object, and the id of the type.
pub type Use = (Address, CollectionId);

pub fn of_table(catalog: &Snapshot, table: &Collection) -> Vec<Use> {
    let mut all = Vec::new();
    let mut add = |part, name: &str, types: Vec<CollectionId>| {
        all.extend(
            types
                .into_iter()
                .map(|id| (Address::part(&table.name, part, name), id)),
        );
    };
    for (_, column) in table.shown() {
        let own = type_of(column);
        add(Part::Column, &column.name, own.into_iter().collect());
        let mut types = named(
            catalog,
            column.default.as_deref().unwrap_or_default(),
            false,
        );
        types.retain(|id| Some(*id) != own);
        add(
            if column.is_generated {
                Part::Column
            } else {
                Part::Default
            },
            &column.name,
            types,
        );
    }
    for own in &table.properties.embeddings {
        let text = super::model::expression(table, own).unwrap_or_default();
        add(
            Part::Embedding,
            &table.columns[own.column].name,
            named(catalog, text, false),
        );
    }
    for check in &table.checks {
        add(
            Part::Constraint,
            &check.name,
            named(catalog, &check.condition, false),
        );
    }
    for (at, text) in table.declared_masks() {
        add(
            Part::Mask,
            &table.columns[at].name,
            named(catalog, text, false),
        );
    }
    for policy in &table.policies.all {
        for condition in [&policy.using, &policy.check].into_iter().flatten() {
            add(
                Part::Policy,
                &policy.name,
                named(catalog, &condition.text, false),
            );
        }
    }
    for stream in catalog.streams_of(table.id) {
        let filter = stream.options.filter.as_deref().unwrap_or_default();
        add(
            Part::Stream,
            stream.shown_name(),
            named(catalog, filter, false),
        );
    }
    all.extend(
        table
            .properties
            .of_type
            .map(|id| (Address::Table(table.name.clone()), id)),
    );
    if let Some(view) = table.defining_view() {
        let whole = Address::Table(table.name.clone());
        all.retain(|(address, _)| !matches!(address, Address::Part(_, Part::Column, _)));
        all.extend(
            of_view(catalog, &view)
                .into_iter()
                .map(|(_, id)| (whole.clone(), id)),
        );
    }
    all.extend(
        catalog
            .indexes_of(table.id)
            .flat_map(|index| of_index(catalog, table, index)),
    );
    all.extend(of_triggers(catalog, &table.name, &table.triggers));
    all.extend(of_partition_key(catalog, table));
    all
}

/// A table cannot lose a part of its partition key, so the whole table depends on the key's types.
fn of_partition_key(catalog: &Snapshot, table: &Collection) -> Vec<Use> {
    let mut types = Vec::new();
    for column in table.partition_key().iter().map(|at| &table.columns[*at]) {
        types.extend(type_of(column));
        if let Some(expression) = column.default.as_ref().filter(|_| column.is_hidden) {
            types.extend(named(catalog, expression, false));
        }
    }
    let whole = |id| (Address::Table(table.name.clone()), id);
    types.into_iter().map(whole).collect()
}

fn of_triggers(catalog: &Snapshot, relation: &RelationName, triggers: &Triggers) -> Vec<Use> {
    let mut all = Vec::new();
    for trigger in triggers.iter() {
        let address = Address::part(relation, Part::Trigger, &trigger.name);
        let types = named(
            catalog,
            trigger.condition.as_deref().unwrap_or_default(),
            false,
        );
        all.extend(types.into_iter().map(|id| (address.clone(), id)));
    }
    all
}

fn of_index(catalog: &Snapshot, table: &Collection, index: &Index) -> Vec<Use> {
    let computed = index
        .entry_columns()
        .into_iter()
        .map(|at| &table.columns[at])
        .filter(|c| c.is_hidden);
    let texts = computed
        .filter_map(|column| column.default.as_ref())
        .chain(&index.condition);
    let types = texts.flat_map(|text| named(catalog, text, false));
    types
        .map(|id| (Address::part(&table.name, Part::Index, &index.name), id))
        .collect()
}

pub fn of_view(catalog: &Snapshot, view: &View) -> Vec<Use> {
    let shown = view
        .columns
        .iter()
        .filter_map(|(_, of)| Declared::from(*of).object());
    let types = shown.chain(named(catalog, &view.query, true));
    types
        .map(|id| (catalog.address_of_query(view), id))
        .chain(of_triggers(catalog, &view.name, &view.triggers))
        .collect()
}

pub fn of_type(catalog: &Snapshot, own: &UserType) -> Vec<Use> {
    let part = |part, name: &str| Address::OfType(own.name.clone(), part, name.to_owned());
    match &own.body {
        Body::Enum(_) => Vec::new(),
        Body::Composite(composite) => {
            let fields = composite.fields();
            let fields = fields.iter();
            fields
                .filter_map(|f| Some((part(Part::Column, &f.name), f.declared().object()?)))
                .collect()
        }
        Body::Domain(domain) => {
            let whole = Address::Object(Kind::Type, own.name.clone());
            let default = named(
                catalog,
                domain.default.as_deref().unwrap_or_default(),
                false,
            );
            let types = domain.base.object().into_iter().chain(default);
            let mut all: Vec<Use> = types.map(|id| (whole.clone(), id)).collect();
            for check in &domain.checks {
                let types = named(catalog, &check.condition, false).into_iter();
                all.extend(types.map(|id| (part(Part::Constraint, &check.name), id)));
            }
            all.retain(|(_, id)| *id != own.id);
            all
        }
    }
}

pub fn of_routine(catalog: &Snapshot, routine: &Routine) -> Vec<Use> {
    let required = routine.required_relations();
    let required = required.filter_map(|name| Some(catalog.user_type(name)?.id));
    let defaults = routine.parameters.iter().flat_map(|p| &p.default);
    let types = required.chain(defaults.flat_map(|text| named(catalog, text, false)));
    types
        .map(|id| (Address::Object(Kind::Routine, routine.key()), id))
        .collect()
}

/// Whether the SQL of a table may name the type `id`. The filters of its change streams are not in its record.
pub fn may_name(catalog: &Snapshot, table: &Collection, id: CollectionId) -> bool {
    table.properties.uses.may_use(id) || has_filter(catalog, table)
}

/// Whether a change stream of a table has a filter.
pub fn has_filter(catalog: &Snapshot, table: &Collection) -> bool {
    (catalog.streams_of(table.id)).any(|stream| stream.options.filter.is_some())
}

/// Returns the catalog objects, and parts of objects, that depend on the named type.
pub fn dependents(catalog: &Snapshot, name: &RelationName) -> Vec<Address> {
    let Some(required) = catalog.user_type(name) else {
        return Vec::new();
    };
    let id = required.id;
    let is_it = |of: Declared| of.object() == Some(id);
    let types = catalog.all_types().filter(|own| {
        own.as_domain()
            .is_none_or(|domain| is_it(domain.base) || domain.uses.may_use(id))
    });
    let types = types.flat_map(|own| of_type(catalog, own));
    let tables = catalog.all_collections().filter(|table| {
        table
            .columns
            .iter()
            .any(|own| is_it(own.declared()) || is_it(own.data_type.into()))
            || table.properties.of_type == Some(id)
            || may_name(catalog, table, id)
    });
    let tables = tables.flat_map(|table| of_table(catalog, table));
    let views = catalog.stored_queries().filter(|view| {
        view.columns.iter().any(|(_, of)| is_it((*of).into())) || view.uses.may_use(id)
    });
    let views = views.flat_map(|view| of_view(catalog, view));
    let uses = types
        .chain(tables)
        .chain(views)
        .chain(catalog.all_routines().flat_map(|r| of_routine(catalog, r)))
        .filter(|(_, id)| *id == required.id);
    let mut seen = BTreeSet::new();
    uses.map(|(address, _)| address)
        .filter(|address| seen.insert(address.clone()))
        .collect()
}

/// The enums and composite types that are needed to read a table's rows.
pub fn needed_by(catalog: &Snapshot, table: &Collection) -> Vec<Arc<UserType>> {
    let mut next: Vec<Declared> = table.shown().map(|(_, c)| c.data_type.into()).collect();
    let mut all: Vec<Arc<UserType>> = Vec::new();
    while let Some(of) = next.pop() {
        let found = of.object().and_then(|id| catalog.type_by_id(id));
        if let Some(found) = found.filter(|found| all.iter().all(|known| known.id != found.id)) {
            next.extend(found.parts());
            all.push(found.clone());
        }
    }
    all
}
