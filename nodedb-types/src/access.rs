//! Owners, grants and row policies of catalog objects.
//!
//! As in PostgreSQL, an object without grants gives its owner all privileges and PUBLIC the default
//! privileges of its kind. An [`Authority`] is a role with its own rights and those of the roles that it
//! belongs to.

use crate::RelationName;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::{RoleId, StreamId};

impl RoleId {
    /// The pseudo-role `PUBLIC`. A grant to it applies to every role.
    pub const PUBLIC: RoleId = RoleId(0);
}

/// A privilege that `GRANT` can give.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Privilege {
    Insert,
    Select,
    Update,
    Delete,
    Truncate,
    References,
    Trigger,
    Execute,
    Usage,
    Create,
    Temporary,
    Connect,
    /// Reading the plain values of masked columns.
    Unmask,
}

impl Privilege {
    /// All privileges, in the order in which PostgreSQL shows them.
    pub const ALL: [Privilege; 13] = [
        Privilege::Insert,
        Privilege::Select,
        Privilege::Update,
        Privilege::Delete,
        Privilege::Truncate,
        Privilege::References,
        Privilege::Trigger,
        Privilege::Execute,
        Privilege::Usage,
        Privilege::Create,
        Privilege::Temporary,
        Privilege::Connect,
        Privilege::Unmask,
    ];

    pub fn word(self) -> &'static str {
        match self {
            Privilege::Insert => "INSERT",
            Privilege::Select => "SELECT",
            Privilege::Update => "UPDATE",
            Privilege::Delete => "DELETE",
            Privilege::Truncate => "TRUNCATE",
            Privilege::References => "REFERENCES",
            Privilege::Trigger => "TRIGGER",
            Privilege::Execute => "EXECUTE",
            Privilege::Usage => "USAGE",
            Privilege::Create => "CREATE",
            Privilege::Temporary => "TEMPORARY",
            Privilege::Connect => "CONNECT",
            Privilege::Unmask => "UNMASK",
        }
    }

    /// Looks up a privilege by its SQL keyword, ignoring case. `TEMP` is short for `TEMPORARY`.
    pub fn named(word: &str) -> Option<Privilege> {
        let word = word.to_ascii_uppercase();
        let word = if word == "TEMP" { "TEMPORARY" } else { &word };
        Privilege::ALL.into_iter().find(|p| p.word() == word)
    }

    /// The letter that stands for this privilege in an access control list.
    pub fn letter(self) -> char {
        match self {
            Privilege::Insert => 'a',
            Privilege::Select => 'r',
            Privilege::Update => 'w',
            Privilege::Delete => 'd',
            Privilege::Truncate => 'D',
            Privilege::References => 'x',
            Privilege::Trigger => 't',
            Privilege::Execute => 'X',
            Privilege::Usage => 'U',
            Privilege::Create => 'C',
            Privilege::Temporary => 'T',
            Privilege::Connect => 'c',
            Privilege::Unmask => 'M',
        }
    }
}

/// A set of privileges.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Privileges(u16);

impl Privileges {
    pub const NONE: Privileges = Privileges(0);

    pub const fn of(privilege: Privilege) -> Privileges {
        Privileges(1 << privilege as u16)
    }

    #[must_use]
    pub const fn with(self, privilege: Privilege) -> Privileges {
        self.and(Privileges::of(privilege))
    }

    /// Returns the union of the two sets.
    #[must_use]
    pub const fn and(self, other: Privileges) -> Privileges {
        Privileges(self.0 | other.0)
    }

    #[must_use]
    pub const fn without(self, other: Privileges) -> Privileges {
        Privileges(self.0 & !other.0)
    }

    /// Returns the intersection of the two sets.
    #[must_use]
    pub const fn common(self, other: Privileges) -> Privileges {
        Privileges(self.0 & other.0)
    }

