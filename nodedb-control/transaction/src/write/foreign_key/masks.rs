//! Keeps a referential action from revealing masked values (S1).
//!
//! An action runs as the owner of the referencing table, from whom nothing is masked. But the role of the statement chooses
//! the new values. So an action may assign only what that role could assign in an `UPDATE` of its own.

use super::*;

/// Whether an update of the columns `assigned` of `root` may move a row to another partition of `table`.
fn may_move(table: &Collection, root: &Collection, assigned: &[usize]) -> bool {
    let key = table
        .properties
        .partitioning
        .iter()
        .flat_map(|own| &own.key);
    key.map(|at| &table.columns[*at]).any(|column| {
        column.is_generated
            || assigned
                .iter()
                .any(|at| root.columns[*at].name == column.name)
    })
}

/// Fails with 42501 if `action` would update a column that a mask, a check or a generated column combines with a column
/// that is masked for the statement's role. The keys were all deleted, or all changed.
pub(super) async fn check_action(
    context: &StatementContext,
    command: &Command,
    (of, reference, to): (&Arc<Collection>, &Reference, &Collection),
    action: ReferenceAction,
    removed: &[RemovedKey],
) -> Result<()> {
    let is_delete = removed[0].after.is_none();
    if of.policies.masks.is_empty() || is_delete && action == ReferenceAction::Cascade {
        return Ok(());
    }
    let catalog = command.transaction.catalog();
    let who = catalog.authority(context.info.role);
    if !of.masks_any(&who) {
        return Ok(());
    }
    let assigned = if is_delete && !reference.set_columns.is_empty() {
        &reference.set_columns
    } else {
        &reference.columns
    };
    let checked = RunAs::owner_of(of).with_bind_context(&catalog, context, |binding| {
        let tables = Vec::from_iter(catalog.descendants(of).into_iter().chain([of]));
        if tables.iter().any(|own| may_move(own, of, assigned))
            && tables
                .iter()
                .any(|own| nodedb_query::has_before_insert(own))
        {
            let action = "Updating the partition key of a table with a BEFORE INSERT trigger";
            of.require_unmasked(of.kept(), &who, action)?;
        }
        let is_hidden = |at| of.masks_column(at, &who);
        nodedb_query::check_masked_update(of, catalog.descendants(of), assigned, is_hidden, binding)
    });
    let Err(refusal) = checked else {
        return Ok(());
    };
    // The action is harmless if no row refers to the keys.
    let keys = removed.iter().map(|key| key.before.clone()).collect();
    let hint = format!("The foreign key \"{}\" would update it.", reference.name);
    let unreferenced = unused(context, command, to, of, reference, keys).await;
    unreferenced.map_err(|failure| match failure.code() {
        SqlState::ForeignKeyViolation => refusal.with_hint(hint),
        _ => failure,
    })
}
