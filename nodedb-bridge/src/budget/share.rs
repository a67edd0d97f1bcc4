//! Fair shares of what all clients of a node use (B2).
//!
//! One rule, [`allowance`], divides connections, sessions, threads, memory and the catalog:
//!
//! 1. A sixteenth of each resource is kept for superusers.
//! 2. All other [`Claimant`]s share the rest. Each can take up to four fifths of what the others have not taken.
//! 3. What an end user holds counts for its role too. Rule 2 divides the share of a role among its end users.
//!
//! For example, of 1,600 connections, 100 are kept for superusers. The first role can take 1,200 of the other 1,500, which is
//! three quarters of all. A second role can then take 240 of the remaining 300, and so on. Nothing is set aside
//! for roles that are idle, and nothing is ever taken back. This is the dynamic threshold of Choudhury and Hahne
//! ("Dynamic queue length thresholds for shared-memory packet switches", 1998).
//!
//! [`Shares`] counts things that are refused at the limit. [`crate::threads`] applies the rule to work that waits, and
//! [`super::account`] to memory.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_types::RoleId;
use nodedb_types::limits::{SHARE_OF_FREE_MAX, SUPERUSER_SHARE};
use nodedb_types::role::{Right, Role};

/// A party that has a fair share of the node's resources: a role, the superusers, or a client address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Claimant {
    /// All superusers and the node's internal work. Together they have one share.
    Superuser,
    /// A role's fair share of resources. A session uses the share of its login role, even after `SET ROLE`. A background
    /// job uses the share of its owner. The id is that of [`Role::payer`].
    Role(RoleId),
    /// One end user of a role, by a hash of the subject.
    Subject(RoleId, u64),
    /// The clients from one network address that have not logged in yet.
    Address(IpAddr),
}

impl Claimant {
    pub fn of_role(role: &Role) -> Claimant {
        if role.has(Right::Superuser) {
            Claimant::Superuser
        } else {
            Claimant::Role(role.payer())
        }
    }

    /// Returns the role of an end user, whose share contains that of the end user. Any other claimant is returned unchanged.
    pub fn group(self) -> Claimant {
        match self {
            Claimant::Subject(role, _) => Claimant::Role(role),
            other => other,
        }
    }

    /// Returns the claimant for a client address. IPv6 addresses are grouped by their first 64 bits, because one machine
    /// can use all addresses of such a network.
    pub fn of_address(address: IpAddr) -> Claimant {
        Claimant::Address(match address.to_canonical() {
            IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
            v4 => v4,
        })
    }
}

/// Returns how many more units of a resource the claimant may take within its fair share. `capacity` is the size of the
/// resource. `own` is the amount that this claimant holds, and `total` is the amount that all claimants hold. For an
/// end user, the resource is the share of its role.
pub fn allowance(claimant: Claimant, capacity: usize, total: usize, own: usize) -> usize {
    if claimant == Claimant::Superuser {
        return capacity.saturating_sub(total);
    }
    let free = (capacity - capacity / SUPERUSER_SHARE).saturating_sub(total);
    part_of_free(free, own)
}

