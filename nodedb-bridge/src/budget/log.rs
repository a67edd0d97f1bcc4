//! Limits the rate at which each author can write lines to the server's log (B2).
//!
//! Code that logs because of a client names the [`Author`]. The logger asks its [`Limiter`] before it writes a line. A line
//! without an author is charged to its place in the code, so a forgotten one cannot fill the disk either.
//!
//! | author | has a rate for | shares a total with |
//! |---|---|---|
//! | a superuser | | |
//! | the sessions of a role | all their lines | |
//! | an end user | all its lines | the end users of its role |
//! | the owner of an object that a background job works on | each place in the code | |
//! | an address | each place in the code, and each existing role that it fails to log in as | all addresses |
//!
//! So a flood suppresses only lines of its own author and kind. Half of a total is kept for authors that have been silent for
//! a minute, so a few loud ones cannot use it up. Each started KiB of a line counts as one line.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use nodedb_types::RoleId;
use nodedb_types::limits::{
    LOG_AUTHORS_MAX, LOG_FIELD_BYTES_MAX, LOG_LINES_OF_ADDRESS, LOG_LINES_OF_ROLE,
    LOG_UNKNOWN_FIELD_BYTES_MAX,
};
use nodedb_types::role::Role;
use nodedb_types::role_budget::Limit;

use super::rate::Rate;
use super::share::Claimant;

const MINUTE_NS: u64 = 60_000_000_000;
/// The bytes that count as one line.
const LINE_BYTES: usize = 1 << 10;
/// The least time between two searches for counters that can be discarded.
const SWEEP_NS: u64 = 1_000_000_000;

thread_local! {
    static CURRENT: Cell<Author> = const { Cell::new(Author::NODE) };
}

/// The role or address that causes a line of the log, with its limits in lines per minute.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Author {
    /// `None` for the node itself.
    claimant: Option<Claimant>,
    /// The role as which an address has tried to log in.
    target: Option<RoleId>,
    /// Whether each place in the code has its own rate.
    is_by_place: bool,
    lines: Option<u64>,
    /// The total that a budget sets for the role.
    total: Option<u64>,
}

impl Author {
    const NODE: Author = Author {
        claimant: None,
        target: None,
        is_by_place: true,
        lines: Some(LOG_LINES_OF_ROLE),
        total: None,
    };

    /// The sessions of a login, with the limits of its role's budget.
    pub fn of_login(role: &Role, claimant: Claimant, is_restricted: bool) -> Author {
        let (budget, limit) = (&role.budget, Limit::LogLinesPerMinute);
        let default = (!budget.each.contains_key(&limit)).then_some(LOG_LINES_OF_ROLE);
        let is_limited = claimant != Claimant::Superuser;
        Author {
            claimant: Some(claimant),
            target: None,
            is_by_place: false,
            lines: (budget.of_each(limit, is_restricted).or(default)).filter(|_| is_limited),
            total: budget.of_total(limit).filter(|_| is_limited),
        }
    }

    /// The owner of an object that a background job works on.
    pub fn of_owner(role: RoleId) -> Author {
        Author {
            claimant: Some(Claimant::Role(role)),
            lines: Some(LOG_LINES_OF_ADDRESS),
            ..Author::NODE
        }
    }

    /// A client that has not logged in.
    pub fn of_client(client: Option<SocketAddr>) -> Author {
        let address = client.map_or(IpAddr::from([0; 4]), |client| client.ip());
        Author {
            claimant: Some(Claimant::of_address(address)),
            lines: Some(LOG_LINES_OF_ADDRESS),
            ..Author::NODE
        }
    }

    /// Returns the author of this client's attempts to log in as an existing role. Other attempts cannot hide these.
    pub fn trying(self, target: Option<RoleId>) -> Author {
        Author { target, ..self }
    }

    /// Runs `log`, and charges the lines that it writes to this author.
    pub fn logs(self, log: impl FnOnce()) {
        let outer = CURRENT.replace(self);
        log();
        CURRENT.set(outer);
    }

    /// The author of the line that the calling thread writes now.
    pub fn current() -> Author {
        CURRENT.get()
    }

    /// Who pays for the author's lines. `None` for the node itself.
    pub fn claimant(self) -> Option<Claimant> {
        self.claimant
    }

    /// The bytes to which each field of the author's lines is cut.
    pub fn field_bytes_max(self) -> usize {
        match self.claimant {
            Some(Claimant::Address(_)) => LOG_UNKNOWN_FIELD_BYTES_MAX,
            _ => LOG_FIELD_BYTES_MAX,
        }
    }

    /// Returns the total that a line counts against besides the author's own rate, with its lines per minute.
    fn shared(self, place: usize, is_first: bool) -> Option<(Total, u64)> {
        let half = LOG_LINES_OF_ROLE / 2;
        match (self.claimant?, self.total) {
            (Claimant::Address(_), _) => {
                let has_target = self.target.is_some();
                Some((Total::Addresses(place, has_target, is_first), half))
            }
            (claimant, Some(lines)) => Some((Total::Role(claimant.group()), lines)),
            (Claimant::Subject(role, _), None) => {
                let lines = self.lines?.max(half);
                Some((Total::EndUsers(role, is_first), lines))
            }
            _ => None,
        }
    }
}

