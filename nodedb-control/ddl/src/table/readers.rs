//! The views and row policies that read a table, and whether an `ALTER TABLE` has changed their meaning.
//!
//! Their text can stay valid and still mean something else: a dropped column's name resolves to an outer query or to
//! a document field, a renamed column captures a name, or a field's values move to a new column. [`Readers`] records
//! what the names resolve to before the change, and compares after it.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::user_type::Declared;
use nodedb_query::Resolution;
use nodedb_types::access::{Authority, Policy};
use nodedb_types::schema::View;
use nodedb_types::{Collection, CollectionId, RelationName};

use crate::change::DdlContext;

/// Identifies a row policy by the name of its table and its own name.
pub type PolicyName = (RelationName, String);

/// The new name that an `ALTER TABLE` operation introduces: that of an added column, a renamed column or the renamed table.
pub enum NewName {
    Added(String),
    Renamed(String),
    Table(String),
}

/// The views and row policies that read a table, recorded before an `ALTER TABLE`. Used afterwards to check that the
/// names in their SQL have kept their meaning.
pub struct Readers {
    table: RelationName,
    /// The name that the table has after the `ALTER TABLE`, which may rename it.
    pub table_after: RelationName,
    /// Set only for a document collection, where the name was a field until now.
    new_name: Option<NewName>,
    views: Vec<(CollectionId, Vec<Resolution>)>,
    /// The types that the views gave before the operation.
    view_types: Vec<(CollectionId, Vec<Declared>)>,
    policies: Vec<(PolicyName, Vec<Resolution>)>,
    /// Set when a column is added: the readers that a dump would restore with the same meaning. That must stay so.
    dumpable_views: Vec<CollectionId>,
    dumpable_policies: Vec<PolicyName>,
}

impl Readers {
    /// Records the views and policies that read `table`. The caller must have locked the table, so that no such view or
    /// policy is created meanwhile.
    pub fn of(ddl: &DdlContext, table: &Collection, new_name: Option<NewName>) -> Readers {
        let catalog = ddl.catalog();
        let is_read = |reads: &[(RelationName, usize)]| reads.iter().any(|r| r.0 == table.name);
        let views = catalog.views_over(&table.name);
        let adds_column = matches!(new_name, Some(NewName::Added(_)));
        let dumpable_views = views
            .iter()
            .filter(|view| adds_column && !is_view_shadowed(ddl, view));
        let dumpable_views = dumpable_views.map(|view| view.id).collect();
        let view_types = views
            .iter()
            .filter_map(|view| Some((view.id, types_of(ddl, view)?)));
        let views = views
            .iter()
            .filter_map(|view| Some((view.id, of_view(ddl, view)?)));
        let (mut policies, mut dumpable_policies) = (Vec::new(), Vec::new());
        for owner in catalog.all_collections() {
            for policy in &owner.policies.all {
                let mut conditions = [&policy.using, &policy.check].into_iter().flatten();
                if (owner.id == table.id || conditions.any(|c| is_read(&c.reads)))
                    && let Some(resolutions) = of_policy(ddl, owner, policy)
                {
                    let name = (owner.name.clone(), policy.name.clone());
                    if adds_column && !is_policy_shadowed(ddl, owner, policy) {
                        dumpable_policies.push(name.clone());
                    }
                    policies.push((name, resolutions));
                }
            }
        }
        Readers {
            table: table.name.clone(),
            table_after: match &new_name {
                Some(NewName::Table(name)) => table.name.beside(&**name),
                _ => table.name.clone(),
            },
            new_name: new_name.filter(|_| table.document().is_some()),
            views: views.collect(),
            view_types: view_types.collect(),
            policies,
            dumpable_views,
            dumpable_policies,
        }
    }

    /// Whether the `ALTER TABLE` has changed the column types of `view`, or has made its query invalid.
    pub fn is_view_retyped(&self, ddl: &DdlContext, view: &Arc<View>) -> bool {
        let before = self.view_types.iter().find(|(id, _)| *id == view.id);
        types_of(ddl, view).is_none_or(|types| match before {
            Some((_, before)) => types != *before,
            None => !types
                .into_iter()
                .eq((0..view.columns.len()).map(|at| view.declared(at))),
        })
    }

    /// Returns a view that reads the table, also through other views, and whose query has become invalid. A new collation
    /// passes through a view without changing its types.
    pub fn invalid_view(&self, ddl: &DdlContext) -> Option<Arc<View>> {
        let (catalog, mut seen) = (ddl.catalog(), BTreeSet::new());
        let mut waiting = catalog.views_over(&self.table_after);
        while let Some(view) = waiting.pop() {
            if seen.insert(view.name.clone()) {
                if types_of(ddl, &view).is_none() {
                    return Some(view);
                }
                waiting.extend(catalog.views_over(&view.name));
            }
        }
        None
    }

