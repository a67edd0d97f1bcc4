//! The pages of `docs/reference/` that are generated from tables in the code.
//!
//! The test fails when a page differs from its table. `NODEDB_TEST_UPDATE=1` rewrites the pages.
//! Session settings and metrics are read from a running node, as a client would read them.

use std::collections::BTreeSet;
use std::path::Path;

use nodedb_expr::aggregate::AGGREGATES;
use nodedb_expr::aggregate::ordered_set::ORDERED_SETS;
use nodedb_expr::function::{Argument, Function, Returns, reference};
use nodedb_expr::volatility::Volatility;
use nodedb_server::Node;
use nodedb_server::config::SETTINGS;
use nodedb_sql::statement::{STATEMENTS, UNSUPPORTED, UNSUPPORTED_OBJECTS};
use nodedb_types::SqlState;
use nodedb_types::datatype::{Comparison, TYPES};
use tokio_postgres::SimpleQueryMessage;

use crate::http::ask;
use crate::node::{Folder, block_on, connect, open};

const UPDATE: &str = "NODEDB_TEST_UPDATE=1 cargo test --workspace --test it reference";

/// Prefixes of the functions that the binder uses to implement syntax. They are not documented.
#[rustfmt::skip]
const INTERNAL: &[&str] = &[
    "ARRAY", "array_element", "array_slice", "document_", "field", "interpolated",
    "json_number", "json_scalar", "registered_", "row_count", "row_offset", "session_",
];

