//! The functions of PostGIS that manage spatial columns, such as `AddGeometryColumn`. They are written in PL/pgSQL and run
//! with the privileges of their caller.
//!
//! Most have several forms, which omit the database and the schema of the table. An empty schema stands for the search
//! path.

use std::sync::{Arc, LazyLock};

use nodedb_types::datatype::table::box2d::BOX2D;
use nodedb_types::{CollectionId, DataType, RelationName};

use super::event::parameters;
use super::{Attributes, Declared, Form, Language, Mode, Routine, RoutineKind};
use crate::name::PG_CATALOG;

/// Stored definitions keep the ids, so new functions are appended.
const FIRST_ID: u32 = 700;

/// Replaces `FIND_TABLE` in a body. It sets `target` to the quoted name of the table, and `found_schema` to its schema.
const FIND_TABLE: &str = "
    target text := pg_catalog.concat_ws('.', pg_catalog.quote_ident(nullif(schema_name, '')), pg_catalog.quote_ident(table_name));
    found_schema text := (SELECT n.nspname FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
        WHERE c.oid = target::regclass);";

const ADD_COLUMN: &str = "
DECLARE FIND_TABLE
    srid int := greatest(new_srid, 0);
    kind text := pg_catalog.postgis_type_name(new_type, new_dim);
BEGIN
    IF kind IS NULL THEN
        RAISE 'there is no geometry type \"%\" with % dimensions', new_type, new_dim;
    ELSIF srid > 0 AND pg_catalog.get_proj4_from_srid(srid) IS NULL THEN
        RAISE 'AddGeometryColumn() - invalid SRID';
    ELSIF use_typmod THEN
        EXECUTE pg_catalog.format('ALTER TABLE %s ADD COLUMN %I geometry(%s, %s)', target, column_name, kind, srid);
    ELSE
        EXECUTE pg_catalog.format('ALTER TABLE %s ADD COLUMN %I geometry', target, column_name);
        EXECUTE pg_catalog.format('ALTER TABLE %s ADD CONSTRAINT %I CHECK (st_srid(%I) = %s)',
            target, 'enforce_srid_' || column_name, column_name, srid);
        EXECUTE pg_catalog.format('ALTER TABLE %s ADD CONSTRAINT %I CHECK (st_ndims(%I) = %s)',
            target, 'enforce_dims_' || column_name, column_name, new_dim);
        IF kind !~ '^Geometry[ZM]*$' THEN
            EXECUTE pg_catalog.format('ALTER TABLE %s ADD CONSTRAINT %I CHECK (geometrytype(%3$I) = %4$L OR %3$I IS NULL)',
                target, 'enforce_geotype_' || column_name, column_name, pg_catalog.postgis_type_name(new_type, new_dim, false));
        END IF;
    END IF;
    RETURN pg_catalog.format('%s.%s.%s SRID:%s TYPE:%s DIMS:%s ', found_schema, table_name, column_name, srid, new_type, new_dim);
END";

const DROP_COLUMN: &str = "
DECLARE FIND_TABLE
BEGIN
    PERFORM pg_catalog.find_srid(found_schema, table_name, column_name);
    EXECUTE pg_catalog.format('ALTER TABLE %s DROP COLUMN %I', target, column_name);
    RETURN pg_catalog.format('%s.%s.%s effectively removed.', found_schema, table_name, column_name);
END";

const DROP_TABLE: &str = "
DECLARE
    own_schema text := coalesce(nullif(schema_name, ''), pg_catalog.current_schema());
BEGIN
    EXECUTE pg_catalog.format('DROP TABLE IF EXISTS %I.%I', own_schema, table_name);
    RETURN pg_catalog.format('%s.%s dropped.', own_schema, table_name);
END";

const UPDATE_SRID: &str = "
DECLARE FIND_TABLE
    srid int := greatest(new_srid, 0);
    rule text := 'enforce_srid_' || column_name;
