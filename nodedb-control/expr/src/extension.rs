//! Extensions: those whose code is part of the server, and the catalog entries of all.
//!
//! The functions that a package lists can be called only while its extension is installed, so that their names
//! are otherwise free for routines. Vectors, spatial types and PL/pgSQL work without their extensions.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_types::access::Access;
use nodedb_types::value::oid;
use nodedb_types::{CollectionId, DataType, NamespaceId, RelationName, RoleId, SequenceId};

/// The description of a PostgreSQL extension that is built into NodeDB and can be installed with `CREATE EXTENSION`.
#[derive(PartialEq, Debug)]
pub struct Package {
    pub name: &'static str,
    /// The catalog id that the extension gets when it is installed. The id is a constant, so two concurrent
    /// `CREATE EXTENSION` statements conflict on it and only one succeeds.
    pub id: CollectionId,
    pub version: &'static str,
    pub summary: &'static str,
    /// The names of the functions that can be called only while the extension is installed.
    pub functions: &'static [&'static str],
    /// The OIDs of the extension's types.
    pub types: &'static [u32],
    /// The names that the extension's read-only relations take in its schema.
    pub relations: &'static [&'static str],
    /// The names of its other functions, operator classes, access methods and operators on text. A `*` ends the beginning
    /// of several names. An object with one of its `types` in its signature need not be listed.
    pub objects: &'static [&'static str],
}

const fn package(number: u32, name: &'static str, version: &'static str) -> Package {
    Package {
        name,
        id: CollectionId(CollectionId::FIRST_USER.0 - number),
        version,
        summary: "",
        functions: &[],
        types: &[],
        relations: &[],
        objects: &[],
    }
}

/// The extension `plpgsql`, which is installed in every new database.
pub static PLPGSQL: Package = Package {
    summary: "PL/pgSQL procedural language",
    ..package(1, "plpgsql", "1.0")
};

/// The package of every extension that consists of scripts. It provides nothing, and cannot be installed.
static OF_SCRIPTS: Package = package(0, "", "");

/// The extension `pg_stat_statements`. Statements are measured in the databases in which it is installed.
pub static STAT_STATEMENTS: Package = Package {
    summary: "track planning and execution statistics of all SQL statements executed",
    functions: &["pg_stat_statements_reset"],
    ..package(20, "pg_stat_statements", "1.10")
};

const BOX2D_OID: u32 = 16_450;
const BOX3D_OID: u32 = 16_453;

/// The extension `postgis`. Its types and most of its functions also work without it, but tools ask for its version to
/// learn whether its relations exist.
pub static POSTGIS: Package = Package {
    summary: "spatial types and functions",
    functions: &[
        "postgis_full_version",
        "postgis_lib_version",
        "postgis_version",
    ],
    types: &[oid::GEOMETRY, oid::GEOGRAPHY, BOX2D_OID, BOX3D_OID],
    objects: &["st_*", "_st_*", "postgis_*", "get_proj4_from_srid"],
    relations: &["geography_columns", "geometry_columns", "spatial_ref_sys"],
    ..package(3, "postgis", "3.3.2")
};

/// All extensions that can be installed, ordered by name.
pub static PACKAGES: [&Package; 14] = [
    &Package {
        summary: "support for indexing common datatypes in GIN",
        ..package(11, "btree_gin", "1.3")
    },
    &Package {
        summary: "support for indexing common datatypes in GiST",
        ..package(12, "btree_gist", "1.7")
    },
    &Package {
        summary: "data type for case-insensitive character strings",
        types: &[oid::CITEXT],
        ..package(16, "citext", "1.6")
    },
    &Package {
        summary: "determine similarities and distance between strings",
        functions: &[
            "difference",
            "levenshtein",
            "levenshtein_less_equal",
            "soundex",
            "text_soundex",
        ],
        ..package(13, "fuzzystrmatch", "1.1")
    },
    &Package {
        summary: "data type for storing sets of (key, value) pairs",
        functions: &[
            "akeys",
            "avals",
            "defined",
            "delete",
            "each",
            "exist",
            "hstore",
            "hstore_cmp",
            "hstore_to_array",
            "hstore_to_json",
            "hstore_to_json_loose",
            "hstore_to_jsonb",
            "hstore_to_jsonb_loose",
            "hstore_to_matrix",
            "isdefined",
            "isexists",
            "populate_record",
            "skeys",
            "slice",
            "svals",
            "tconvert",
        ],
        types: &[oid::HSTORE],
        ..package(17, "hstore", "1.8")
    },
    &Package {
        summary: "data type for hierarchical tree-like structures",
        functions: &[
            "index",
            "lca",
            "ltree2text",
            "ltree_cmp",
            "nlevel",
            "subltree",
            "subpath",
            "text2ltree",
        ],
        types: &[oid::LTREE, oid::LQUERY, oid::LTXTQUERY],
        ..package(18, "ltree", "1.2")
    },
    &STAT_STATEMENTS,
    &Package {
        summary: "text similarity measurement and index searching based on trigrams",
        functions: &[
            "show_limit",
            "show_trgm",
            "similarity",
            "similarity_dist",
            "strict_word_similarity",
            "word_similarity",
        ],
        objects: &[
            "gin_trgm_ops",
            "gist_trgm_ops",
            "%*",
            "<%",
            "<<%",
            "<->*",
            "<<->",
            "<<<->",
        ],
        ..package(14, "pg_trgm", "1.6")
    },
    &Package {
        summary: "cryptographic functions",
        functions: &[
            "armor",
            "crypt",
            "dearmor",
            "decrypt",
            "decrypt_iv",
            "digest",
            "encrypt",
            "encrypt_iv",
            "gen_random_bytes",
            "gen_salt",
            "hmac",
            "pgp_armor_headers",
            "pgp_sym_decrypt",
            "pgp_sym_decrypt_bytea",
            "pgp_sym_encrypt",
            "pgp_sym_encrypt_bytea",
        ],
        ..package(2, "pgcrypto", "1.3")
    },
    &PLPGSQL,
    &POSTGIS,
    &Package {
        summary: "text search dictionary that removes accents",
        functions: &["unaccent"],
        ..package(15, "unaccent", "1.1")
    },
    &Package {
        summary: "generate universally unique identifiers (UUIDs)",
        functions: &[
            "uuid_generate_v1",
            "uuid_generate_v1mc",
            "uuid_generate_v3",
            "uuid_generate_v4",
            "uuid_generate_v5",
            "uuid_nil",
            "uuid_ns_dns",
            "uuid_ns_oid",
            "uuid_ns_url",
            "uuid_ns_x500",
        ],
        ..package(4, "uuid-ossp", "1.1")
    },
    &Package {
        summary: "the vector types and their index",
        types: &[oid::VECTOR, oid::HALFVEC, oid::SPARSEVEC],
        objects: &["hnsw", "ivfflat", "hamming_distance", "jaccard_distance"],
        ..package(5, "vector", "0.8.1")
    },
];

