//! The allow lists of restricted sessions (S4). What is not listed here is refused, so a new feature begins closed.
//!
//! The session asks [`check_statement`] when it prepares a statement, and again when it runs one. The binder asks the other
//! lists, in `bind/end_user.rs`.

use nodedb_expr::function::{Function, Kernel, relative_time, text_search};
use nodedb_expr::name::PG_CATALOG;
use nodedb_expr::routine::{EventFunction, Internal, Language, Routine};
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::cursor::PreparedStatement;
use nodedb_sql::statement::setting::{SetConfig, SettingStatement};
use nodedb_sql::statement::transaction::Control;
use nodedb_types::access::{Authority, Part};
use nodedb_types::schema::View;
use nodedb_types::{Collection, Failure, Result, SqlState};
use sqlparser::ast;

/// The setting that holds the claims of an end user, as JSON.
pub const CLAIMS: &str = "request.jwt.claims";

/// The setting in which a routine lists headers for the response to a REST request.
pub const RESPONSE_HEADERS: &str = "response.headers";
/// The setting in which a routine chooses the status of the response to a REST request.
pub const RESPONSE_STATUS: &str = "response.status";
/// The settings that only the REST API reads. `set_config` can change them, and they outlast trusted code.
pub const RESPONSE_SETTINGS: [&str; 2] = [RESPONSE_HEADERS, RESPONSE_STATUS];

/// The allowed rows of the table of statements, by their leading words.
#[rustfmt::skip]
const STATEMENTS: &[&str] = &[
    "select", "insert", "update", "delete", "merge", "with", "values", "table", "(", "live", "call", "publish",
    "summarize", "begin", "start transaction", "commit", "end", "rollback", "abort", "savepoint", "release",
    "set transaction", "set local transaction", "set session characteristics", "set constraints",
    "declare", "fetch", "move", "close", "prepare", "execute", "deallocate", "set", "reset", "show", "notify",
];

/// The settings that can be changed and read.
#[rustfmt::skip]
const SETTINGS: &[&str] = &[
    "application_name", "bytea_output", "client_encoding", "client_min_messages", "datestyle", "extra_float_digits",
    "intervalstyle", "standard_conforming_strings", "timezone",
    "idle_in_transaction_session_timeout", "lock_timeout", "statement_timeout", "transaction_timeout",
    "default_transaction_isolation", "default_transaction_read_only", "transaction_isolation", "transaction_read_only",
    "default_text_search_config", "hnsw.ef_search", "hnsw.iterative_scan", "vector_recall",
    "pg_trgm.similarity_threshold", "pg_trgm.strict_word_similarity_threshold", "pg_trgm.word_similarity_threshold",
    RESPONSE_HEADERS, RESPONSE_STATUS,
];

/// The settings that can only be read.
const SHOWN_SETTINGS: &[&str] = &[
    CLAIMS,
    "integer_datetimes",
    "request.cookies",
    "request.headers",
    "request.method",
    "request.path",
    "server_encoding",
    "server_version",
    "server_version_num",
];

/// The allowed built-in functions that can read the session or the server. Pure functions need no entry.
#[rustfmt::skip]
const FUNCTIONS: &[&str] = &[
    "clock_timestamp", "current_date", "current_time", "current_timestamp", "localtime", "localtimestamp", "now",
    "statement_timestamp", "timeofday", "timezone", "transaction_timestamp", relative_time::ABSOLUTE,
    "current_catalog", "current_database", "current_role", "current_user", "session_user", "user", "version",
    "pg_trigger_depth", "show_limit", text_search::CURRENT_CONFIGURATION, "currval", "nextval",
    "gen_random_bytes", "gen_random_uuid", "gen_salt", "pgp_sym_encrypt", "pgp_sym_encrypt_bytea", "st_generatepoints",
    "uuid_generate_v1", "uuid_generate_v1mc", "uuid_generate_v4",
];

/// The allowed relations that the server computes, as `schema.name`.
const RELATIONS: &[&str] = &[
    "pg_catalog.pg_timezone_abbrevs",
    "pg_catalog.pg_timezone_names",
];

/// Returns the 42501 error for something that is on no list.
pub fn refused(what: impl std::fmt::Display) -> Failure {
    let message = format!("{what} is not allowed in a restricted session");
    Failure::new(SqlState::InsufficientPrivilege, message)
}

/// Returns the 42501 error for an object that its owner has not opened. `kind` is a word such as `table`.
pub fn closed(kind: &str, name: &str) -> Failure {
    let message = format!("{kind} \"{name}\" is closed to restricted sessions");
    let other = match kind {
        "table" => "enable row-level security on it, or ",
        "view" => "give it the option security_invoker, or ",
        _ => "",
    };
    Failure::new(SqlState::InsufficientPrivilege, message).with_hint(format!(
        "Its owner can {other}open it with GRANT RESTRICTED ACCESS."
    ))
}

