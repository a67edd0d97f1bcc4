//! `ALTER COLUMN … ADD GENERATED AS IDENTITY`, and the changes of such a column.

use nodedb_sql::statement::alter_table::ColumnChange;
use nodedb_types::{Collection, Failure, Result, SqlState};

use super::serial::{self, SerialColumn};
use crate::change::{DdlContext, Outcome, exists};
use crate::sequence;
use crate::stop::Stop;

pub(super) async fn alter(
    ddl: &DdlContext,
    table: &Collection,
    at: usize,
    change: ColumnChange,
    stop: &mut Stop,
) -> Result<Outcome> {
    let (column, catalog, mut changed) = (&table.columns[at], ddl.catalog(), table.clone());
    let refused = |problem: &str| {
        let message = format!(
            "column \"{}\" of relation \"{}\" {problem}",
            column.name, table.name
        );
        Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
    };
    let mut owned = catalog
        .sequences_of(table.id)
        .map(|sequence| &sequence.definition);
    let own = owned.find(|sequence| {
        sequence
            .owner
            .is_some_and(|owner| owner.is_identity && owner.column == at)
    });
    match (change, own) {
        (ColumnChange::AddIdentity(..), Some(_)) => {
            return Err(refused("is already an identity column"));
        }
        (ColumnChange::AddIdentity(..), _) if !column.not_null => {
            return Err(refused(
                "must be declared NOT NULL before identity can be added",
            ));
        }
        (ColumnChange::AddIdentity(..), _) if column.default.is_some() => {
            return Err(refused("already has a default value"));
        }
        (ColumnChange::AddIdentity(identity, options), _) => {
            let new = SerialColumn {
                column: at,
                identity: Some(identity),
                options,
            };
            let sequences = serial::sequences(&mut changed, &[new], &catalog)?;
            sequence::make_owned(ddl, &changed, sequences, stop).await?;
        }
        (ColumnChange::AlterIdentity(identity, options), Some(own)) => {
            changed.columns[at].identity = identity.or(column.identity);
            sequence::alter(ddl, own.name.clone(), options, false, stop).await?;
        }
        (ColumnChange::DropIdentity { .. }, Some(own)) => {
            (changed.columns[at].identity, changed.columns[at].default) = (None, None);
            ddl.replace(changed).await?;
            let address =
                nodedb_transaction::catalog::dependency::Address::Sequence(own.name.clone());
            return crate::cascade::drop_all(ddl, &[address], false, stop)
                .await
                .map(Outcome::noted);
        }
        (change, _) => {
            return exists(
                refused("is not an identity column"),
                change == ColumnChange::DropIdentity { if_exists: true },
            );
        }
    }
    ddl.replace(changed).await?;
    Ok(Outcome::Done)
}