impl Package {
    pub fn named(name: &str) -> Option<&'static Package> {
        PACKAGES.into_iter().find(|package| package.name == name)
    }

    /// Returns the extension that must be installed to call the function `name`, if there is one.
    pub fn of_function(name: &str) -> Option<&'static Package> {
        let mut all = PACKAGES.into_iter();
        all.find(|package| package.functions.contains(&name))
    }

    /// Returns the extension that provides the type with this OID.
    pub fn of_type(oid: i64) -> Option<&'static Package> {
        let oid = u32::try_from(oid).ok()?;
        let element = DataType::from_oid(oid).map_or(oid, |of| of.element_or_self().oid());
        let mut all = PACKAGES.into_iter();
        all.find(|package| package.types.contains(&element))
    }

    /// Returns the extension that lists this name among its `functions` or `objects`.
    pub fn of_object(name: &str) -> Option<&'static Package> {
        let is_meant = |known: &&str| match known.strip_suffix('*') {
            Some(beginning) => name.starts_with(beginning),
            None => *known == name,
        };
        let mut all = PACKAGES.into_iter();
        all.find(|package| {
            package
                .functions
                .iter()
                .chain(package.objects)
                .any(is_meant)
        })
    }

    /// Whether the extension provides this type or, for an array, its element type.
    pub fn has_type(&self, data_type: DataType) -> bool {
        self.types.contains(&data_type.element_or_self().oid())
    }
}

/// The catalog entry of a PostgreSQL extension that was installed with `CREATE EXTENSION`.
#[derive(Clone, PartialEq, Debug)]
pub struct Extension {
    pub package: &'static Package,
    /// The extension's name, qualified with the schema that its functions belong to.
    pub name: RelationName,
    pub comment: Option<String>,
    pub access: Access,
    /// Whether this entry records that the extension was dropped. Only [`PLPGSQL`] needs such a record, because that
    /// extension counts as installed when the catalog has no entry for it.
    pub is_dropped: bool,
    /// `None` for an extension that is built in.
    pub scripted: Option<Scripted>,
}

/// What the catalog keeps of an extension that consists of SQL scripts. The scripts are needed only to install or update it.
#[derive(Clone, PartialEq, Debug)]
pub struct Scripted {
    pub id: CollectionId,
    pub version: String,
    pub is_relocatable: bool,
    /// The names of the extensions that it requires.
    pub requires: Vec<String>,
    pub members: BTreeSet<Member>,
    /// The tables and sequences whose contents a dump has, each with its `WHERE` clause or an empty text.
    pub dumped: Vec<(Member, String)>,
    /// While one of its scripts runs: the objects that existed before. It is not stored.
    pub before_script: Option<Arc<BTreeSet<Member>>>,
}

/// An object that can belong to an extension, by the id that it keeps when it is renamed or rewritten.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Member {
    Schema(NamespaceId),
    Sequence(SequenceId),
    /// A table, or an object such as a view, a type or a routine.
    Object(CollectionId),
}

impl Extension {
    pub fn new(package: &'static Package, schema: &str, owner: RoleId) -> Extension {
        Extension {
            package,
            name: RelationName::new(schema, package.name),
            comment: Some(package.summary.to_owned()),
            access: Access::of(owner),
            is_dropped: false,
            scripted: None,
        }
    }

    pub fn of_scripts(name: RelationName, access: Access, scripted: Scripted) -> Extension {
        Extension {
            package: &OF_SCRIPTS,
            name,
            comment: None,
            access,
            is_dropped: false,
            scripted: Some(scripted),
        }
    }

    pub fn id(&self) -> CollectionId {
        self.scripted.as_ref().map_or(self.package.id, |own| own.id)
    }

    pub fn version(&self) -> &str {
        let scripted = self.scripted.as_ref();
        scripted.map_or(self.package.version, |own| &own.version)
    }
}
