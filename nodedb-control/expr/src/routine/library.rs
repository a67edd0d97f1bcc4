//! Built-in functions that are written in PL/pgSQL, because they run a query or change a row of any table.

use std::sync::{Arc, LazyLock};

use nodedb_types::datatype::table::pseudo::{RECORD, TRIGGER};
use nodedb_types::datatype::table::tsquery::TSQUERY;
use nodedb_types::datatype::table::tsvector::TSVECTOR;
use nodedb_types::{CollectionId, DataType, RelationName};

use super::event::parameters;
use super::{Attributes, Declared, Form, Language, Mode, Routine, RoutineKind};
use crate::name::PG_CATALOG;

/// Triggers store the ids, so new functions are appended.
const FIRST_ID: u32 = 300;

const UPDATE_TRIGGER: &str = "
DECLARE
    fields jsonb := pg_catalog.to_jsonb(NEW);
    before jsonb := CASE WHEN TG_OP = 'UPDATE' THEN pg_catalog.to_jsonb(OLD) END;
    body text := '';
    is_changed boolean := false;
    configuration text := TG_ARGV[1];
BEGIN
    IF TG_LEVEL <> 'ROW' OR TG_WHEN <> 'BEFORE' OR TG_OP = 'DELETE' OR TG_NARGS < 3 THEN
        RAISE 'this trigger must run BEFORE INSERT OR UPDATE, FOR EACH ROW, with at least three arguments'
            USING ERRCODE = '39P01';
    END IF;
    FOR i IN 0 .. TG_NARGS - 1 LOOP
        CONTINUE WHEN i = 1 AND NOT BY_COLUMN;
        IF NOT fields ? TG_ARGV[i] THEN
            RAISE 'column \"%\" does not exist', TG_ARGV[i] USING ERRCODE = '42703';
        ELSIF i = 1 THEN
            configuration := fields ->> TG_ARGV[i];
        ELSIF pg_catalog.jsonb_typeof(fields -> TG_ARGV[i]) NOT IN ('string', 'null') THEN
            RAISE 'column \"%\" is not of a character type', TG_ARGV[i] USING ERRCODE = '42804';
        ELSIF i > 1 THEN
            body := body || ' ' || coalesce(fields ->> TG_ARGV[i], '');
            is_changed := is_changed OR before -> TG_ARGV[i] IS DISTINCT FROM fields -> TG_ARGV[i];
        END IF;
    END LOOP;
    IF configuration IS NULL THEN
        RAISE 'configuration column \"%\" must not be null', TG_ARGV[1] USING ERRCODE = '22004';
    ELSIF NOT is_changed AND before -> TG_ARGV[0] <> fields -> TG_ARGV[0] THEN
        RETURN NEW;
    END IF;
    RETURN pg_catalog.jsonb_populate_record(NEW, pg_catalog.jsonb_build_object(
        TG_ARGV[0], pg_catalog.to_tsvector(configuration::regconfig, body)::text));
END";

const SUPPRESS_TRIGGER: &str = "
BEGIN
    IF TG_LEVEL <> 'ROW' OR TG_WHEN <> 'BEFORE' OR TG_OP <> 'UPDATE' THEN
        RAISE 'this trigger must run BEFORE UPDATE, FOR EACH ROW' USING ERRCODE = '39P01';
    ELSIF NEW::text = OLD::text THEN
        RETURN NULL;
    END IF;
    RETURN NEW;
END";

const REWRITE: &str = "
DECLARE
    target tsquery;
    substitute tsquery;
BEGIN
    FOR target, substitute IN EXECUTE $2 LOOP
        query := coalesce(pg_catalog.ts_rewrite(query, target, substitute), query);
    END LOOP;
    RETURN pg_catalog.tsquery_sorted(query);
END";

const VECTORS: &str = "BEGIN RETURN QUERY EXECUTE $1; END";

const STATISTICS: &str = "
BEGIN
    RETURN QUERY
    SELECT l.lexeme, pg_catalog.count(*)::int, pg_catalog.sum(coalesce(pg_catalog.cardinality(l.positions), 1))::int
    FROM pg_catalog.ts_stat_vectors($1) AS v (document), unnest(DOCUMENT) AS l
    GROUP BY l.lexeme;
END";

const WEIGHTED: &str = "CASE WHEN $2 ~* '[a-d]'
    THEN pg_catalog.ts_filter(v.document, pg_catalog.string_to_array(pg_catalog.regexp_replace($2, '[^a-d]', '', 'gi'), NULL))
    ELSE v.document END";

const SET_LIMIT: &str = "BEGIN RETURN pg_catalog.set_config('pg_trgm.similarity_threshold', $1::text, false)::real; END";

static ROUTINES: LazyLock<Vec<Arc<Routine>>> = LazyLock::new(|| {
    let counts = "word text, ndoc int4, nentry int4";
    let all: [(&str, &str, DataType, String); 8] = [
        (
            "tsvector_update_trigger",
            "",
            TRIGGER,
            UPDATE_TRIGGER.replace("BY_COLUMN", "false"),
        ),
        (
            "tsvector_update_trigger_column",
            "",
            TRIGGER,
            UPDATE_TRIGGER.replace("BY_COLUMN", "true"),
        ),
        (
            "suppress_redundant_updates_trigger",
            "",
            TRIGGER,
            SUPPRESS_TRIGGER.into(),
        ),
        (
            "ts_rewrite",
            "query tsquery, rules text",
            TSQUERY,
            REWRITE.into(),
        ),
        ("ts_stat_vectors", "query text", TSVECTOR, VECTORS.into()),
        (
            "ts_stat",
            "query text",
            RECORD,
            STATISTICS.replace("DOCUMENT", "v.document"),
        ),
        (
            "ts_stat",
            "query text, weights text",
            RECORD,
            STATISTICS.replace("DOCUMENT", WEIGHTED),
        ),
        (
            "set_limit",
            "threshold float4",
            DataType::Float4,
            SET_LIMIT.into(),
        ),
    ];
    let routine = |(id, (name, inputs, returns, source)): (u32, (&str, &str, DataType, String))| {
        let outputs = parameters(if returns == RECORD { counts } else { "" }, Mode::Out);
        Arc::new(Routine {
            id: CollectionId(id),
            name: RelationName::new(PG_CATALOG, name),
            kind: RoutineKind::Function,
            language: Language::PlPgSql,
            source,
            form: Form::Quoted,
            parameters: parameters(inputs, Mode::In).chain(outputs).collect(),
            returns: Declared::Is(returns),
            returns_set: name.starts_with("ts_stat"),
            attributes: Attributes {
                is_strict: true,
                ..Attributes::default()
            },
            requires: Default::default(),
            access: Default::default(),
            comments: Default::default(),
            compiled: Default::default(),
        })
    };
    (FIRST_ID..).zip(all).map(routine).collect()
});

/// Returns all built-in functions that are written in PL/pgSQL.
pub fn library() -> impl Iterator<Item = &'static Arc<Routine>> {
    ROUTINES.iter().chain(&*super::postgis::ROUTINES)
}