/// NodeDB's own functions that the binder or the session implements, so that the table of functions lacks them.
/// Each has its call, its result, a description and its guide.
#[rustfmt::skip]
const SPECIAL_FUNCTIONS: &[[&str; 4]] = &[
    ["text_match(table or column, query)", "`boolean`", "whether the row matches a full-text query with operators", "text.md#matching"],
    ["bm25_score(table or column, query)", "`double precision`", "the BM25 score of the row for a full-text query", "text.md#ranking"],
    ["text_search(table or column, query)", "`boolean`", "whether the row matches a query in the syntax of web search engines", "text.md#search-boxes"],
    ["text_search_score(table or column, query)", "`double precision`", "the BM25 score for a query of `text_search`", "text.md#search-boxes"],
    ["highlight(column, query [, start, stop [, words]])", "`text`", "the text, or a fragment, with the words of a query marked", "text.md#highlighting"],
    ["text_search_highlight(column, query [, start, stop [, words]])", "`text`", "`highlight` for a query of `text_search`", "text.md#highlighting"],
    ["rrf(ranking, … [, weights => array] [, k => n] [, depth => n] [, strength => false])", "`double precision`", "reciprocal rank fusion of distances and text scores, weighted by the strength of each match; the first key of `ORDER BY`, descending", "hybrid-search.md#fusion"],
    ["mmr(vector, query [, lambda]) OVER ()", "`bigint`", "the position of the row in an order that avoids similar rows", "chunks.md#varied-results"],
    ["text_chunks(text [, size [, overlap]])", "rows of `text`", "splits a text into passages of at most `size` characters", "chunks.md#split-a-text"],
    ["facet(value [, n]) OVER ()", "`jsonb`", "the counts of the values, or of the n most frequent, before `LIMIT`", "hybrid-search.md#facets"],
    ["embed(model, text)", "`vector`", "the embedding of a text", "embeddings.md"],
    ["rerank(model, query, text)", "`double precision`", "the relevance of a text to a query, by a cross-encoder", "reranking.md"],
    ["auth.email()", "`text`", "the claim `email` of the end user", "end-users.md#claims-in-sql"],
    ["auth.jwt()", "`jsonb`", "the claims of the end user", "end-users.md#claims-in-sql"],
    ["auth.role()", "`text`", "the claim `role` of the end user", "end-users.md#claims-in-sql"],
    ["auth.uid()", "`text`", "the subject of the end user", "end-users.md#claims-in-sql"],
    ["time_bucket_gapfill(width, time [, zone] [, start, end])", "the type of `time`", "`time_bucket` that also adds the empty buckets", "time-series.md#gap-filling"],
    ["locf(value [, prev => value] [, treat_null_as_missing => boolean])", "the type of `value`", "fills an empty bucket with the previous value", "time-series.md#gap-filling"],
    ["median(value)", "`double precision`, or the type of `value`", "an aggregate: the middle value", "exploring.md#the-median"],
    ["interpolate(value)", "a number", "fills an empty bucket by linear interpolation", "time-series.md#gap-filling"],
    ["array_cells(array [, first corner, last corner])", "rows of the array", "all cells of a box in a dense array", "arrays.md#dense-and-sparse"],
    ["diff(table, from, to)", "rows of `key`, `change`, `fields`, `old_row`, `new_row`", "the changes of a system-versioned table between two moments", "history.md#what-has-changed"],
    ["path_length(path)", "an integer", "the number of edges of a path in `GRAPH_TABLE`", "graph.md#paths-of-any-length"],
    ["path_cost(path)", "`double precision`", "the cost of a cheapest path in `GRAPH_TABLE`", "graph.md#shortest-and-cheapest-paths"],
    ["vertices(path)", "an array", "the keys of the vertices of a path in `GRAPH_TABLE`", "graph.md#paths-of-any-length"],
    ["edges(path)", "an array", "the keys of the edges of a path in `GRAPH_TABLE`", "graph.md#paths-of-any-length"],
    ["ndb_stream(stream [, since])", "rows of events", "reads a change stream", "streams.md#over-sql"],
    ["ndb_stream_json(stream [, since])", "rows of `commit_ts`, `key`, `event`", "reads a change stream as JSON objects", "streams.md#several-tables-filters-and-snapshots"],
    ["ndb_consume_stream(stream, group_name [, max_rows [, wait]])", "rows of events", "takes the next events for a consumer group", "topics.md#groups-on-change-streams"],
    ["ndb_consume_topic(topic, group_name [, max_rows [, wait]])", "rows of messages", "takes the next messages for a consumer group", "topics.md#consuming"],
    ["ndb_publish(topic, key, value)", "`void`", "publishes a message at the commit", "topics.md#publishing"],
    ["ndb_peer_key()", "`text`", "the public key of this node, by which its peers name it", "peer-networks.md"],
    ["pagerank(graph [, options])", "rows of `key`, `rank`", "PageRank of each vertex", "graph-algorithms.md#the-functions"],
    ["bfs(graph, source [, options])", "rows of `key`, `depth`, `parent`", "breadth-first search", "graph-algorithms.md#the-functions"],
    ["sssp(graph, source [, options])", "rows of `key`, `distance`, `parent`", "shortest weighted paths from a source", "graph-algorithms.md#the-functions"],
    ["wcc(graph [, options])", "rows of `key`, `component`", "weakly connected components", "graph-algorithms.md#the-functions"],
    ["scc(graph [, options])", "rows of `key`, `component`", "strongly connected components", "graph-algorithms.md#the-functions"],
    ["label_propagation(graph [, options])", "rows of `key`, `community`", "communities by label propagation", "graph-algorithms.md#the-functions"],
    ["louvain(graph [, options])", "rows of `key`, `community`", "communities of high modularity", "graph-algorithms.md#the-functions"],
    ["triangles(graph [, options])", "rows of `key`, `triangles`", "the number of triangles at each vertex", "graph-algorithms.md#the-functions"],
    ["lcc(graph [, options])", "rows of `key`, `coefficient`", "local clustering coefficients", "graph-algorithms.md#the-functions"],
    ["kcore(graph [, options])", "rows of `key`, `core`", "the k-core number of each vertex", "graph-algorithms.md#the-functions"],
    ["betweenness(graph [, options])", "rows of `key`, `centrality`", "betweenness centrality", "graph-algorithms.md#the-functions"],
    ["closeness(graph [, options])", "rows of `key`, `centrality`", "closeness centrality", "graph-algorithms.md#the-functions"],
    ["degree(graph [, options])", "rows of `key`, `in_degree`, `out_degree`, `degree`", "the number of edges at each vertex", "graph-algorithms.md#the-functions"],
];

