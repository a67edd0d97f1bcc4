//! The memory of a table that cannot be evicted, and the roles that it counts for (B2).
//!
//! A core does not know the owners of tables. So growth counts for the role that has last written the table. What a table
//! has after a restart counts for the superusers.

use nodedb_bridge::budget::share::Claimant;

/// The result of the last measurement of one table on one shard.
#[derive(Default)]
pub struct Measured {
    /// The bytes of its indexes and its set of live rows.
    pub bytes: usize,
    pub is_temporary: bool,
    /// The role that has last added rows or built an index.
    pub writer: Option<Claimant>,
    charges: Vec<(Claimant, usize)>,
}

impl Measured {
    /// The bytes that count for each role.
    pub fn charges(&self) -> &[(Claimant, usize)] {
        &self.charges
    }

    pub fn charged_bytes(&self) -> usize {
        self.charges.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Changes the sum of the charges to `bytes`. The last writer is charged for growth, and is the first to be refunded.
    pub fn charge(&mut self, bytes: usize) {
        let (writer, before) = (
            self.writer.unwrap_or(Claimant::Superuser),
            self.charged_bytes(),
        );
        let known = self.charges.iter().position(|(own, _)| *own == writer);
        let at = known.unwrap_or(self.charges.len());
        if known.is_none() {
            self.charges.push((writer, 0));
        }
        self.charges.swap(0, at);
        self.charges[0].1 += bytes.saturating_sub(before);
        let mut freed = before.saturating_sub(bytes);
        self.charges.retain_mut(|(_, held)| {
            let refund = freed.min(*held);
            freed -= refund;
            *held -= refund;
            *held > 0
        });
        assert_eq!(self.charged_bytes(), bytes, "each byte counts for one role");
    }
}

#[cfg(test)]
mod tests {
    use nodedb_types::RoleId;

    use super::*;

    #[test]
    fn the_last_writer_is_charged_and_refunded_first() {
        let (mut measured, role) = (Measured::default(), Claimant::Role(RoleId(100)));
        measured.charge(100);
        measured.writer = Some(role);
        measured.charge(150);
        measured.charge(130);
        assert_eq!(measured.charges(), [(role, 30), (Claimant::Superuser, 100)]);
        measured.charge(60);
        assert_eq!(measured.charges(), [(Claimant::Superuser, 60)]);
    }
}
