//! Ids are newtypes, so that a shard is never passed where a core is meant.

use std::fmt;
use std::num::NonZeroU32;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id!(
    /// A collection, system or user. User collections start at [`CollectionId::FIRST_USER`].
    CollectionId(u32)
);
id!(
    /// An index of a collection; unique in the database.
    IndexId(u32)
);
id!(
    /// A change stream; unique in the database.
    StreamId(u32)
);
id!(
    /// A sequence; unique in the database.
    SequenceId(u32)
);
id!(
    /// A database of the node.
    DatabaseId(u32)
);
id!(
    /// A role; unique in the database.
    RoleId(u32)
);
id!(
    /// A schema that a user has created; unique in the database.
    NamespaceId(u32)
);
id!(
    /// A shard: the unit of everything durable. Fixed in number for the life of a data directory.
    ShardId(u16)
);
id!(
    /// A data plane thread of this run. `core = shard mod cores`.
    CoreId(u16)
);
id!(
    /// A commit timestamp: above the previous one, and at least `unix_ms << 16`. Zero is before everything.
    CommitTs(u64)
);
id!(
    /// A position in one shard's log. Internal; users see [`CommitTs`].
    Lsn(u64)
);
id!(
    /// Version of a collection's schema, one up with every change to it.
    SchemaVersion(u32)
);
id!(
    /// A client session of this run.
    SessionId(u64)
);
id!(
    /// Who wrote a row. Zero is the system itself.
    ActorId(u32)
);
id!(
    /// A transaction. Drawn from the commit clock, so none returns after a restart.
    TxnId(u64)
);

impl CollectionId {
    /// The lowest id of a user's collection. Lower ids belong to system collections, whose schemas are compiled in.
    pub const FIRST_USER: CollectionId = CollectionId(1024);

    /// The ids of all existing tables and objects differ modulo this number, so OIDs can be computed from the remainder.
    pub const SLOTS: u32 = 1 << 20;

    /// Whether this is a system collection of the catalog. System collections emit no write events.
    pub fn is_system(self) -> bool {
        self < Self::FIRST_USER
    }
}

impl IndexId {
    /// Like [`CollectionId::SLOTS`], for indexes.
    pub const SLOTS: u32 = 1 << 24;
}

impl DatabaseId {
    /// The database `nodedb`, which a client connects to unless it names another.
    pub const DEFAULT: DatabaseId = DatabaseId(1);
    pub const TEMPLATE1: DatabaseId = DatabaseId(2);
    pub const TEMPLATE0: DatabaseId = DatabaseId(3);
    pub const POSTGRES: DatabaseId = DatabaseId(4);
    /// The lowest id of a database that a user creates.
    pub const CREATED_MIN: u32 = 16_385;

    /// The database's OID in `pg_database`. `template0`, `template1` and `postgres` have the same OIDs as in PostgreSQL,
    /// because clients rely on those numbers.
    pub fn oid(self) -> u32 {
        match self {
            DatabaseId::DEFAULT => 16_384,
            DatabaseId::TEMPLATE1 => 1,
            DatabaseId::TEMPLATE0 => 4,
            DatabaseId::POSTGRES => 5,
            created => created.0,
        }
    }
}

impl NamespaceId {
    /// The exclusive upper bound for the ids of user-created schemas. The ids of temporary schemas start here.
    pub const MADE_MAX: u32 = 1 << 18;
    /// The schema `public`.
    pub const PUBLIC: NamespaceId = NamespaceId(0);
    /// A reserved schema id that stands for the whole database. The system table that lists schemas also has one row about
    /// the database itself, and this id is its key.
    pub const DATABASE: NamespaceId = NamespaceId(u32::MAX);
}

impl ShardId {
    /// The shard that holds the catalog.
    pub const CATALOG: ShardId = ShardId(0);

    /// Returns the core that owns this shard when the node runs with `cores` cores.
    pub fn core(self, cores: u16) -> CoreId {
        CoreId(self.0 % cores)
    }
}

impl ActorId {
    /// Identifies the server itself, rather than a role, as the writer of a row.
    pub const SYSTEM: ActorId = ActorId(0);
    /// The low bits are the role. The high bits count the async triggers that have led to the write.
    pub const ROLE_BITS: u32 = 27;

    pub fn new(role: crate::RoleId, depth: u8) -> ActorId {
        ActorId(ActorId(role.0).role().0 | (u32::from(depth) << Self::ROLE_BITS))
    }

    pub fn role(self) -> crate::RoleId {
        crate::RoleId(self.0 & ((1 << Self::ROLE_BITS) - 1))
    }

    /// Returns the length of the chain of async triggers that led to this write. It is 0 for a client's write, and each
    /// trigger adds 1.
    pub fn depth(self) -> u8 {
        (self.0 >> Self::ROLE_BITS) as u8
    }
}

impl CommitTs {
    /// Returns the reading of the commit clock in milliseconds. That clock may be ahead of the wall clock, so use
    /// [`crate::wall_time::WallTimes`] for the time of a commit.
    pub fn unix_ms(self) -> u64 {
        self.0 >> 16
    }

    /// Converts the commit timestamp to microseconds since the Unix epoch. The timestamp's low 16 bits are read as a
    /// fraction of a millisecond.
    pub fn unix_us(self) -> i64 {
        (self.unix_ms() * 1000 + (((self.0 & 0xffff) * 1000) >> 16)) as i64
    }

    /// Converts microseconds since the Unix epoch to the lowest commit timestamp in that microsecond. Times before the
    /// epoch give 0.
    pub fn at_unix_us(unix_us: i64) -> CommitTs {
        let us = unix_us.clamp(0, (i64::MAX >> 16) * 1000) as u64;
        CommitTs(((us / 1000) << 16) + ((us % 1000) << 16).div_ceil(1000))
    }
}

/// A row id. It identifies one row of its collection at a time, and is never 0 (I1). A later row may reuse the id; the
/// commit timestamp of the insert tells the two apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Surrogate(NonZeroU32);

impl Surrogate {
    /// Creates a row id. Returns `None` for 0, which is not a valid id.
    pub fn new(raw: u32) -> Option<Surrogate> {
        NonZeroU32::new(raw).map(Surrogate)
    }

    pub fn get(self) -> u32 {
        self.0.get()
    }

    /// Returns this row id divided by 65,536: the number of the block of ids that it belongs to. Each block is one
    /// container of a roaring bitmap.
    pub fn block(self) -> u16 {
        (self.get() >> 16) as u16
    }
}

impl fmt::Display for Surrogate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