#[test]
fn the_docs_name_the_versions_of_the_constants() {
    use nodedb_cluster::version::{NEWEST, OLDEST};
    use nodedb_server::data_dir::{FORMAT, OLDEST_FORMAT};
    let version = nodedb_types::wire::VERSION;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (page, wanted) in [
        (
            "CHANGELOG.md",
            format!("#the-data-directory) | {OLDEST_FORMAT} to {FORMAT} |"),
        ),
        ("CHANGELOG.md", format!("native.md) | {version} |")),
        (
            "CHANGELOG.md",
            format!("#cluster-versions) | {OLDEST} to {NEWEST} |"),
        ),
        (
            "docs/format/store.md",
            format!("| `format` | {OLDEST_FORMAT} to {FORMAT}"),
        ),
        ("docs/format/native.md", format!("\nVersion {version}. ")),
    ] {
        let text = std::fs::read_to_string(root.join(page)).expect("the page exists");
        assert!(text.contains(&wanted), "{page} lacks {wanted:?}");
    }
}

#[test]
fn the_reference_matches_the_tables() {
    let data = Folder::new();
    let node = open(&data, 1);
    let pages = [
        ("functions.md", functions_page()),
        ("metrics.md", metrics_page(&node)),
        ("settings.md", settings_page(&node)),
        ("sqlstates.md", sqlstates_page()),
        ("statements.md", statements_page()),
        ("types.md", types_page()),
    ];
    node.stop().expect("stops");

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference");
    let mut stale = Vec::new();
    for (name, Page(text)) in pages {
        let path = folder.join(name);
        if std::env::var_os("NODEDB_TEST_UPDATE").is_some() {
            std::fs::write(path, text).expect("the page can be written");
        } else if std::fs::read_to_string(path).ok() != Some(text) {
            stale.push(name);
        }
    }
    assert!(stale.is_empty(), "{stale:?} out of date; run {UPDATE}");
}

/// Markdown text.
struct Page(String);

impl Page {
    fn new(title: &str) -> Page {
        Page(format!(
            "<!-- Generated. Change the table in the code and run: {UPDATE} -->\n# {title}\n"
        ))
    }

    fn text(mut self, paragraph: &str) -> Page {
        self.0 += &format!("\n{paragraph}\n");
        self
    }

    /// Adds a table with its rows sorted.
    fn table<const N: usize>(
        mut self,
        head: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Page {
        let mut rows: Vec<[String; N]> = rows.into_iter().collect();
        assert!(!rows.is_empty(), "the table {head:?} has no rows");
        rows.sort_by_key(|row| row[0].trim_matches('`').to_lowercase());
        rows.dedup();
        self.0 += &format!("\n| {} |\n{}|\n", head.join(" | "), "|---".repeat(N));
        for row in rows {
            let cells = row.map(|cell| cell.replace('|', "\\|"));
            self.0 += &format!("| {} |\n", cells.join(" | "));
        }
        self
    }
}

fn code(text: &str) -> String {
    match text {
        "" => String::new(),
        _ => format!("`{text}`"),
    }
}

fn code_list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: BTreeSet<&str> = names.collect();
    Vec::from_iter(names.into_iter().map(code)).join(", ")
}

fn is_internal(name: &str) -> bool {
    name != "session_user" && INTERNAL.iter().any(|prefix| name.starts_with(prefix))
}

fn functions_page() -> Page {
    let rows = |is_operator: bool| {
        let all = reference().filter(move |f| f.is_operator() == is_operator);
        all.filter(|f| !is_internal(f.name)).map(function_row)
    };
    // A function that returns records has one entry for each column: `name.column`.
    let set_functions =
        nodedb_expr::function::set::set_functions().filter_map(|(name, _)| name.split('.').next());
    let aggregates = AGGREGATES.iter().map(|aggregate| {
        let names = aggregate.aliases.iter().copied().chain([aggregate.name]);
        [
            code_list(names),
            yes_or_no(aggregate.has_window_form),
            aggregate.summary.to_owned(),
        ]
    });
    let ordered_sets = ORDERED_SETS.map(|(name, summary)| {
        [
            format!("`{name}` with `WITHIN GROUP`"),
            yes_or_no(false),
            summary.to_owned(),
        ]
    });
    let aggregates = aggregates.chain(ordered_sets);
    let special = SPECIAL_FUNCTIONS
        .iter()
        .map(|&[call, returns, summary, guide]| {
            let description = format!("{summary} ([guide](../guides/{guide}))");
            [code(call), returns.to_owned(), description]
        });
    Page::new("Functions and operators")
        .text(
            "Overloads are resolved as in PostgreSQL. All arguments marked `T` have one common type. \
             A scalar function is immutable unless its description says otherwise.",
        )
        .text(
            "These parts of PostgreSQL work too, but are not listed: window functions, `COALESCE` and similar syntax, \
             and most functions that read the catalog.",
        )
        .text("## Search, graphs, time and events")
        .table(["function", "returns", "description"], special)
        .text("## Scalar functions")
        .table(["function", "returns", "description"], rows(false))
        .text("## Operators")
        .table(["operator", "returns", "description"], rows(true))
        .text("## Aggregates")
        .table(["aggregate", "with `OVER`", "description"], aggregates)
        .text("## Set-returning functions")
        .text(&code_list(set_functions.chain(["generate_series"])))
}

