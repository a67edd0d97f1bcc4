//! Functions that PostgreSQL, PostGIS, pgvector and pgcrypto have and this server does not: a call of one is
//! refused as unsupported (0A000) and not as unknown (42883), so that a user does not look for a
//! typing mistake.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use nodedb_types::DataType;

/// Ascending.
static ABSENT: &[&str] = &[
    "array_to_halfvec",
    "array_to_sparsevec",
    "array_to_vector",
    "brin_desummarize_range",
    "dmetaphone",
    "dmetaphone_alt",
    "h3_cells_to_multi_polygon_geometry",
    "h3_compact_cells",
    "h3_grid_path_cells",
    "h3_polygon_to_cells",
    "metaphone",
    "pg_available_extension_versions",
    "pg_available_extensions",
    "pg_config",
    "pg_current_logfile",
    "pg_cursor",
    "pg_encoding_max_length",
    "pg_extension_config_dump",
    "pg_extension_update_paths",
    "pg_filenode_relation",
    "pg_get_backend_memory_contexts",
    "pg_get_catalog_foreign_keys",
    "pg_get_multixact_members",
    "pg_get_replication_slots",
    "pg_get_shmem_allocations",
    "pg_get_statisticsobjdef_expressions",
    "pg_hba_file_rules",
    "pg_ident_file_mappings",
    "pg_import_system_collations",
    "pg_indexam_progress_phasename",
    "pg_isolation_test_session_is_blocked",
    "pg_last_committed_xact",
    "pg_last_xact_replay_timestamp",
    "pg_lock_status",
    "pg_log_backend_memory_contexts",
    "pg_mcv_list_items",
    "pg_nextoid",
    "pg_prepared_statement",
    "pg_prepared_xact",
    "pg_promote",
    "pg_read_binary_file",
    "pg_read_file",
    "pg_relation_filepath",
    "pg_rotate_logfile",
    "pg_sequence_parameters",
    "pg_settings_get_flags",
    "pg_show_all_file_settings",
    "pg_show_all_settings",
    "pg_show_replication_origin_status",
    "pg_stat_file",
    "pg_stat_have_stats",
    "pg_switch_wal",
    "pg_tablespace_databases",
    "pg_timezone_abbrevs",
    "pg_timezone_names",
    "satisfies_hash_partition",
    "to_ascii",
    "vector_accum",
    "vector_avg",
    "vector_combine",
    "xmlagg",
    "xpath",
    "xpath_exists",
];

/// Families of functions, by the beginnings of their names.
static FAMILIES: &[&str] = &[
    "lo_",
    "cursor_to_xml",
    "database_to_xml",
    "query_to_xml",
    "schema_to_xml",
    "table_to_xml",
    "pg_backup_",
    "pg_control_",
    "pg_copy_",
    "pg_create_",
    "pg_event_trigger_",
    "pg_get_wal_",
    "pg_logical_",
    "pg_ls_",
    "pg_replication_",
    "pg_wal_replay_",
    "pg_walfile_",
    "pg_xact_commit_timestamp",
    "pg_stat_get_",
    "pg_stat_reset",
    "pgp_key_id",
    "pgp_pub_",
    "xml",
];

/// What only PostGIS has: the names of functions, and `name/n` for overloads with `n` arguments.
/// `oracles/spatial/postgis.py` writes the file.
static OF_POSTGIS: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    include_str!("absent_postgis.txt")
        .split_whitespace()
        .collect()
});

/// Whether PostGIS has an overload of this function or operator with so many arguments that NodeDB lacks.
pub(crate) fn is_absent_overload(name: &str, types: &[Option<DataType>]) -> bool {
    let has_geometry = types
        .iter()
        .any(|of| matches!(of, Some(DataType::Geometry(_) | DataType::Geography(_))));
    let signature = format!("{name}/{}", types.len());
    (has_geometry || name.starts_with("st_")) && OF_POSTGIS.contains(&*signature)
}

/// Whether PostgreSQL or one of its known extensions has this function, but NodeDB does not.
pub fn is_absent(name: &str) -> bool {
    ABSENT.binary_search(&name).is_ok()
        || OF_POSTGIS.contains(name)
        || (FAMILIES.iter().any(|f| name.starts_with(f))
            && !super::introspection::counters::FUNCTIONS
                .iter()
                .any(|own| own.name == name))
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