    pub const fn has(self, privilege: Privilege) -> bool {
        self.0 & Privileges::of(privilege).0 != 0
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn iter(self) -> impl Iterator<Item = Privilege> {
        let all = Privilege::ALL.into_iter();
        all.filter(move |privilege| self.has(*privilege))
    }

    /// Returns one letter per privilege, which is the form that the catalog stores.
    pub fn letters(self) -> String {
        self.iter().map(Privilege::letter).collect()
    }

    pub fn from_letters(letters: &str) -> Option<Privileges> {
        let mut all = Privileges::NONE;
        for letter in letters.chars() {
            let mut known = Privilege::ALL.into_iter();
            all = all.with(known.find(|privilege| privilege.letter() == letter)?);
        }
        Some(all)
    }
}

impl fmt::Debug for Privileges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.letters())
    }
}

/// The kinds of object on which privileges can be granted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ObjectKind {
    /// A table or a view.
    Table,
    Column,
    Sequence,
    Schema,
    Database,
    Stream,
    /// A function or a procedure.
    Routine,
    /// An embedding model.
    Model,
    Tablespace,
}

impl ObjectKind {
    /// All privileges that can be granted on this kind of object.
    pub fn grantable(self) -> Privileges {
        match self {
            ObjectKind::Table | ObjectKind::Column => self.all().with(Privilege::Unmask),
            _ => self.all(),
        }
    }

    /// The privileges that `GRANT ALL` gives on this kind of object. `UNMASK` must be granted by name.
    pub fn all(self) -> Privileges {
        use Privilege as P;
        let list: &[Privilege] = match self {
            ObjectKind::Table => &[
                P::Insert,
                P::Select,
                P::Update,
                P::Delete,
                P::Truncate,
                P::References,
                P::Trigger,
            ],
            ObjectKind::Column => &[P::Insert, P::Select, P::Update, P::References],
            ObjectKind::Sequence => &[P::Select, P::Update, P::Usage],
            ObjectKind::Schema => &[P::Usage, P::Create],
            ObjectKind::Database => &[P::Create, P::Temporary, P::Connect],
            ObjectKind::Stream => &[P::Select],
            ObjectKind::Routine => &[P::Execute],
            ObjectKind::Model => &[P::Usage],
            ObjectKind::Tablespace => &[P::Create],
        };
        let one = |all: Privileges, privilege: &Privilege| all.with(*privilege);
        list.iter().fold(Privileges::NONE, one)
    }

    /// The privileges that `PUBLIC` has by default on this kind of object.
    pub fn of_public(self) -> Privileges {
        match self {
            ObjectKind::Database => Privileges::of(Privilege::Temporary).with(Privilege::Connect),
            ObjectKind::Routine => Privileges::of(Privilege::Execute),
            _ => Privileges::NONE,
        }
    }
}

/// What a grant applies to: a whole object, or one column or change stream of a table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    Whole,
    /// The grant applies to one column, identified by its position in the table.
    Column(usize),
    /// The grant applies to one change stream of the table.
    Stream(StreamId),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grant {
    pub part: Part,
    pub to: RoleId,
    pub by: RoleId,
    pub what: Privileges,
    /// The granted privileges that the grantee may grant to others (`WITH GRANT OPTION`).
    pub passable: Privileges,
}

/// An object's owner and grants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Access {
    pub owner: RoleId,
    /// The grants on the whole object, including the owner's privileges. `None` until the first `GRANT` or `REVOKE`, which
    /// means the default privileges.
    pub whole: Option<Vec<Grant>>,
    pub parts: Vec<Grant>,
    /// What the owner has opened to restricted sessions: the whole object, or change streams of a table.
    pub opened: Vec<Part>,
}

impl Default for Access {
    fn default() -> Access {
        Access::of(RoleId::OWNER)
    }
}

impl Access {
    /// Creates the access rights of a new object: an owner and no explicit grants.
    pub fn of(owner: RoleId) -> Access {
        Access {
            owner,
            whole: None,
            parts: Vec::new(),
            opened: Vec::new(),
        }
    }

    /// The initial access rights of the schema `public`: every role has `USAGE`.
    pub fn of_public_schema() -> Access {
        Access::open(ObjectKind::Schema, Privilege::Usage)
    }

    /// Creates the access rights of an object that the built-in superuser owns, with `privilege` granted to `PUBLIC`.
    pub fn open(kind: ObjectKind, privilege: Privilege) -> Access {
        let mut access = Access::default();
        let mut whole = access.whole(kind);
        whole.push(Grant {
            part: Part::Whole,
            to: RoleId::PUBLIC,
            by: access.owner,
            what: Privileges::of(privilege),
            passable: Privileges::NONE,
        });
        access.whole = Some(whole);
        access
    }