/// Returns the largest x with `own + x <= SHARE_OF_FREE_MAX * (free - x)`.
fn part_of_free(free: usize, own: usize) -> usize {
    free.saturating_mul(SHARE_OF_FREE_MAX).saturating_sub(own) / (SHARE_OF_FREE_MAX + 1)
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How many units of a resource each claimant holds.
#[derive(Default, Debug)]
pub struct Holdings {
    by_claimant: BTreeMap<Claimant, usize>,
    /// The sums for each [`Claimant::group`].
    by_group: BTreeMap<Claimant, usize>,
    total: usize,
}

impl Holdings {
    pub fn of(&self, claimant: Claimant) -> usize {
        self.by_claimant.get(&claimant).copied().unwrap_or(0)
    }

    /// Returns the units that the claimant's role holds together with all its end users.
    pub fn of_group(&self, claimant: Claimant) -> usize {
        self.by_group.get(&claimant.group()).copied().unwrap_or(0)
    }

    pub fn total(&self) -> usize {
        self.total
    }

    pub fn claimants(&self) -> usize {
        self.by_claimant.len()
    }

    /// Returns the number of claimants, where a role and its end users count as one.
    pub fn groups(&self) -> usize {
        self.by_group.len()
    }

    /// Returns how many more units the claimant may take of a resource that has `capacity` units.
    pub fn room(&self, claimant: Claimant, capacity: usize) -> usize {
        let of_group = allowance(
            claimant.group(),
            capacity,
            self.total,
            self.of_group(claimant),
        );
        match claimant {
            Claimant::Subject(..) => part_of_free(of_group, self.of(claimant)),
            _ => of_group,
        }
    }

    pub fn allows(&self, claimant: Claimant, capacity: usize) -> bool {
        self.room(claimant, capacity) > 0
    }

    /// Returns the units by which the end users of other roles than the claimant's exceed the largest share of a role.
    pub fn excess_of_others(&self, claimant: Claimant, capacity: usize) -> usize {
        let others = self
            .by_group
            .iter()
            .filter(|(group, _)| **group != claimant.group());
        others
            .map(|(group, held)| {
                (*held - self.of(*group)).saturating_sub(allowance(*group, capacity, 0, 0))
            })
            .sum()
    }

    /// Returns the claimant that holds the most within the group that holds the most.
    pub fn largest(&self) -> Option<Claimant> {
        let (group, _) = self.by_group.iter().max_by_key(|(_, held)| **held)?;
        let members = self
            .by_claimant
            .iter()
            .filter(|(own, _)| own.group() == *group);
        members.max_by_key(|(_, held)| **held).map(|(own, _)| *own)
    }

    pub fn add(&mut self, claimant: Claimant) {
        self.add_units(claimant, 1);
    }

    pub fn remove(&mut self, claimant: Claimant) {
        self.remove_units(claimant, 1);
    }

    pub fn add_units(&mut self, claimant: Claimant, units: usize) {
        self.update(claimant, |held| held + units);
    }

    pub fn remove_units(&mut self, claimant: Claimant, units: usize) {
        self.update(claimant, |held| held - units);
    }

    fn update(&mut self, claimant: Claimant, next: impl Fn(usize) -> usize) {
        for (all, key) in [
            (&mut self.by_claimant, claimant),
            (&mut self.by_group, claimant.group()),
        ] {
            match next(all.get(&key).copied().unwrap_or(0)) {
                0 => all.remove(&key),
                held => all.insert(key, held),
            };
        }
        self.total = next(self.total);
    }
}

/// Divides one resource into fair shares, by counting the units that each claimant holds. Clones share the counts.
#[derive(Clone, Default, Debug)]
pub struct Shares(Arc<Mutex<Holdings>>);

/// A permit for one unit of a resource. Dropping it releases the unit.
#[derive(Debug)]
pub struct Permit {
    shares: Shares,
    claimant: Claimant,
}

impl Shares {
    /// Takes one of `capacity` units. Returns `None` if the claimant has used up its share.
    pub fn take(&self, claimant: Claimant, capacity: usize) -> Option<Permit> {
        let mut held = lock(&self.0);
        held.allows(claimant, capacity).then(|| {
            held.add(claimant);
            let shares = self.clone();
            Permit { shares, claimant }
        })
    }

    /// The number of units of the resource that are in use, summed over all roles and other holders.
    pub fn total(&self) -> usize {
        lock(&self.0).total
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        lock(&self.shares.0).remove(self.claimant);
    }
}

/// Returns the error detail for a client that has used up its fair share of a resource with this capacity.
pub fn exceeded(capacity: usize) -> String {
    format!(
        "At most {capacity} are allowed at a time, and each role is limited to a share of them."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_users_divide_the_share_of_their_role() {
        let shares = Shares::default();
        let all = |claimant| Vec::from_iter(std::iter::from_fn(|| shares.take(claimant, 1600)));
        let users: Vec<_> = (0..50)
            .map(|id| all(Claimant::Subject(RoleId(1), id)))
            .collect();
        assert_eq!([0, 1].map(|at| users[at].len()), [960, 192]);
        assert!(all(Claimant::Role(RoleId(2))).len() >= 240);
        assert_eq!(
            lock(&shares.0).largest(),
            Some(Claimant::Subject(RoleId(1), 0))
        );
    }

    #[test]
    fn the_memory_of_an_end_user_counts_for_its_role() {
        let pool = crate::budget::account::MemoryPool::new(1600);
        let _loan = pool.share_of(Claimant::Subject(RoleId(1), 0)).lend(100);
        assert_eq!(pool.share_of(Claimant::Role(RoleId(1))).used(), 100);
    }

    #[test]
    fn each_role_leaves_some_to_the_next_and_all_leave_some_to_superusers() {
        let shares = Shares::default();
        let all = |claimant| Vec::from_iter(std::iter::from_fn(|| shares.take(claimant, 1600)));
        let roles: Vec<_> = (1..20).map(|id| all(Claimant::Role(RoleId(id)))).collect();
        assert_eq!([0, 1, 2].map(|at| roles[at].len()), [1200, 240, 48]);
        assert!(all(Claimant::Superuser).len() >= 100);
        drop(roles);
        assert_eq!(shares.total(), 0);
    }
}