/// Fails with 42501 unless a restricted session may run the statement. `is_trusted` is true in code that runs as its owner.
pub fn check_statement(parsed: &Parsed, is_trusted: bool) -> Result<()> {
    // A row of the table can stand for several kinds of tree, and a nested statement has the row of a query.
    let is_listed = match &parsed.statement {
        Statement::Sql(tree) | Statement::Live(tree) => matches!(
            **tree,
            ast::Statement::Query(_)
                | ast::Statement::Insert { .. }
                | ast::Statement::Update { .. }
                | ast::Statement::Delete { .. }
                | ast::Statement::Merge { .. }
                | ast::Statement::Call(_)
        ),
        Statement::Transaction(control) => !matches!(control, Control::SetSnapshot(_)),
        Statement::Prepared(own) => !matches!(
            **own,
            PreparedStatement::Execute {
                explain: Some(_),
                ..
            }
        ),
        Statement::Cursor(_) | Statement::Publish(_) | Statement::ReadStream(_) => true,
        Statement::SetConfig(set) if sets_response(set) => true,
        Statement::SetConfig(_) if !is_trusted => return Err(refused("set_config()")),
        Statement::SetConfig(_) | Statement::Notification(_) => is_trusted,
        Statement::Setting(own) => match &**own {
            SettingStatement::Set { name, .. } | SettingStatement::Reset(Some(name)) => {
                is_trusted || check_set(name).map(|()| true)?
            }
            SettingStatement::Show(Some(name)) => is_trusted || check_show(name).map(|()| true)?,
            SettingStatement::SetZoneOffset { .. } => true,
            _ => false,
        },
        _ => false,
    };
    if is_listed && STATEMENTS.contains(&parsed.syntax.words) {
        Ok(())
    } else {
        Err(refused(parsed.syntax.tag))
    }
}

/// Whether a query of `set_config` calls changes only [`RESPONSE_SETTINGS`], which it names by literals.
fn sets_response(set: &SetConfig) -> bool {
    let ast::Statement::Query(query) = &set.arguments else {
        return false;
    };
    let is_listed = |item: &ast::SelectItem| {
        if let ast::SelectItem::UnnamedExpr(ast::Expr::Cast { expr, .. }) = item
            && let ast::Expr::Nested(name) = &**expr
            && let ast::Expr::Value(name) = &**name
            && let ast::Value::SingleQuotedString(name) = &name.value
        {
            has(&RESPONSE_SETTINGS, name)
        } else {
            false
        }
    };
    let arguments = query.body.as_select().map(|own| &own.projection);
    set.reads == 0 && arguments.is_some_and(|all| all.iter().step_by(3).all(is_listed))
}

fn has(list: &[&str], name: &str) -> bool {
    list.iter().any(|own| own.eq_ignore_ascii_case(name))
}

/// Fails with 42501 unless the client of a restricted session may change the setting.
pub fn check_set(name: &str) -> Result<()> {
    if has(SETTINGS, name) {
        Ok(())
    } else {
        Err(refused(format_args!("parameter \"{name}\"")))
    }
}

/// Fails with 42501 unless the client of a restricted session may read the setting. Custom settings often hold secrets.
pub fn check_show(name: &str) -> Result<()> {
    if has(SHOWN_SETTINGS, name) {
        Ok(())
    } else {
        check_set(name)
    }
}

/// Whether a setting says who the session is. No code can change such a setting in a restricted session.
pub fn is_identity(name: &str) -> bool {
    has(&["role", "session_authorization"], name)
        || name.to_ascii_lowercase().starts_with("request.jwt")
}

/// Whether a restricted session may call a built-in function.
pub fn allows_function(function: &Function) -> bool {
    match function.kernel {
        // By their types, these get nothing but their arguments.
        Kernel::Row(_) | Kernel::Typed(_) | Kernel::Array(_) | Kernel::Volatile(_) => true,
        _ => FUNCTIONS.contains(&function.name),
    }
}

/// Whether a restricted session may call a routine, if it is a built-in one. Those that run a text as SQL, such as
/// `ts_stat`, are refused, because a client could run statements between a write and the checks of its rows.
pub fn allows_routine(routine: &Routine) -> bool {
    use EventFunction::{BudgetUse, Publish, Stream, StreamJson, SyncConflicts};
    match routine.language {
        Language::Internal(function) => matches!(
            function,
            Internal::Embed
                | Internal::Rerank
                | Internal::Event(BudgetUse | Publish | Stream | StreamJson | SyncConflicts)
        ),
        _ => routine.name.schema() != PG_CATALOG || !routine.source.contains("EXECUTE"),
    }
}

/// Whether a restricted session may read a relation that the server computes. `name` is `schema.name`.
pub fn allows_relation(name: &str) -> bool {
    // PostGIS can be installed in any schema.
    RELATIONS.contains(&name) || name.ends_with(".spatial_ref_sys")
}

/// Whether a table is open to the restricted sessions of `who`. Privileges are checked separately.
pub fn is_table_open(table: &Collection, who: &Authority) -> bool {
    let is_plain = table.materialized.is_none() && !table.is_topic();
    table.access.opened.contains(&Part::Whole)
        || is_plain && table.policies.hold_for(&table.access, who)
}

/// Whether a view is open to restricted sessions. Privileges are checked separately.
pub fn is_view_open(view: &View) -> bool {
    view.access.opened.contains(&Part::Whole) || view.options.is_invoker()
}
