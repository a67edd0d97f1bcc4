//! `pg_type` and `pg_range`.

use std::cell::LazyCell;

use nodedb_expr::extension::Package;
use nodedb_expr::oid::{
    INFORMATION_SCHEMA_OID, OWNER_OID, PG_CATALOG_OID, PUBLIC_OID, collection_oid, table_oid,
};
use nodedb_expr::type_name::absent;
use nodedb_expr::user_type::{Body, Declared};
use nodedb_types::access::Access;
use nodedb_types::datatype::oid::of_type;
use nodedb_types::datatype::table::geometric::{BOX, LINE, LSEG, POINT};
use nodedb_types::datatype::table::numbers;
use nodedb_types::datatype::table::string::{CHAR, NAME, NODE_TREE, VARCHAR};
use nodedb_types::datatype::{STANDARD_DOMAINS, TYPES};
use nodedb_types::{CollectionId, DataType, RelationName};

use super::access::owner_oid;
use super::deparse::Layout;
use super::lookup::namespace_of;
use super::node_tree::Place;
use super::visibility::{Place as Shown, Visibility};
use super::{Keys, Row, Snapshot, Table, built_in, keyed, named};

pub(super) static TABLES: &[Table] = &[
    keyed("pg_type", &["oid", "typname"], types),
    named("pg_range", ranges),
];

/// The lowest OID for types that are extension types in PostgreSQL.
pub(super) const EXTENSION_TYPES: i64 = 16_384;

/// The names of the support functions of arrays. Tools recognize an array type by them.
pub(super) const ARRAY_SUBSCRIPTS: &str = "array_subscript_handler";
pub(super) const ARRAY_STATISTICS: &str = "array_typanalyze";

/// The attributes that every type has in its `pg_type` row.
pub(super) struct Type {
    pub oid: i64,
    pub name: String,
    namespace: i64,
    length: i16,
    pub category: &'static str,
    stored_as: DataType,
    collation: i64,
    element: i64,
    array: i64,
    /// The prefix of the names of the type's I/O functions in `pg_type`. For example, `int4` gives `int4in` and `int4out`.
    pub functions: String,
}

impl Type {
    fn row(&self) -> Row {
        let function = |ending: &str| format!("{}{ending}", self.functions);
        let is_array = self.category == "A" && self.element != 0;
        let kind = match self.category {
            "R" if self.name.contains("multirange") => "m",
            "R" => "r",
            "P" | "X" => "p",
            _ if self.name == "_record" => "p",
            _ => "b",
        };
        let delimiter = match self.stored_as.element_or_self() {
            DataType::Geometry(_) | DataType::Geography(_) => ":",
            _ if self.name.trim_start_matches('_') == "box" && self.oid < EXTENSION_TYPES => ";",
            _ => ",",
        };
        row! {
            oid: self.oid, typname: &*self.name, typnamespace: self.namespace, typowner: OWNER_OID, typlen: self.length,
            typbyval: (1..=8).contains(&self.length), typtype: kind, typcategory: self.category, typisdefined: true, typdelim: delimiter,
            typelem: self.element, typarray: self.array,
            typinput: function("in"), typoutput: function("out"), typreceive: function("recv"), typsend: function("send"),
            typalign: alignment(self.length), typstorage: storage(self.stored_as, self.length), typtypmod: -1, typcollation: self.collation,
            typsubscript: if is_array { ARRAY_SUBSCRIPTS } else { "" }, typanalyze: if is_array { ARRAY_STATISTICS } else { "" },
        }
    }

    /// The type of its arrays.
    fn arrays(&self) -> Option<Type> {
        (self.array != 0).then(|| Type {
            oid: self.array,
            name: format!("_{}", self.name),
            length: -1,
            category: "A",
            stored_as: DataType::Bytea,
            element: self.oid,
            array: 0,
            functions: "array_".to_owned(),
            ..*self
        })
    }
}

/// Returns `pg_type.typalign` for a type of this length.
pub(super) fn alignment(length: i16) -> &'static str {
    match length {
        1 | 64 => "c",
        2 | 6 => "s",
        8.. => "d",
        _ => "i",
    }
}

/// Returns `pg_type.typstorage` for a type. Fixed-length types are plain (`p`).
pub(super) fn storage(of: DataType, length: i16) -> &'static str {
    match of {
        _ if length > 0 => "p",
        _ if of.oid() == DataType::Numeric(None).oid() => "m",
        _ => "x",
    }
}

/// The OID of a type's default collation; 0 if it has none.
pub(super) fn collation(of: DataType) -> i64 {
    match of.element_or_self().without_modifier() {
        NAME => 950,
        DataType::Text(None) | VARCHAR | NODE_TREE | DataType::BPCHAR => 100,
        _ => 0,
    }
}

/// The OID of a declared type and its modifier.
pub(super) fn identify(of: Declared) -> (i64, i32) {
    (of.oid().into(), of.type_modifier())
}