fn function_row(function: &Function) -> [String; 3] {
    let argument = |argument: &Argument| match argument {
        Argument::Is(data_type) => data_type.name().to_string(),
        Argument::Any => "any".to_owned(),
        Argument::Same | Argument::Element => "T".to_owned(),
        Argument::Array => "T[]".to_owned(),
        Argument::Range => "range of T".to_owned(),
        Argument::Multirange => "multirange of T".to_owned(),
        Argument::Bound => "T".to_owned(),
    };
    let arguments: Vec<String> = function.arguments.iter().map(argument).collect();
    let (name, more) = (function.name, if function.variadic { ", …" } else { "" });
    let signature = format!("{name}({}{more})", arguments.join(", "));
    let returns = match function.returns {
        Returns::Is(data_type) => code(&data_type.name()),
        Returns::Same => code("T"),
        Returns::Of(_) => "depends on the arguments".to_owned(),
    };
    let volatility = match function.volatility {
        Volatility::Immutable => "",
        Volatility::Stable => " (stable)",
        Volatility::Volatile => " (volatile)",
    };
    [
        code(&signature),
        returns,
        format!("{}{volatility}", function.summary),
    ]
}

fn yes_or_no(answer: bool) -> String {
    if answer { "yes" } else { "no" }.to_owned()
}

fn statements_page() -> Page {
    let rows = STATEMENTS.iter().map(|syntax| {
        [
            code(&syntax.words.to_uppercase()),
            code(syntax.tag),
            format!("{:?}", syntax.class).to_lowercase(),
            syntax.summary.to_owned(),
        ]
    });
    let upper = |words: &[&str]| code_list(words.iter().copied()).to_uppercase();
    Page::new("Statements")
        .text("The leading words select a statement. [Syntax](syntax.md) has the forms that NodeDB adds to those of PostgreSQL 15.")
        .table(["statement", "command tag", "class", "description"], rows)
        .text("## Refused with 0A000")
        .text(&format!("These statements: {}.", upper(UNSUPPORTED)))
        .text(&format!(
            "`CREATE`, `ALTER` and `DROP` of these objects, unless listed above: {}.",
            upper(UNSUPPORTED_OBJECTS)
        ))
}

fn types_page() -> Page {
    let rows = TYPES.iter().map(|known| {
        let comparison = match known.comparison {
            Comparison::None => "none",
            Comparison::Equality => "`=`, `<>`",
            Comparison::Order => "all",
        };
        [
            code(known.name),
            code_list(known.names().filter(|name| *name != known.name)),
            known.oid.to_string(),
            yes_or_no(known.array.is_some()),
            comparison.to_owned(),
            known.summary.to_owned(),
        ]
    });
    let head = [
        "type",
        "other names",
        "OID",
        "arrays",
        "comparisons",
        "description",
    ];
    Page::new("Types")
        .text("Text and binary forms are those of PostgreSQL, pgvector and PostGIS. The [guide](../guides/documents.md#types) explains modifiers such as lengths.")
        .table(head, rows)
}