    /// Returns the grants on the whole object. Before the first `GRANT` or `REVOKE`, these are the default grants for its
    /// kind.
    pub fn whole(&self, kind: ObjectKind) -> Vec<Grant> {
        if let Some(whole) = &self.whole {
            return whole.clone();
        }
        let grant = |to, what| Grant {
            part: Part::Whole,
            to,
            by: self.owner,
            what,
            passable: Privileges::NONE,
        };
        let all = [
            grant(RoleId::PUBLIC, kind.of_public()),
            grant(self.owner, kind.all()),
        ];
        all.into_iter().filter(|g| !g.what.is_empty()).collect()
    }

    /// Whether `who` has the owner's rights on the object, as the owner, a member of the owning role or a superuser.
    pub fn is_owned_by(&self, who: &Authority) -> bool {
        who.is_superuser || who.has_role(self.owner)
    }

    /// Returns the privileges that `who` has on the whole object.
    pub fn allows(&self, kind: ObjectKind, who: &Authority) -> Privileges {
        if who.is_superuser {
            return kind.all();
        }
        let own = match &self.whole {
            Some(whole) => granted(whole, who),
            None if who.has_role(self.owner) => kind.all(),
            None => kind.of_public(),
        };
        match kind {
            _ if !who.has_role(RoleId::READ_ALL_DATA) => own,
            ObjectKind::Table | ObjectKind::Sequence => own.with(Privilege::Select),
            ObjectKind::Schema => own.with(Privilege::Usage),
            _ => own,
        }
    }

    /// Returns the privileges that `who` was granted specifically on `part`, such as one column. Grants on the whole object
    /// are not included.
    pub fn allows_part(&self, part: Part, who: &Authority) -> Privileges {
        let parts = self.parts.iter().filter(|grant| grant.part == part);
        parts.fold(Privileges::NONE, |all, grant| {
            if who.has_role(grant.to) {
                all.and(grant.what)
            } else {
                all
            }
        })
    }

    /// Returns the privileges that `who` may grant to others on `part` of the object. A grant option on the whole object
    /// also applies to every part.
    pub fn passable(&self, kind: ObjectKind, part: Part, who: &Authority) -> Privileges {
        if self.is_owned_by(who) {
            return kind.grantable();
        }
        let whole = self.whole.iter().flatten();
        let parts = self.parts.iter().filter(|grant| grant.part == part);
        let own = whole.chain(parts).filter(|grant| who.has_role(grant.to));
        own.fold(Privileges::NONE, |all, grant| all.and(grant.passable))
    }

    /// Whether `who` is in a restricted session, and the owner has not opened `part` of the object to such sessions.
    pub fn is_closed(&self, part: Part, who: &Authority) -> bool {
        who.is_restricted && !self.opened.contains(&part)
    }

    /// Iterates over the owner and all grantees and grantors.
    pub fn roles(&self) -> impl Iterator<Item = RoleId> {
        let grants = self.whole.iter().flatten().chain(&self.parts);
        let named = grants.flat_map(|grant| [grant.to, grant.by]);
        [self.owner].into_iter().chain(named)
    }

    /// Changes the owner. The new owner replaces the old one as grantor and grantee in all grants.
    pub fn give_to(&mut self, owner: RoleId) {
        let old = std::mem::replace(&mut self.owner, owner);
        let grants = self.whole.iter_mut().flatten().chain(&mut self.parts);
        for grant in grants {
            for role in [&mut grant.to, &mut grant.by] {
                if *role == old {
                    *role = owner;
                }
            }
        }
        if let Some(whole) = &mut self.whole {
            merge(whole);
        }
        merge(&mut self.parts);
    }
}

fn granted(grants: &[Grant], who: &Authority) -> Privileges {
    let own = grants.iter().filter(|grant| who.has_role(grant.to));
    own.fold(Privileges::NONE, |all, grant| all.and(grant.what))
}