/// PostgreSQL names the functions of its oldest types without an underscore. Drivers know types by these names.
fn function_prefix(name: &str, category: &str) -> String {
    let old = [
        "bool", "bytea", "char", "name", "int2", "int4", "int8", "float", "text", "oid", "tid",
        "bpchar", "varchar", "reg", "ts", "citext", "xid", "cid", "aclitem", "unknown",
    ];
    match category {
        "R" if name.contains("multirange") => "multirange_".to_owned(),
        "R" => "range_".to_owned(),
        "G" if name == "polygon" => "poly_".to_owned(),
        _ if name == "ltxtquery" => "ltxtq_".to_owned(),
        _ if name != "cidr" && old.iter().any(|old| name.starts_with(old)) => name.to_owned(),
        _ => format!("{name}_"),
    }
}

/// Returns the built-in types, each followed by its array type.
pub(super) fn built_in_types() -> Vec<Type> {
    let new = |oid: i64, name: &str, length, category, stored_as, array: Option<u32>| Type {
        oid,
        name: name.to_owned(),
        namespace: if oid < EXTENSION_TYPES {
            PG_CATALOG_OID
        } else {
            PUBLIC_OID
        },
        length,
        category,
        stored_as,
        collation: collation(stored_as),
        element: 0,
        array: array.map_or(0, i64::from),
        functions: function_prefix(name, category),
    };
    let known = TYPES.iter().map(|own| {
        let element = match numbers::array_type(own.data_type) {
            Some(array) => array.element_or_self().oid(),
            None if own.data_type == NAME => CHAR.oid(),
            None if matches!(own.data_type, POINT | LINE) => DataType::Float8.oid(),
            None if matches!(own.data_type, LSEG | BOX) => POINT.oid(),
            None => 0,
        };
        let array = own.array.map(|array| array.oid);
        Type {
            element: element.into(),
            ..new(
                own.oid.into(),
                own.catalog_name,
                own.length,
                own.category,
                own.data_type,
                array,
            )
        }
    });
    let absent = absent::all().map(|own| {
        new(
            own.oid.into(),
            own.name,
            own.length,
            own.category,
            DataType::Bytea,
            Some(own.array),
        )
    });
    known
        .chain(absent)
        .flat_map(|own| {
            let arrays = own.arrays();
            std::iter::once(own).chain(arrays)
        })
        .collect()
}

/// Returns the domains of `information_schema`, the row types of the system's tables, and their array types. Each has the
/// columns that [`Type::row`] does not fill.
fn system_types(snapshot: &Snapshot) -> Vec<(Type, Row)> {
    let domains = STANDARD_DOMAINS.iter().map(|&(oid, name, base)| {
        let own = Type {
            oid: oid.into(),
            name: name.to_owned(),
            namespace: INFORMATION_SCHEMA_OID,
            length: base.typlen(),
            category: nodedb_expr::coercion::category(base),
            stored_as: base,
            collation: if collation(base) == 0 { 0 } else { 950 },
            element: 0,
            array: i64::from(oid) - 1,
            functions: "domain_".to_owned(),
        };
        let (base, modifier) = identify(base.into());
        (
            own,
            row! { typtype: "d", typbasetype: base, typtypmod: modifier },
        )
    });
    let rows = super::layout::listed(&*snapshot.catalog).filter_map(|layout| {
        let (oid, array) = layout.row_type?;
        let own = Type {
            oid,
            name: layout.name.to_string(),
            namespace: match layout.name.schema() {
                nodedb_expr::name::PG_CATALOG => PG_CATALOG_OID,
                _ => INFORMATION_SCHEMA_OID,
            },
            length: -1,
            category: "C",
            stored_as: DataType::Bytea,
            collation: 0,
            element: 0,
            array,
            functions: "record_".to_owned(),
        };
        Some((own, row! { typtype: "c", typrelid: layout.oid }))
    });
    let with_array = |(own, more): (Type, Row)| {
        let arrays = own.arrays().map(|arrays| (arrays, Row::new()));
        std::iter::once((own, more)).chain(arrays)
    };
    domains.chain(rows).flat_map(with_array).collect()
}

/// Gives the type of an extension the schema and the name that the catalog shows. See [`super::visibility`].
fn place(own: &mut Type, snapshot: &Snapshot, visibility: &Visibility<'_>) {
    let element = if own.category == "A" {
        own.element
    } else {
        own.oid
    };
    match visibility.place_of_type(element) {
        Shown::In(extension) => own.namespace = namespace_of(&snapshot.catalog, &extension.name),
        Shown::Usual if Package::of_type(element).is_some() || visibility.uses_type(element) => {}
        Shown::Usual => own.namespace = PG_CATALOG_OID,
        Shown::Hidden => {
            own.namespace = PG_CATALOG_OID;
            own.name.insert_str(usize::from(element != own.oid), "ndb_");
        }
    }
}

