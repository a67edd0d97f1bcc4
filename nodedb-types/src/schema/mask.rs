//! The one rule that decides from which roles a mask hides a column.
//!
//! All code that can show a stored value asks [`Collection::masks_column`] or [`Collection::masks_any`] (S1).

use super::Collection;
use crate::access::{Authority, Mask, ObjectKind, Part, Privilege};
use crate::{Failure, Result, SqlState};

impl Collection {
    /// Iterates over the positions and the expressions of the masks that `SET MASK` has declared.
    pub fn declared_masks(&self) -> impl Iterator<Item = (usize, &str)> {
        let all = self.policies.masks.iter();
        all.filter(|(_, mask)| matches!(mask, Mask::Declared(_)))
            .map(|(at, mask)| (*at, mask.expression()))
    }

    /// Whether a mask hides the column at position `at` from `who`.
    pub fn masks_column(&self, at: usize, who: &Authority) -> bool {
        let access = &self.access;
        let lacks = |at: &usize| {
            let own = access.allows_part(Part::Column(*at), who);
            !access.is_owned_by(who)
                && !own
                    .and(access.allows(ObjectKind::Table, who))
                    .has(Privilege::Unmask)
        };
        match self.policies.masks.get(&at) {
            None => false,
            Some(Mask::Declared(_)) => lacks(&at),
            Some(Mask::Derived(sources)) => lacks(&at) && sources.iter().any(lacks),
        }
    }

    /// Whether a mask hides any column from `who`.
    pub fn masks_any(&self, who: &Authority) -> bool {
        self.policies
            .masks
            .keys()
            .any(|at| self.masks_column(*at, who))
    }

    /// Fails with 42501 if a mask hides one of `columns` from `who`. `action` is as for [`Collection::masked`].
    pub fn require_unmasked(
        &self,
        columns: impl IntoIterator<Item = usize>,
        who: &Authority,
        action: &str,
    ) -> Result<()> {
        let hidden = columns.into_iter().find(|at| self.masks_column(*at, who));
        hidden.map_or(Ok(()), |at| Err(self.masked(at, action)))
    }

    /// Creates the 42501 error for work that needs the plain values of the masked column at position `at`. `action` is the
    /// subject of the detail's sentence, such as "A text search".
    pub fn masked(&self, at: usize, action: &str) -> Failure {
        let (column, table) = (&self.columns[at].name, &self.name);
        let message = format!("permission denied for masked column \"{column}\" of table {table}");
        Failure::new(SqlState::InsufficientPrivilege, message)
            .with_detail(format!("{action} needs the privilege UNMASK."))
    }
}