/// Combines grants with the same grantor, grantee and target into one. Removes grants that have no privileges.
pub fn merge(grants: &mut Vec<Grant>) {
    let mut merged: Vec<Grant> = Vec::with_capacity(grants.len());
    for grant in grants.drain(..) {
        let is_like = |known: &&mut Grant| {
            (known.part, known.to, known.by) == (grant.part, grant.to, grant.by)
        };
        match merged.iter_mut().find(is_like) {
            Some(known) => {
                known.what = known.what.and(grant.what);
                known.passable = known.passable.and(grant.passable);
            }
            None => merged.push(grant),
        }
    }
    merged.retain(|grant| !grant.what.is_empty());
    *grants = merged;
}

/// The rights that a statement runs with: those of a role and of the roles that it belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Authority {
    pub role: RoleId,
    pub is_superuser: bool,
    /// Whether the role is exempt from row-level security, as with `BYPASSRLS`.
    pub bypasses_policies: bool,
    /// Whether the statement is under the allow lists of a restricted session.
    pub is_restricted: bool,
    /// Tables to which an internal statement has full access. Neither privileges nor row policies are checked for them.
    pub unrestricted_tables: Vec<RelationName>,
    /// Its own, those whose rights it has inherited, and [`RoleId::PUBLIC`]; ascending.
    roles: Vec<RoleId>,
}

impl Authority {
    pub fn new(role: RoleId, roles: impl IntoIterator<Item = RoleId>) -> Authority {
        let own = [role, RoleId::PUBLIC];
        let mut roles: Vec<RoleId> = roles.into_iter().chain(own).collect();
        roles.sort_unstable();
        roles.dedup();
        Authority {
            role,
            is_superuser: false,
            bypasses_policies: false,
            is_restricted: false,
            unrestricted_tables: Vec::new(),
            roles,
        }
    }

    /// Returns a superuser authority for the server's internal use. It only serves to resolve names and types in catalog
    /// definitions. No statement runs with it (S2).
    pub fn of_node() -> Authority {
        Authority {
            is_superuser: true,
            bypasses_policies: true,
            ..Authority::new(RoleId::OWNER, [])
        }
    }

    /// Whether this authority has the rights of `role`.
    pub fn has_role(&self, role: RoleId) -> bool {
        self.roles.binary_search(&role).is_ok()
    }

    /// Whether this authority may read the metrics and the statistics of all roles and databases, as a superuser or
    /// through `pg_read_all_stats`. Members of `pg_monitor` may.
    pub fn reads_all_stats(&self) -> bool {
        self.is_superuser || self.has_role(RoleId::READ_ALL_STATS)
    }
}

/// The row-level security settings and policies of a collection. They decide which rows a statement can read and write.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Policies {
    /// Whether `ENABLE ROW LEVEL SECURITY` is set. A row is then invisible unless a policy allows it.
    pub is_enabled: bool,
    /// Whether the policies also apply to the collection's owner (`FORCE ROW LEVEL SECURITY`).
    pub is_forced: bool,
    /// All row-level security policies of the table, sorted by name.
    pub all: Vec<Policy>,
    /// The column masks. They apply whether or not row-level security is enabled.
    pub masks: Masks,
}

impl Policies {
    /// Whether row-level security restricts `who` on this table. False if it is disabled, or if `who` may bypass it. The
    /// owner, named in `access`, is restricted only with `FORCE ROW LEVEL SECURITY`.
    pub fn hold_for(&self, access: &Access, who: &Authority) -> bool {
        self.is_enabled && !who.bypasses_policies && (self.is_forced || !access.is_owned_by(who))
    }
}

/// The masks of a table, by the positions of their columns.
pub type Masks = BTreeMap<usize, Mask>;

/// What a role without `UNMASK` reads in place of a column.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Mask {
    /// The expression of `SET MASK`, as SQL.
    Declared(String),
    /// The column is computed from the columns at these positions, which have declared masks. It is NULL for a role from
    /// which any of them is hidden.
    Derived(BTreeSet<usize>),
}

impl Mask {
    /// Returns the SQL text of the value that replaces the column.
    pub fn expression(&self) -> &str {
        match self {
            Mask::Declared(text) => text,
            Mask::Derived(_) => "NULL",
        }
    }
}

