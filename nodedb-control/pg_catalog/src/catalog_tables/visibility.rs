//! Where the catalog shows the objects of built-in extensions. Applications detect an extension by them.
//!
//! An object belongs to the [`Package`] that lists its name or has a type of its signature. So a new package needs no code here.
//!
//! | the extension | its types | what serves its types and indexes | its other objects |
//! |---|---|---|---|
//! | is installed | in its schema | in its schema | in its schema |
//! | is not, but a definition uses it | in `public` | in `pg_catalog` | hidden |
//! | otherwise | in `pg_catalog`, with the prefix `ndb_` | hidden | hidden |
//!
//! A type always has a row, because drivers look up the OID of each result column.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, OnceLock};

use nodedb_expr::catalog::lookup::CatalogRow;
use nodedb_expr::extension::{Extension, Package};
use nodedb_expr::oid::collection_oid;
use nodedb_expr::routine::Declared;
use nodedb_expr::user_type::Body;
use nodedb_types::{CollectionId, DataType, Value};

use super::cache::Computed;
use super::lookup::namespace_of;
use super::pg_type::{EXTENSION_TYPES, built_in_types};
use super::{Row, Snapshot, index, unfiltered_rows};

/// A catalog table, the table that has its objects, the column with their OID, and the column with their schema.
type Listing = (
    &'static str,
    &'static str,
    &'static str,
    Option<&'static str>,
);

const LISTINGS: [Listing; 7] = [
    ("pg_aggregate", "pg_proc", "aggfnoid", None),
    ("pg_am", "pg_am", "oid", None),
    ("pg_cast", "pg_cast", "oid", None),
    ("pg_opclass", "pg_opclass", "oid", Some("opcnamespace")),
    ("pg_operator", "pg_operator", "oid", Some("oprnamespace")),
    ("pg_opfamily", "pg_opfamily", "oid", Some("opfnamespace")),
    ("pg_proc", "pg_proc", "oid", Some("pronamespace")),
];

/// The extension of a built-in object.
#[derive(Clone, Copy)]
struct Origin {
    package: &'static Package,
    /// Whether the rows of types and indexes refer to the object.
    is_referred_to: bool,
}

/// By catalog table and OID.
type Origins = BTreeMap<(&'static str, i64), Origin>;

/// Built-in rows are the same in every snapshot.
fn origins(snapshot: &Snapshot) -> &'static Origins {
    static ALL: OnceLock<Origins> = OnceLock::new();
    ALL.get_or_init(|| {
        let mut all = Origins::new();
        let types = built_in_types()
            .into_iter()
            .filter(|own| own.oid >= EXTENSION_TYPES);
        let endings = ["in", "out", "recv", "send"];
        let of_types: HashSet<String> = types
            .flat_map(|own| endings.map(|ending| format!("{}{ending}", own.functions)))
            .collect();
        for class in ["pg_am", "pg_cast", "pg_opclass", "pg_operator", "pg_proc"] {
            for row in unfiltered_rows(class, snapshot) {
                let row = CatalogRow(Arc::new(row));
                let is_built_in = row.number("oid") < collection_oid(CollectionId(0));
                let Some(package) = package_of(class, &row, &all).filter(|_| is_built_in) else {
                    continue;
                };
                let origin = Origin {
                    package,
                    is_referred_to: matches!(class, "pg_am" | "pg_opclass")
                        || of_types.contains(&row.text("proname")),
                };
                all.insert((class, row.number("oid")), origin);
                if class == "pg_opclass" {
                    all.insert(("pg_opfamily", row.number("opcfamily")), origin);
                }
            }
        }
        all
    })
}

/// Returns the extension of a row. `known` has the access methods.
fn package_of(class: &str, row: &CatalogRow, known: &Origins) -> Option<&'static Package> {
    let by_types = |columns: &[&str]| {
        let lists = Vec::from_iter(columns.iter().map(|column| row.text(column)));
        let oids = lists.iter().flat_map(|list| list.split(' '));
        oids.filter_map(|oid| oid.parse().ok())
            .find_map(Package::of_type)
    };
    let by_name = |column: &str| Package::of_object(&row.text(column));
    match class {
        "pg_am" => by_name("amname"),
        "pg_cast" => by_types(&["castsource", "casttarget"]),
        "pg_opclass" => by_types(&["opcintype"])
            .or_else(|| by_name("opcname"))
            .or_else(|| Some(known.get(&("pg_am", row.number("opcmethod")))?.package)),
        "pg_operator" => by_types(&["oprleft", "oprright", "oprresult"]).or_else(|| {
            let is_on_text = row.number("oprleft") == i64::from(DataType::Text(None).oid());
            by_name("oprname").filter(|_| is_on_text)
        }),
        _ => by_types(&["proargtypes", "prorettype"]).or_else(|| by_name("proname")),
    }
}

