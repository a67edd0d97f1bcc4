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
    Page::new("Functions and operators")
        .text(
            "Overloads are resolved as in PostgreSQL. All arguments marked `T` have one common type. \
             A function is immutable unless its description says otherwise.",
        )
        .text(
            "Constructs that the binder handles itself are not in these tables: window functions, \
             [full-text search](../guides/text.md), [`rrf` and `facet`](../guides/hybrid-search.md), \
             [gap filling](../guides/time-series.md#gap-filling), [graph algorithms](../guides/graph-algorithms.md), \
             `COALESCE` and similar syntax, and most functions that read the catalog.",
        )
        .text("## Functions")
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
        .text("The leading words select a statement. The syntax is that of PostgreSQL 15, where it has the statement.")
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
    let session = shown
        .expect("the settings")
        .into_iter()
        .filter_map(|message| {
            let SimpleQueryMessage::Row(row) = message else {
                return None;
            };
            let cell = |at: usize| row.get(at).unwrap_or_default();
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
             [Operating](../guides/operating.md#metrics) explains the most important ones.",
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
