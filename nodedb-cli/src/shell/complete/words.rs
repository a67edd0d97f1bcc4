//! The words that completion and highlighting know without the server. Those that begin a statement come from the
//! server's table of statements.

use nodedb_server::STATEMENTS;

/// The keywords that may follow a complete expression or a table, most frequent first.
pub(super) const AFTER_OPERAND: &str = "from where and or as order group having limit offset join left right inner \
    full cross lateral natural on using union intersect except returning set values select in is not like ilike between \
    asc desc nulls then when else end over filter partition window for with default primary references unique check \
    add alter drop rename owner to cascade collate conflict do generated";
/// The keywords that may begin an expression.
pub(super) const BEFORE_OPERAND: &str = "select distinct case when not null true false exists array interval \
    current_date current_timestamp current_user default all any";
/// Pairs of a keyword and the few words that can follow it, such as `order` and `by`.
#[rustfmt::skip]
pub(super) const PAIRS: &[(&str, &str)] = &[
    ("order", "by"), ("group", "by"), ("partition", "by of"), ("primary", "key"), ("foreign", "key"),
    ("insert", "into"), ("delete", "from"), ("merge", "into"), ("left", "join"), ("right", "join"), ("full", "join"),
    ("inner", "join"), ("cross", "join"), ("outer", "join"), ("is", "not null true false distinct"),
    ("nulls", "first last"), ("if", "exists not"), ("union", "all select"), ("do", "nothing update"), ("live", "select"),
];
const OTHER: &str = "column constraint unique temporary unlogged replace recursive returns language match columns \
    graph_table why since verbose concurrently only";

/// The function names that completion adds to those from `pg_proc`. The catalog lacks them because the binder handles them
/// itself.
pub(super) const CALLS: &str = "cast coalesce nullif greatest least extract row_number rank dense_rank lag lead ntile \
    first_value last_value generate_series unnest text_match text_search text_search_score bm25_score highlight rrf \
    facet graph_table pagerank bfs sssp wcc scc label_propagation louvain triangles lcc kcore betweenness closeness degree";
/// Spellings of types that `pg_type` does not list.
pub(super) const TYPES: &str = "int bigserial serial timestamp timestamptz time varchar";
pub(super) const OPERATOR_CLASSES: &str = "vector_cosine_ops vector_l2_ops vector_ip_ops vector_l1_ops gin_trgm_ops \
    jsonb_path_ops asc desc";
pub(super) const ENGINES: &str = "document_strict document kv columnar timeseries";

/// The option names that completion offers after `WITH (`. Each entry pairs a keyword with its options. Completion uses the
/// first entry whose keyword occurs in the statement.
#[rustfmt::skip]
pub(super) const OPTIONS: &[(&str, &str)] = &[
    ("copy", "format header delimiter null quote escape encoding force_null force_not_null force_quote"),
    ("hnsw", "m ef_construction"),
    ("fulltext", "analyzer stopwords fold_accents synonyms gram_size boosts"),
    ("topic", "partitions retention retention_bytes"),
    ("stream", "snapshot format retention_bytes"),
    ("table", TABLE_OPTIONS),
    ("collection", TABLE_OPTIONS),
];
const TABLE_OPTIONS: &str = "engine audit durability ttl time_column period retention merge_points";

pub(super) fn list(words: &str) -> Vec<String> {
    words.split_whitespace().map(str::to_owned).collect()
}

pub fn is_keyword(word: &str) -> bool {
    let pairs = PAIRS.iter().flat_map(|(first, second)| [*first, *second]);
    let statements = STATEMENTS.iter().map(|statement| statement.words);
    let lists = [AFTER_OPERAND, BEFORE_OPERAND, OTHER].into_iter();
    let mut all = lists
        .chain(pairs)
        .chain(statements)
        .flat_map(str::split_whitespace);
    all.any(|keyword| keyword.eq_ignore_ascii_case(word))
}

/// Returns the keywords that can come next in a statement that begins with the words `before`.
pub(super) fn next_of_statement(before: &[String]) -> Vec<String> {
    let next = |statement: &nodedb_server::Syntax| {
        let mut words = statement.words.split(' ');
        let matches = before.iter().all(|word| words.next() == Some(word));
        words
            .next()
            .filter(|word| matches && *word != "(")
            .map(str::to_owned)
    };
    let mut words = Vec::from_iter(STATEMENTS.iter().filter_map(next));
    if before == ["create"] {
        words.extend(["or replace", "unique index", "temporary"].map(str::to_owned));
    }
    words.sort();
    words
}