fn types(snapshot: &Snapshot, keys: &Keys<'_>) -> Vec<Row> {
    let is_preferred = |own: &Type| {
        TYPES
            .iter()
            .any(|known| i64::from(known.oid) == own.oid && known.is_preferred)
    };
    let row = |own: &Type| [own.row(), row! { typispreferred: is_preferred(own) }].concat();
    let visibility = LazyCell::new(|| Visibility::of(snapshot));
    let mut built_in = built_in_types();
    for own in &mut built_in {
        if own.namespace == PUBLIC_OID && keys.has_oid(own.oid) {
            place(own, snapshot, &visibility);
        }
    }
    let is_asked = |own: &&Type| keys.has(own.oid, &own.name);
    let mut rows: Vec<Row> = built_in.iter().filter(is_asked).map(row).collect();
    let of_system = system_types(snapshot)
        .into_iter()
        .filter(|(own, _)| is_asked(&own));
    rows.extend(of_system.map(|(own, more)| [own.row(), more].concat()));
    let catalog = &snapshot.catalog;
    let mut add = |id: CollectionId,
                   name: &RelationName,
                   access: &Access,
                   relation: i64,
                   body: Option<&Body>| {
        let (oid, stored_as) = (i64::from(of_type(id)), DataType::Bytea);
        let is_array_asked = keys.has_oid(oid + 1) && keys.has(oid + 1, &format!("_{name}"));
        if !keys.has(oid, name) && !is_array_asked {
            return;
        }
        let composite = Type {
            oid,
            name: name.to_string(),
            namespace: namespace_of(catalog, name),
            length: -1,
            category: "C",
            stored_as,
            collation: 0,
            element: 0,
            array: oid + 1,
            functions: "record_".to_owned(),
        };
        let (own, more) = match body {
            Some(Body::Enum(_)) => (
                Type {
                    length: 4,
                    category: "E",
                    functions: "enum_".to_owned(),
                    ..composite
                },
                row! { typtype: "e" },
            ),
            Some(Body::Domain(domain)) => of_domain(snapshot, domain, composite),
            _ => (composite, row! { typtype: "c", typrelid: relation }),
        };
        let owner = row! { typowner: owner_oid(access) };
        rows.push([own.row(), owner.clone(), more].concat());
        rows.extend(own.arrays().map(|arrays| [arrays.row(), owner].concat()));
    };
    catalog.user_types().iter().for_each(|own| {
        add(
            own.id,
            &own.name,
            &own.access,
            collection_oid(own.id),
            Some(&own.body),
        )
    });
    catalog
        .collections()
        .iter()
        .for_each(|own| add(own.id, &own.name, &own.access, table_oid(own), None));
    catalog
        .views()
        .iter()
        .for_each(|own| add(own.id, &own.name, &own.access, collection_oid(own.id), None));
    rows
}

/// Describes a domain. `composite` has its name and OIDs. The row has the columns that only domains fill.
fn of_domain(
    snapshot: &Snapshot,
    domain: &nodedb_expr::user_type::Domain,
    composite: Type,
) -> (Type, Row) {
    let oid = composite.oid;
    let (stored_as, (base, modifier)) = (domain.base.data_type, identify(domain.base));
    let default = snapshot.printed_domain_default(domain, Layout::FLAT);
    let prefix = match nodedb_expr::coercion::category(stored_as) {
        "A" => "array_".to_owned(),
        "C" => "record_".to_owned(),
        "E" => "enum_".to_owned(),
        category => function_prefix(&stored_as.catalog_name(), category),
    };
    let own = Type {
        length: stored_as.typlen(),
        category: nodedb_expr::coercion::category(stored_as),
        stored_as,
        collation: domain
            .collation
            .as_deref()
            .map_or_else(|| collation(stored_as), nodedb_expr::collation::oid),
        functions: "domain_".to_owned(),
        ..composite
    };
    (
        own,
        row! { typtype: "d", typnotnull: domain.not_null, typbasetype: base, typtypmod: modifier, typdefaultbin: Place::DomainDefault.value(oid, 0, default.is_some()), typdefault: default,
        typndims: i32::from(matches!(stored_as, DataType::Array(_))), typoutput: format!("{prefix}out"), typsend: format!("{prefix}send") },
    )
}

fn ranges(_: &Snapshot) -> Vec<Row> {
    let subtypes = [
        ("int4", DataType::Int4),
        ("int8", DataType::Int8),
        ("num", DataType::Numeric(None)),
        ("ts", DataType::Timestamp),
        ("tstz", DataType::TimestampTz),
        ("date", DataType::Date),
    ];
    let oid = |name: String| {
        TYPES
            .iter()
            .find(|known| known.catalog_name == name)
            .map(|known| i64::from(known.oid))
    };
    let row = |(prefix, of): (&str, DataType)| {
        Some(row! {
            rngtypid: oid(format!("{prefix}range"))?,
            rngsubtype: i64::from(of.oid()),
            rngmultitypid: oid(format!("{prefix}multirange"))?,
            rngsubopc: built_in::class_oid("btree", None, of),
        })
    };
    subtypes.into_iter().filter_map(row).collect()
}