BEGIN
    PERFORM pg_catalog.find_srid(found_schema, table_name, column_name);
    IF srid > 0 AND pg_catalog.get_proj4_from_srid(srid) IS NULL THEN
        RAISE 'invalid SRID: % not found in spatial_ref_sys', srid;
    ELSIF EXISTS (SELECT FROM pg_catalog.pg_constraint c WHERE c.conrelid = target::regclass AND c.conname = rule) THEN
        EXECUTE pg_catalog.format('ALTER TABLE %s DROP CONSTRAINT %I', target, rule);
        EXECUTE pg_catalog.format('UPDATE %s SET %2$I = pg_catalog.st_setsrid(%2$I, %3$s)', target, column_name, srid);
        EXECUTE pg_catalog.format('ALTER TABLE %s ADD CONSTRAINT %I CHECK (st_srid(%I) = %s)', target, rule, column_name, srid);
    ELSE
        EXECUTE pg_catalog.format('ALTER TABLE %s ALTER COLUMN %2$I TYPE geometry(%3$s, %4$s) USING st_setsrid(%2$I, %4$s)',
            target, column_name, (SELECT pg_catalog.postgis_typmod_type(a.atttypmod) FROM pg_catalog.pg_attribute a
                WHERE a.attrelid = target::regclass AND a.attname = column_name), srid);
    END IF;
    RETURN pg_catalog.format('%s.%s.%s SRID changed to %s', found_schema, table_name, column_name, srid);
END";

const FIND_SRID: &str = "
DECLARE
    own_schema text := schema_name;
    own_table text := table_name;
    result int;
BEGIN
    IF own_schema = '' AND pg_catalog.strpos(table_name, '.') > 0 THEN
        own_schema := pg_catalog.split_part(table_name, '.', 1);
        own_table := pg_catalog.regexp_replace(table_name, '^[^.]*[.]', '');
    END IF;
    SELECT g.srid INTO result FROM pg_catalog.geometry_columns g
    WHERE (g.f_table_schema = own_schema OR own_schema = '') AND g.f_table_name = own_table AND g.f_geometry_column = column_name;
    IF NOT FOUND THEN
        RAISE 'column \"%\" of \"%\" is not in geometry_columns', column_name, table_name;
    END IF;
    RETURN result;
END";

/// There are no statistics of extents, so the estimate reads the table and is exact.
const EXTENT: &str = "
DECLARE FIND_TABLE
    result box2d;
BEGIN
    EXECUTE pg_catalog.format('SELECT pg_catalog.st_extent(%I::geometry) FROM %s', column_name, target) INTO result;
    RETURN result;
END";

const POPULATE_TABLE: &str = "
DECLARE
    own record;
    sample geometry;
    changed int := 0;
BEGIN
    FOR own IN SELECT n.nspname, c.relname, a.attname, a.atttypmod
        FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
        JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid JOIN pg_catalog.pg_type t ON t.oid = a.atttypid
        WHERE c.oid = tbl_oid AND c.relkind = 'r' AND t.typname = 'geometry' ORDER BY a.attnum
    LOOP
        IF own.atttypmod >= 0 THEN
            changed := changed + 1;
            CONTINUE;
        ELSIF NOT use_typmod THEN
            RAISE 'Populate_Geometry_Columns without type modifiers is not supported' USING ERRCODE = '0A000';
        END IF;
        EXECUTE pg_catalog.format('SELECT %1$I FROM %2$I.%3$I WHERE %1$I IS NOT NULL LIMIT 1', own.attname, own.nspname, own.relname)
            INTO sample;
        CONTINUE WHEN sample IS NULL;
        BEGIN
            EXECUTE pg_catalog.format('ALTER TABLE %I.%I ALTER COLUMN %I TYPE geometry(%s, %s)', own.nspname, own.relname, own.attname,
                pg_catalog.postgis_type_name(pg_catalog.geometrytype(sample), pg_catalog.st_ndims(sample)), pg_catalog.st_srid(sample));
            changed := changed + 1;
        EXCEPTION WHEN invalid_parameter_value OR feature_not_supported THEN
            RAISE WARNING 'column \"%\" of \"%\" keeps its type: %', own.attname, own.relname, SQLERRM;
        END;
    END LOOP;
    RETURN changed;
END";

const POPULATE_ALL: &str = "
DECLARE
    own record;
    probed int := 0;
    changed int := 0;
