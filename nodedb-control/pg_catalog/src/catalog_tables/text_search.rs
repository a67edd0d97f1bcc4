//! The configurations, dictionaries, templates and the parser of text search in `pg_catalog`.

use std::sync::Arc;

use nodedb_expr::catalog::{Catalog, Registry};
use nodedb_expr::name::PG_CATALOG;
use nodedb_expr::oid::{OWNER_OID, PG_CATALOG_OID};
use nodedb_expr::text_search::configuration::{DEFAULT_PARSER, built_in_mapping};
use nodedb_types::RelationName;
use nodedb_types::datatype::table::regconfig::{self, Dictionary};

use super::access::owner_oid;
use super::lookup::namespace_of;
use super::{Row, Snapshot, Table, named, oid};

pub(super) static TABLES: &[Table] = &[
    named("pg_ts_config", configurations),
    named("pg_ts_config_map", mappings),
    named("pg_ts_dict", dictionaries),
    named("pg_ts_parser", |_| {
        vec![row! { oid: DEFAULT_PARSER, prsname: "default", prsnamespace: PG_CATALOG_OID }]
    }),
    named("pg_ts_template", |_| {
        let row = |(id, name): (i64, &str)| row! { oid: id, tmplname: name, tmplnamespace: PG_CATALOG_OID };
        TEMPLATES.map(row).into()
    }),
];

const TEMPLATES: [(i64, &str); 3] = [(3727, "simple"), (13_148, "snowball"), (13_149, "unaccent")];

/// Returns the OID and the name of each configuration, or of each dictionary. The dictionary `unaccent` is in the schema
/// of its extension, if that is installed.
pub(super) fn names(catalog: &Arc<dyn Catalog>, registry: Registry) -> Vec<(i64, RelationName)> {
    if registry == Registry::Dictionary {
        let extensions = catalog.extensions();
        let with_schema = |(oid, name): (i64, String)| {
            let extension = extensions.iter().find(|own| own.package.name == name);
            (
                oid,
                RelationName::new(extension.map_or(PG_CATALOG, |own| own.name.schema()), name),
            )
        };
        return regconfig::dictionaries().map(with_schema).collect();
    }
    let built_in =
        regconfig::configurations().map(|(oid, name)| (oid, RelationName::new(PG_CATALOG, name)));
    let created = catalog.configurations().into_iter();
    built_in
        .chain(created.map(|own| (own.oid(), own.name.clone())))
        .collect()
}

fn configurations(snapshot: &Snapshot) -> Vec<Row> {
    let (catalog, created) = (&snapshot.catalog, snapshot.catalog.configurations());
    let row = |(id, name): (i64, RelationName)| {
        let own = created.iter().find(|own| own.oid() == id);
        row! {
            oid: id, cfgname: &*name, cfgnamespace: namespace_of(catalog, &name),
            cfgowner: own.map_or(oid(OWNER_OID), |own| owner_oid(&own.access)), cfgparser: DEFAULT_PARSER,
        }
    };
    names(catalog, Registry::Configuration)
        .into_iter()
        .map(row)
        .collect()
}

fn mappings(snapshot: &Snapshot) -> Vec<Row> {
    let built_in = regconfig::configurations().filter_map(|(id, _)| {
        let main = Dictionary::of(&Registry::Configuration.value(id)).ok()?;
        Some((id, built_in_mapping(main)))
    });
    let created = snapshot.catalog.configurations().into_iter();
    let mut rows = Vec::new();
    for (id, mapping) in built_in.chain(created.map(|own| (own.oid(), own.mapping.clone()))) {
        for (kind, dictionaries) in (1_i32..).zip(mapping) {
            rows.extend((1_i32..).zip(dictionaries).map(|(place, own)| {
                row! { mapcfg: id, maptokentype: kind, mapseqno: place, mapdict: own.oid() }
            }));
        }
    }
    rows
}

fn dictionaries(snapshot: &Snapshot) -> Vec<Row> {
    let row = |(id, name): (i64, RelationName)| {
        let language = name.strip_suffix("_stem");
        let template = if language.is_some() {
            "snowball"
        } else {
            &*name
        };
        row! {
            oid: id, dictname: &*name, dictnamespace: namespace_of(&snapshot.catalog, &name), dictowner: OWNER_OID,
            dicttemplate: TEMPLATES.iter().find(|own| own.1 == template).map(|own| own.0),
            dictinitoption: language.map(|language| format!("language = '{language}'")),
        }
    };
    names(&snapshot.catalog, Registry::Dictionary)
        .into_iter()
        .map(row)
        .collect()
}