    /// Whether the `ALTER TABLE` has changed what a name in `view` refers to. Also true if a name would refer to something
    /// else after a dump and restore, which resolves the view's SQL text again. It assumes that the view is still valid.
    pub fn is_view_changed(&self, ddl: &DdlContext, view: &Arc<View>) -> bool {
        let before = self.views.iter().find(|(id, _)| *id == view.id);
        let both = before.zip(of_view(ddl, view));
        // An incremental view would have old rows beside new ones.
        let is_kept = ddl
            .catalog()
            .collection(&view.name)
            .is_some_and(|own| own.consumer().is_some());
        let has_other_row = |(before, after): (&Resolution, &Resolution)| {
            matches!(before, Resolution::Row { .. }) && before != after
        };
        both.is_some_and(|((_, before), after)| {
            self.differ(before, &after, true)
                || is_kept && before.iter().zip(&after).any(has_other_row)
        }) || self.dumpable_views.contains(&view.id) && is_view_shadowed(ddl, view)
    }

    /// Returns the row policies whose meaning the `ALTER TABLE` has changed. Such a policy is still valid SQL, but a name
    /// in it now refers to something else.
    pub fn changed_policies(&self, ddl: &DdlContext) -> Vec<PolicyName> {
        let catalog = ddl.catalog();
        let changed = |(id @ (table, name), before): &(PolicyName, Vec<Resolution>)| {
            let is_own = *table == self.table;
            let table = if is_own { &self.table_after } else { table };
            let owner = catalog.collection(table)?;
            let policy = owner.policies.all.iter().find(|p| p.name == *name)?;
            let after = of_policy(ddl, owner, policy)?;
            let differ = self.differ(before, &after, is_own)
                || self.dumpable_policies.contains(id) && is_policy_shadowed(ddl, owner, policy);
            differ.then(|| (table.clone(), name.clone()))
        };
        self.policies.iter().filter_map(changed).collect()
    }

    /// `is_own`: a field whose table is not recorded may belong to the altered table.
    fn differ(&self, before: &[Resolution], after: &[Resolution], is_own: bool) -> bool {
        let is_same = |(before, after): (&Resolution, &Resolution)| {
            after.means_same(before) || self.follows_field(before, after)
        };
        before.len() != after.len()
            || !before.iter().zip(after).all(is_same)
            || after.iter().any(|after| self.misses_field(after, is_own))
    }

    /// Whether a name resolves to the same field of the renamed table. A field that has become a column does not count:
    /// it compares by the column's type, and a default may have filled it.
    fn follows_field(&self, before: &Resolution, after: &Resolution) -> bool {
        match (&self.new_name, before, after) {
            (
                Some(NewName::Table(_)),
                Resolution::Field { origin, name, .. },
                Resolution::Field {
                    origin: now,
                    name: same,
                    table,
                },
            ) => origin == now && name == same && table.as_ref() == Some(&self.table_after),
            _ => false,
        }
    }

    /// Whether a name still looks in the document for a field that is stored in a column from now on.
    fn misses_field(&self, after: &Resolution, is_own: bool) -> bool {
        let (
            Some(NewName::Added(new) | NewName::Renamed(new)),
            Resolution::Field { table, name, .. },
        ) = (&self.new_name, after)
        else {
            return false;
        };
        table.as_ref().map_or(is_own, |table| *table == self.table)
            && name.as_ref().is_none_or(|name| name == new)
    }
}

fn types_of(ddl: &DdlContext, view: &Arc<View>) -> Option<Vec<Declared>> {
    let types = ddl.bind_as(Authority::of_node(), |context| {
        nodedb_query::view_types(view, context)
    });
    types.ok()
}

fn is_view_shadowed(ddl: &DdlContext, view: &Arc<View>) -> bool {
    ddl.bind(|context| Ok(nodedb_query::is_view_shadowed(view, context))) == Ok(true)
}

fn is_policy_shadowed(ddl: &DdlContext, table: &Arc<Collection>, policy: &Policy) -> bool {
    let mut conditions = [&policy.using, &policy.check].into_iter().flatten();
    conditions.any(|condition| {
        ddl.bind(|context| Ok(nodedb_query::is_policy_shadowed(table, condition, context)))
            == Ok(true)
    })
}

fn of_view(ddl: &DdlContext, view: &Arc<View>) -> Option<Vec<Resolution>> {
    let resolved = ddl.bind(|context| nodedb_query::view_resolutions(view, context));
    resolved.ok()
}

fn of_policy(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    policy: &Policy,
) -> Option<Vec<Resolution>> {
    let mut all = Vec::new();
    for condition in [&policy.using, &policy.check].into_iter().flatten() {
        let resolved =
            ddl.bind(|context| nodedb_query::policy_resolutions(table, condition, context));
        all.extend(resolved.ok()?);
    }
    Some(all)
}