/// A rate that several authors share. The last flag tells the half for silent authors from the other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Total {
    Addresses(usize, bool, bool),
    EndUsers(RoleId, bool),
    Role(Claimant),
}

/// Decides which lines are written.
#[derive(Default)]
pub struct Limiter {
    /// For each rate, the time at which all of it is available again.
    own: BTreeMap<(Option<Claimant>, Option<RoleId>, usize), u64>,
    totals: BTreeMap<Total, u64>,
    sweep_ns: u64,
}

impl Limiter {
    pub const fn new() -> Limiter {
        Limiter {
            own: BTreeMap::new(),
            totals: BTreeMap::new(),
            sweep_ns: 0,
        }
    }

    /// Counts a line of `bytes` from a place in the code, and returns whether it may be written. `now_ns` is from the
    /// monotonic clock.
    pub fn admit(&mut self, author: Author, place: usize, bytes: usize, now_ns: u64) -> bool {
        if author.lines.is_none() && author.total.is_none() {
            return true;
        }
        let is_recent = |full_ns: u64| now_ns < full_ns.saturating_add(MINUTE_NS);
        if now_ns >= self.sweep_ns {
            self.sweep_ns = now_ns + SWEEP_NS;
            self.own.retain(|_, full_ns| is_recent(*full_ns));
            self.totals.retain(|_, full_ns| is_recent(*full_ns));
        }
        // A long line needs only its first unit, and leaves a debt.
        let charge = |full_ns: Option<&u64>, units: u64| {
            let (full_ns, period_ns) = (full_ns.copied().unwrap_or(0), MINUTE_NS);
            let rate = Rate { units, period_ns };
            let lines = bytes.div_ceil(LINE_BYTES) as u64;
            (rate.take(full_ns, 1, now_ns)).map(|_| rate.overdraw(full_ns, lines, now_ns))
        };
        let own_place = if author.is_by_place { place } else { 0 };
        let key = (author.claimant, author.target, own_place);
        let known = self.own.get(&key);
        let Some(own_ns) = charge(known, author.lines.unwrap_or(u64::MAX)) else {
            return false;
        };
        if let Some((total, lines)) = author.shared(place, known.is_none()) {
            let is_crowded = known.is_none() && self.own.len() >= LOG_AUTHORS_MAX;
            match charge(self.totals.get(&total), lines) {
                Some(total_ns) if !is_crowded => self.totals.insert(total, total_ns),
                _ => return false,
            };
        }
        self.own.insert(key, own_ns);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(number: u16) -> Author {
        let [high, low] = number.to_be_bytes();
        Author::of_client(Some(SocketAddr::from(([10, 0, high, low], 1))))
    }

    fn flood(limiter: &mut Limiter, author: Author, place: usize, bytes: usize) -> u64 {
        (0..2000)
            .filter(|_| limiter.admit(author, place, bytes, 1))
            .count() as u64
    }

    #[test]
    fn a_flood_hides_only_its_own_lines() {
        let limiter = &mut Limiter::new();
        assert_eq!(flood(limiter, client(0), 1, 100), LOG_LINES_OF_ADDRESS);
        assert!(limiter.admit(client(0), 2, 100, 1), "another kind");
        let of_role = client(0).trying(Some(RoleId(7)));
        assert!(limiter.admit(of_role, 1, 100, 1), "another user");
        let loud: u64 = (1..100).map(|n| flood(limiter, client(n), 1, 100)).sum();
        assert!(loud < LOG_LINES_OF_ROLE);
        assert!(limiter.admit(client(100), 1, 100, 1), "a silent address");
        assert!(
            limiter.admit(client(0), 1, 100, MINUTE_NS),
            "a minute later"
        );
    }

    #[test]
    fn many_addresses_have_a_total() {
        let limiter = &mut Limiter::new();
        let lines: u64 = (0..400).map(|n| flood(limiter, client(n), 1, 100)).sum();
        assert_eq!(lines, LOG_LINES_OF_ROLE);
    }

    #[test]
    fn only_superusers_are_unlimited_and_long_lines_count_more() {
        let (limiter, role) = (&mut Limiter::new(), Role::owner());
        let login = |claimant| Author::of_login(&role, claimant, false);
        assert_eq!(flood(limiter, login(Claimant::Superuser), 1, 100), 2000);
        let plain = login(Claimant::Role(RoleId(7)));
        assert_eq!(flood(limiter, plain, 1, 4 << 10), LOG_LINES_OF_ROLE / 4);
        assert_eq!(flood(limiter, Author::current(), 1, 100), LOG_LINES_OF_ROLE);
    }
}