BEGIN
    FOR own IN SELECT pg_catalog.format('%I.%I', g.f_table_schema, g.f_table_name) AS name, pg_catalog.count(*) AS columns
        FROM pg_catalog.geometry_columns g GROUP BY 1 ORDER BY 1
    LOOP
        probed := probed + own.columns;
        changed := changed + pg_catalog.populate_geometry_columns(own.name::regclass::oid, use_typmod);
    END LOOP;
    RETURN pg_catalog.format('probed:%s inserted:%s', probed, changed);
END";

const TEXT: DataType = DataType::Text(None);
const PLACES: [&str; 3] = ["catalog_name text", "schema_name text", "table_name text"];

/// Name, how many of [`PLACES`] its longest form omits and how many its shortest, further parameters, result, and body.
type Definition = (
    &'static str,
    [usize; 2],
    &'static str,
    DataType,
    &'static str,
);

#[rustfmt::skip]
const DEFINITIONS: [Definition; 10] = [
    ("addgeometrycolumn", [0, 2], "column_name text, new_srid int4, new_type text, new_dim int4, use_typmod bool", TEXT, ADD_COLUMN),
    ("dropgeometrycolumn", [0, 2], "column_name text", TEXT, DROP_COLUMN),
    ("dropgeometrytable", [0, 2], "", TEXT, DROP_TABLE),
    ("updategeometrysrid", [0, 2], "column_name text, new_srid int4", TEXT, UPDATE_SRID),
    ("find_srid", [1, 1], "column_name text", DataType::Int4, FIND_SRID),
    ("st_estimatedextent", [1, 2], "column_name text", BOX2D, EXTENT),
    ("st_estimatedextent", [1, 1], "column_name text, parent_only bool", BOX2D, EXTENT),
    ("st_findextent", [1, 2], "column_name text", BOX2D, EXTENT),
    ("populate_geometry_columns", [3, 3], "tbl_oid int8, use_typmod bool", DataType::Int4, POPULATE_TABLE),
    ("populate_geometry_columns", [3, 3], "use_typmod bool", TEXT, POPULATE_ALL),
];

pub(super) static ROUTINES: LazyLock<Vec<Arc<Routine>>> = LazyLock::new(|| {
    let forms = DEFINITIONS
        .iter()
        .flat_map(|own| (own.1[0]..=own.1[1]).map(move |omitted| (own, omitted)));
    let all = (FIRST_ID..).zip(forms);
    all.map(|(id, (definition, omitted))| Arc::new(routine(id, definition, omitted)))
        .collect()
});

/// Builds the form of a function that omits the first `omitted` of [`PLACES`].
fn routine(id: u32, &(name, _, further, returns, body): &Definition, omitted: usize) -> Routine {
    let list = PLACES[omitted..].iter().chain([&further]);
    let mut inputs: Vec<_> = list.flat_map(|own| parameters(own, Mode::In)).collect();
    for optional in inputs
        .iter_mut()
        .filter(|own| own.name.as_deref() == Some("use_typmod"))
    {
        optional.default = Some("true".to_owned());
    }
    let start = if omitted == 2 {
        "DECLARE schema_name text := '';"
    } else {
        "DECLARE"
    };
    Routine {
        id: CollectionId(id),
        name: RelationName::new(PG_CATALOG, name),
        kind: RoutineKind::Function,
        language: Language::PlPgSql,
        source: body
            .replace("FIND_TABLE", FIND_TABLE)
            .replacen("DECLARE", start, 1),
        form: Form::Quoted,
        parameters: inputs,
        returns: Declared::Is(returns),
        returns_set: false,
        attributes: Attributes {
            is_strict: true,
            ..Attributes::default()
        },
        requires: Default::default(),
        access: Default::default(),
        comments: Default::default(),
        compiled: Default::default(),
    }
}

/// Returns the functions of PostGIS with this name that are written in PL/pgSQL.
pub fn named(name: &str) -> Vec<Arc<Routine>> {
    ROUTINES
        .iter()
        .filter(|own| *own.name == *name)
        .cloned()
        .collect()
}