/// The types of extensions and the index methods that stored definitions use.
#[derive(Default)]
pub(super) struct Used {
    types: HashSet<i64>,
    methods: HashSet<String>,
}

impl Used {
    fn of(snapshot: &Snapshot) -> Used {
        let (catalog, mut used) = (&snapshot.catalog, Used::default());
        let mut add = |of: DataType| {
            used.types.insert(of.element_or_self().oid().into());
        };
        for table in catalog.collections() {
            table.shown().for_each(|(_, column)| add(column.data_type));
        }
        for view in catalog.views() {
            view.columns.iter().for_each(|(_, of)| add(*of));
        }
        for own in catalog.user_types() {
            match &own.body {
                Body::Enum(_) => {}
                Body::Domain(domain) => add(domain.base.data_type),
                Body::Composite(composite) => {
                    composite
                        .fields()
                        .iter()
                        .for_each(|field| add(field.declared().data_type));
                }
            }
        }
        for routine in catalog.routines() {
            let parameters = routine.parameters.iter().map(|own| &own.declared);
            for declared in parameters.chain([&routine.returns]) {
                if let Declared::Is(of) = declared {
                    add(*of);
                }
            }
        }
        let indexes = index::all(catalog).into_iter();
        used.methods
            .extend(indexes.map(|own| own.index.method.to_string()));
        used
    }

    fn has(&self, package: &Package) -> bool {
        let mut methods = self.methods.iter();
        package
            .types
            .iter()
            .any(|oid| self.types.contains(&i64::from(*oid)))
            || methods.any(|method| package.objects.contains(&method.as_str()))
    }
}

/// Where the catalog shows a built-in object.
pub(super) enum Place<'a> {
    /// Where it would be if no extension had it.
    Usual,
    In(&'a Extension),
    Hidden,
}

/// The state of the extensions in one snapshot.
pub(super) struct Visibility<'a> {
    snapshot: &'a Snapshot,
    installed: Vec<Arc<Extension>>,
    computed: Arc<Computed>,
}

impl<'a> Visibility<'a> {
    pub fn of(snapshot: &'a Snapshot) -> Visibility<'a> {
        Visibility {
            snapshot,
            installed: snapshot.catalog.extensions(),
            computed: Computed::of(snapshot),
        }
    }

    fn used(&self) -> &Used {
        self.computed
            .part(&self.computed.used, || Used::of(self.snapshot))
    }

    fn place_in(&self, package: &Package, is_referred_to: bool) -> Place<'_> {
        match self
            .installed
            .iter()
            .find(|own| own.package.id == package.id)
        {
            Some(extension) => Place::In(extension),
            None if is_referred_to && self.used().has(package) => Place::Usual,
            None => Place::Hidden,
        }
    }

    /// Returns the place of the object that has this OID in the catalog table `class`.
    pub fn place(&self, class: &'static str, oid: i64) -> Place<'_> {
        let origin = origins(self.snapshot).get(&(class, oid));
        origin.map_or(Place::Usual, |own| {
            self.place_in(own.package, own.is_referred_to)
        })
    }

    /// Returns the place of a built-in type, or of its arrays. `Usual` is `public`, unless PostgreSQL itself has the type.
    pub fn place_of_type(&self, oid: i64) -> Place<'_> {
        Package::of_type(oid).map_or(Place::Usual, |package| self.place_in(package, true))
    }

    /// Whether a stored definition has a type that is no array.
    pub fn uses_type(&self, oid: i64) -> bool {
        self.used().types.contains(&oid)
    }

    /// Iterates over the objects of the installed extensions, other than types, each with its catalog table.
    pub fn members(&self) -> impl Iterator<Item = (&'static str, i64, &Extension)> {
        origins(self.snapshot)
            .iter()
            .filter_map(move |((class, oid), origin)| {
                let mut installed = self.installed.iter();
                let extension = installed.find(|own| own.package.id == origin.package.id)?;
                Some((*class, *oid, &**extension))
            })
    }
}

/// Removes the hidden rows of the catalog table `name`, and moves those of installed extensions to their schemas.
pub(super) fn filter(name: &str, snapshot: &Snapshot, mut rows: Vec<Row>) -> Vec<Row> {
    let Some(&(_, class, key, schema)) = LISTINGS.iter().find(|own| own.0 == name) else {
        return rows;
    };
    let visibility = Visibility::of(snapshot);
    rows.retain_mut(|row| {
        let Some((_, Value::Int8(oid))) = row.iter().find(|(column, _)| *column == key) else {
            return true;
        };
        match visibility.place(class, *oid) {
            Place::Usual => true,
            Place::Hidden => false,
            Place::In(extension) => {
                let namespace = namespace_of(&snapshot.catalog, &extension.name);
                row.extend(schema.map(|column| (column, Value::Int8(namespace))));
                true
            }
        }
    });
    rows
}
