//! Functions that PostgreSQL, PostGIS and pgvector have and this server does not: a call of one is
//! refused as unsupported (0A000) and not as unknown (42883), so that a user does not look for a
//! typing mistake.

use nodedb_types::DataType;
use nodedb_types::datatype::table::time::TIME;

/// Ascending.
static ABSENT: &[&str] = &[
    "array_to_json",
    "array_to_tsvector",
    "binary_quantize",
    "box",
    "circle",
    "convert",
    "convert_from",
    "convert_to",
    "covar_pop",
    "covar_samp",
    "current_time",
    "daterange",
    "enum_first",
    "enum_last",
    "enum_range",
    "host",
    "inet_client_addr",
    "inet_client_port",
    "inet_server_addr",
    "inet_server_port",
    "int4range",
    "int8range",
    "json_agg",
    "json_array_elements",
    "json_array_elements_text",
    "json_build_array",
    "json_each",
    "json_each_text",
    "json_object",
    "json_object_agg",
    "json_object_keys",
    "json_populate_record",
    "json_populate_recordset",
    "json_strip_nulls",
    "json_to_record",
    "json_to_recordset",
    "jsonb_object",
    "jsonb_populate_record",
    "jsonb_populate_recordset",
    "jsonb_set_lax",
    "jsonb_to_record",
    "jsonb_to_recordset",
    "mode",
    "multirange",
    "netmask",
    "network",
    "nummultirange",
    "numrange",
    "parse_ident",
    "percentile_cont",
    "percentile_disc",
    "pg_blocking_pids",
    "pg_column_size",
    "pg_current_snapshot",
    "pg_current_wal_lsn",
    "pg_current_xact_id",
    "pg_export_snapshot",
    "pg_get_keywords",
    "pg_lsn",
    "pg_reload_conf",
    "pg_size_bytes",
    "pg_sleep",
    "pg_sleep_for",
    "pg_sleep_until",
    "phraseto_tsquery",
    "plainto_tsquery",
    "range_agg",
    "range_intersect_agg",
    "range_merge",
    "set_config",
    "setseed",
    "setweight",
    "sha224",
    "sha256",
    "sha384",
    "sha512",
    "st_area",
    "st_asbinary",
    "st_asewkb",
    "st_asgml",
    "st_askml",
    "st_asmvt",
    "st_asmvtgeom",
    "st_azimuth",
    "st_buffer",
    "st_centroid",
    "st_closestpoint",
    "st_clusterdbscan",
    "st_collect",
    "st_convexhull",
    "st_coveredby",
    "st_covers",
    "st_crosses",
    "st_difference",
    "st_dimension",
    "st_disjoint",
    "st_distancesphere",
    "st_distancespheroid",
    "st_dump",
    "st_endpoint",
    "st_envelope",
    "st_equals",
    "st_geohash",
    "st_geometrytype",
    "st_geomfromewkb",
    "st_geomfromwkb",
    "st_hausdorffdistance",
    "st_intersection",
    "st_isempty",
    "st_isvalid",
    "st_length",
    "st_m",
    "st_makeenvelope",
    "st_makeline",
    "st_makepolygon",
    "st_makevalid",
    "st_npoints",
    "st_numpoints",
    "st_overlaps",
    "st_perimeter",
    "st_pointfromtext",
    "st_pointn",
    "st_project",
    "st_relate",
    "st_rotate",
    "st_scale",
    "st_simplify",
    "st_startpoint",
    "st_symdifference",
    "st_tileenvelope",
    "st_touches",
    "st_transform",
    "st_translate",
    "st_union",
    "st_z",
    "timeofday",
    "to_ascii",
    "to_json",
    "to_number",
    "to_tsquery",
    "to_tsvector",
    "ts_headline",
    "ts_rank",
    "ts_rank_cd",
    "tsrange",
    "tstzrange",
    "unistr",
    "websearch_to_tsquery",
    "xmlagg",
    "xpath",
];

/// Families of functions, by the beginnings of their names.
static FAMILIES: &[&str] = &["jsonb_path_", "lo_", "pg_stat_get_", "regr_", "xml"];

/// Whether the function exists elsewhere.
pub(crate) fn is_absent(name: &str) -> bool {
    ABSENT.binary_search(&name).is_ok() || FAMILIES.iter().any(|f| name.starts_with(f))
}

/// Whether a function that exists here has an overload for these types only elsewhere.
pub(crate) fn is_absent_overload(name: &str, types: &[Option<DataType>]) -> bool {
    // `AT TIME ZONE` of a time is a `time with time zone`, and `localtime(p)` is a `time(p)`.
    matches!(
        (name, types),
        ("timezone", [_, Some(TIME)]) | ("localtime", [_])
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_sorted_and_names_nothing_that_is_there() {
        assert!(ABSENT.is_sorted());
        for name in super::super::names() {
            assert!(!is_absent(name), "{name} is there");
        }
    }
}
