//! Types that are stored and computed as another type, and differ from it only in what clients are told.
//!
//! `varchar` without a length is `text`. The identifiers and OIDs of PostgreSQL's catalog are `text` and `bigint`. A
//! column, a parameter or a result column has such a type beside its [`DataType`].

use super::{DataType, Element};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CatalogType {
    /// `oid`, an unsigned four-byte integer.
    Oid,
    Oids,
    /// PostgreSQL's single-byte type `"char"`, which the system catalogs use. It is not the same as `char(1)`.
    Char,
    Chars,
    /// PostgreSQL's type `name`, which holds an identifier of at most 63 bytes.
    Name,
    Names,
    /// `varchar` without a length.
    Varchar,
    Varchars,
    /// `int2vector` or `oidvector`, with the integer type of its elements. A value is stored as text, such as `1 2 3`.
    Numbers(DataType),
    /// An object identifier type such as `regclass`. A value is an OID, but its input and output are the object's name.
    Registered(Registry),
    /// An array of an object identifier type. Only `regclass` and `regtype` have array types.
    AllRegistered(Registry),
}

/// The kind of object that an object identifier type such as `regclass` refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Registry {
    Relation,
    Type,
    Schema,
    Role,
    /// `regproc`: a routine that is identified by its name alone.
    Routine,
    /// `regprocedure`: a routine that is identified by its name and argument types.
    Signature,
}

impl Registry {
    pub const fn type_name(self) -> &'static str {
        match self {
            Registry::Relation => "regclass",
            Registry::Type => "regtype",
            Registry::Schema => "regnamespace",
            Registry::Role => "regrole",
            Registry::Routine => "regproc",
            Registry::Signature => "regprocedure",
        }
    }

    pub fn named(type_name: &str) -> Option<Registry> {
        match CatalogType::named(type_name)? {
            CatalogType::Registered(registry) => Some(registry),
            _ => None,
        }
    }
}

/// Each type with its OID, its name in `pg_type`, and its name in SQL.
#[rustfmt::skip]
const ALL: [(CatalogType, u32, &str, &str); 18] = [
    (CatalogType::Char, 18, "char", "\"char\""),
    (CatalogType::Name, 19, "name", "name"),
    (CatalogType::Numbers(DataType::Int2), 22, "int2vector", "int2vector"),
    (CatalogType::Oid, 26, "oid", "oid"),
    (CatalogType::Numbers(DataType::Int8), 30, "oidvector", "oidvector"),
    (CatalogType::Chars, 1002, "_char", "\"char\"[]"),
    (CatalogType::Names, 1003, "_name", "name[]"),
    (CatalogType::Varchars, 1015, "_varchar", "character varying[]"),
    (CatalogType::Oids, 1028, "_oid", "oid[]"),
    (CatalogType::Varchar, 1043, "varchar", "character varying"),
    (CatalogType::Registered(Registry::Routine), 24, "regproc", "regproc"),
    (CatalogType::Registered(Registry::Signature), 2202, "regprocedure", "regprocedure"),
    (CatalogType::Registered(Registry::Relation), 2205, "regclass", "regclass"),
    (CatalogType::Registered(Registry::Type), 2206, "regtype", "regtype"),
    (CatalogType::AllRegistered(Registry::Relation), 2210, "_regclass", "regclass[]"),
    (CatalogType::AllRegistered(Registry::Type), 2211, "_regtype", "regtype[]"),
    (CatalogType::Registered(Registry::Schema), 4089, "regnamespace", "regnamespace"),
    (CatalogType::Registered(Registry::Role), 4096, "regrole", "regrole"),
];

impl CatalogType {
    pub fn all() -> impl Iterator<Item = CatalogType> {
        ALL.iter().map(|entry| entry.0)
    }

    pub fn from_oid(oid: u32) -> Option<CatalogType> {
        CatalogType::all().find(|known| known.oid() == oid)
    }

    /// Looks up a type by its name in `pg_type`.
    pub fn named(name: &str) -> Option<CatalogType> {
        CatalogType::all().find(|known| known.catalog_name() == name)
    }

    fn entry(self) -> &'static (CatalogType, u32, &'static str, &'static str) {
        let found = ALL.iter().find(|entry| entry.0 == self);
        found.expect("vectors have only two types of elements")
    }

    pub fn oid(self) -> u32 {
        self.entry().1
    }

    /// The type's name in `pg_type`.
    pub fn catalog_name(self) -> &'static str {
        self.entry().2
    }

    /// The type's name in SQL.
    pub fn name(self) -> &'static str {
        self.entry().3
    }

    /// Returns the array type that has this type as its element, if there is one.
    pub fn array(self) -> Option<CatalogType> {
        CatalogType::all().find(|array| array.element() == Some(self))
    }

    /// The type of its elements, if it is an array.
    pub fn element(self) -> Option<CatalogType> {
        match self {
            CatalogType::Oids => Some(CatalogType::Oid),
            CatalogType::AllRegistered(registry) => Some(CatalogType::Registered(registry)),
            CatalogType::Chars => Some(CatalogType::Char),
            CatalogType::Names => Some(CatalogType::Name),
            CatalogType::Varchars => Some(CatalogType::Varchar),
            _ => None,
        }
    }

    /// The size of a value in bytes, as in `pg_type.typlen`. -1 for types of variable length.
    pub fn typlen(self) -> i16 {
        match self {
            CatalogType::Char => 1,
            CatalogType::Name => 64,
            CatalogType::Oid | CatalogType::Registered(_) => 4,
            _ => -1,
        }
    }

    pub fn computed_as(self) -> DataType {
        match self {
            CatalogType::Oid | CatalogType::Registered(_) => DataType::Int8,
            CatalogType::Oids | CatalogType::AllRegistered(_) => DataType::Array(Element::Int8),
            CatalogType::Chars | CatalogType::Names | CatalogType::Varchars => {
                DataType::Array(Element::Text(None))
            }
            CatalogType::Char
            | CatalogType::Name
            | CatalogType::Varchar
            | CatalogType::Numbers(_) => DataType::Text(None),
        }
    }
}