fn settings_page(node: &Node) -> Page {
    let server = SETTINGS.iter().map(|setting| {
        let flag = format!("--{}", setting.name.replace('_', "-"));
        [
            code(&flag),
            setting.default.to_owned(),
            setting.class().name().to_owned(),
            setting.help.to_owned(),
        ]
    });
    let shown = block_on(async { connect(node).await.simple_query("SHOW ALL").await });
    let of_server =
        "SELECT name, short_desc, source FROM pg_settings WHERE category = 'Server' ORDER BY 1";
    let of_server = block_on(async { connect(node).await.query(of_server, &[]).await });
    let of_server = of_server.expect("the settings of the server");
    let derived = of_server
        .iter()
        .filter(|row| row.get::<_, &str>(2) == "override");
    let derived = derived.map(|row| [code(row.get(0)), row.get::<_, String>(1)]);
    let session = shown
        .expect("the settings")
        .into_iter()
        .filter_map(|message| {
            let SimpleQueryMessage::Row(row) = message else {
                return None;
            };
            let cell = |at: usize| row.get(at).unwrap_or_default();
            if of_server.iter().any(|own| own.get::<_, &str>(0) == cell(0)) {
                return None;
            }
            let default = match cell(0) {
                "is_superuser" | "port" | "session_authorization" => "set at login".to_owned(),
                _ => code(cell(1)),
            };
            Some([code(cell(0)), default, cell(2).to_owned()])
        });
    Page::new("Settings")
        .text("## Server")
        .text(
            "These are options of `ndb serve`. The flag `--data-dir` overrides the environment variable \
             `NODEDB_DATA_DIR`, which overrides the key `data_dir` in the configuration file. \
             The class says [when a change takes effect](../guides/operating.md#changing-settings).",
        )
        .table(["flag", "default", "class", "description"], server)
        .text("## Session")
        .text(
            "`SHOW` reads these settings and `SET` changes them. Some are read-only, and a value that \
             NodeDB does not support is refused with 0A000. Applications can add settings whose names \
             contain a dot, such as `app.tenant`.",
        )
        .table(["setting", "default", "description"], session)
        .text("## PostgreSQL's server settings")
        .text("Monitoring tools read these. They cannot be set. Only members of `pg_read_all_settings` see paths and addresses.")
        .table(["setting", "description"], derived)
}

fn metrics_page(node: &Node) -> Page {
    let (_, text) = ask(node, "GET", "/metrics", &[], "");
    let after = |prefix: &str| text.lines().find_map(|line| line.strip_prefix(prefix));
    let row = |(name, help): (&str, &str)| {
        let kind = after(&format!("# TYPE {name} ")).expect("a metric has a type");
        let series = if kind == "histogram" { "_count" } else { "" };
        let labels = after(&format!("{name}{series}{{")).unwrap_or_default();
        let labels = labels
            .split(',')
            .filter_map(|label| Some(label.split_once('=')?.0));
        [
            code(name),
            kind.to_owned(),
            code_list(labels),
            help.to_owned(),
        ]
    };
    let helps = text
        .lines()
        .filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
    Page::new("Metrics")
        .text(
            "`GET /metrics` returns these in the Prometheus text format. \
             [Operating](../guides/operating.md#metrics) explains the most important ones. \
             The metrics of consumers have the labels `database`, `consumer`, `kind` and `id`. \
             A replication slot is a consumer of the kind `slot`. \
             The metrics of subscriptions have the labels `database` and `subscription`. \
             A node of a [cluster](../guides/cluster.md#watching) also has the gauges `ndb_node_id`, `ndb_leader` and \
             `ndb_raft_term`, and with the labels `node` and `role` the gauges `ndb_node_healthy`, \
             `ndb_node_lag_entries` and `ndb_node_lag_seconds`. With [several groups](groups.md) it has `ndb_raft_group`, \
             and a leader has `ndb_group_healthy` with the label `group`.",
        )
        .table(["metric", "type", "labels", "description"], helps.map(row))
}

fn sqlstates_page() -> Page {
    let states = SqlState::TABLE.iter();
    let rows = states
        .map(|(state, number, text)| [code(number), format!("{state:?}"), (*text).to_owned()]);
    Page::new("SQLSTATEs")
        .text("Every error has one of these codes, over every protocol. They have the same meaning as in PostgreSQL.")
        .table(["code", "name in the Rust SDK", "meaning"], rows)
}