/// The kind of statement that a row policy applies to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PolicyCommand {
    All,
    Select,
    Insert,
    Update,
    Delete,
}

impl PolicyCommand {
    pub const ALL: [PolicyCommand; 5] = [
        PolicyCommand::All,
        PolicyCommand::Select,
        PolicyCommand::Insert,
        PolicyCommand::Update,
        PolicyCommand::Delete,
    ];

    pub fn word(self) -> &'static str {
        match self {
            PolicyCommand::All => "ALL",
            PolicyCommand::Select => "SELECT",
            PolicyCommand::Insert => "INSERT",
            PolicyCommand::Update => "UPDATE",
            PolicyCommand::Delete => "DELETE",
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Policy {
    pub name: String,
    pub command: PolicyCommand,
    /// Whether the policy is permissive rather than restrictive. A row must pass at least one permissive policy and all
    /// restrictive ones.
    pub is_permissive: bool,
    /// The roles that the policy applies to. [`RoleId::PUBLIC`] means all roles.
    pub roles: Vec<RoleId>,
    /// The `USING` condition, which existing rows must satisfy.
    pub using: Option<Condition>,
    /// The `WITH CHECK` condition, which new rows must satisfy. If it is `None`, `using` applies.
    pub check: Option<Condition>,
}

/// The `USING` or `WITH CHECK` condition of a row policy. Its names resolve the same way in every session, even
/// after other tables gain columns.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Condition {
    /// The condition as SQL. Relations outside `public` are qualified with their schema.
    pub text: String,
    /// The tables and views that the subqueries of this row policy condition read. Each comes with its column count when
    /// the condition was defined, so that columns added later cannot change what a name refers to.
    pub reads: Vec<(RelationName, usize)>,
}

impl Condition {
    /// Creates a row policy condition from SQL text that reads only the row being checked.
    pub fn of(text: &str) -> Condition {
        Condition {
            text: text.to_owned(),
            reads: Vec::new(),
        }
    }
}

impl Policy {
    /// Whether the policy applies to any of the roles of `who`.
    pub fn is_for(&self, who: &Authority) -> bool {
        self.roles.iter().any(|role| who.has_role(*role))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADA: RoleId = RoleId(20_000);
    const BOB: RoleId = RoleId(20_001);
    const GROUP: RoleId = RoleId(20_002);

    #[test]
    fn owners_and_grants_decide() {
        let mut access = Access::of(ADA);
        let (ada, bob) = (Authority::new(ADA, []), Authority::new(BOB, [GROUP]));
        let all = ObjectKind::Table.all();
        assert_eq!(access.allows(ObjectKind::Table, &ada), all);
        assert_eq!(access.allows(ObjectKind::Table, &bob), Privileges::NONE);
        let mut whole = access.whole(ObjectKind::Table);
        whole.push(Grant {
            part: Part::Whole,
            to: GROUP,
            by: ADA,
            what: Privileges::of(Privilege::Select),
            passable: Privileges::NONE,
        });
        access.whole = Some(whole);
        assert!(
            access
                .allows(ObjectKind::Table, &bob)
                .has(Privilege::Select)
        );
        assert!(
            !access
                .allows(ObjectKind::Table, &bob)
                .has(Privilege::Insert)
        );
        assert_eq!(access.allows(ObjectKind::Table, &ada), all);
        access.give_to(BOB);
        assert_eq!(access.allows(ObjectKind::Table, &ada), Privileges::NONE);
        assert_eq!(access.allows(ObjectKind::Table, &bob), all);
        assert!(access.roles().all(|role| role != ADA));
        assert_eq!(access.allows(ObjectKind::Table, &Authority::of_node()), all);
    }

    #[test]
    fn letters_say_the_same() {
        for kind in [ObjectKind::Table, ObjectKind::Database, ObjectKind::Schema] {
            assert_eq!(
                Privileges::from_letters(&kind.all().letters()),
                Some(kind.all())
            );
        }
        assert_eq!(ObjectKind::Table.all().letters(), "arwdDxt");
        assert_eq!(Privileges::from_letters("?"), None);
        assert_eq!(Privilege::named("temp"), Some(Privilege::Temporary));
    }
}
