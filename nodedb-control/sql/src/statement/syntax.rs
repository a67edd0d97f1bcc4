//! The table of statements.

use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::{
    Statement, access_token, alter_table, block, comment, consumer, copy, cursor, data, grant,
    index, maintenance, notification, object, policy, role, routine, schema, sequence, setting,
    stream, table, transaction, trigger, user_type, view, webhook,
};
use crate::grammar::{Grammar, ParseResult, is, is_any, unsupported};
use Class::{Data, Inspection, Prepared, Schema, Session, Superuser, Transaction};

/// The category of a statement, such as data access or schema change. It is known before the statement runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// A query or a write, such as `SELECT` or `INSERT`. Inspect the syntax tree to find out whether it writes.
    Data,
    /// Changes the catalog, so a read-only transaction refuses it.
    Schema,
    /// Begins, ends or configures a transaction.
    Transaction,
    /// The statement prepares or runs another statement, which may write.
    Prepared,
    /// The statement concerns only the state of its own session.
    Session,
    /// A statement that only observes the database and changes nothing in it, such as `WAIT FOR CONSUMERS`.
    Inspection,
    /// A statement that only a superuser may run, and that does not count as a write to the database.
    Superuser,
}

/// An entry in the table of supported statements: the leading keywords, parser and command tag of one kind of statement.
#[derive(Debug)]
pub struct Syntax {
    /// The leading keywords that identify the statement, such as `create table`. In the SQL text, [`MODIFIERS`] such as
    /// `OR REPLACE` may follow `CREATE` without affecting the match.
    pub words: &'static str,
    parse: fn(&mut Parser) -> ParseResult<Statement>,
    /// The command tag that tells the client which statement completed, such as `UPDATE`. It excludes the row count.
    pub tag: &'static str,
    pub class: Class,
    /// A short description of the statement, for help and reference texts.
    pub summary: &'static str,
}

const fn row(
    words: &'static str,
    parse: fn(&mut Parser) -> ParseResult<Statement>,
    tag: &'static str,
    class: Class,
    summary: &'static str,
) -> Syntax {
    Syntax {
        words,
        parse,
        tag,
        class,
        summary,
    }
}

/// The supported statements. The first entry whose keywords match is used, and frequent statements come first.
#[rustfmt::skip]
pub const STATEMENTS: &[Syntax] = &[
    row("select", data::any, "SELECT", Data, "Reads rows. `FROM STREAM name` reads a change stream, and `FROM TOPIC name GROUP g` consumes messages."),
    row("insert", data::any, "INSERT", Data, "Adds rows or documents, with `ON CONFLICT` and `RETURNING`."),
    row("update", data::any, "UPDATE", Data, "Changes rows. `UNSET` removes fields of documents."),
    row("delete", data::any, "DELETE", Data, "Deletes rows. `DELETE HISTORY` erases old versions of a system-versioned table."),
    row("begin", transaction::begin, "BEGIN", Transaction, "Begins a transaction."),
    row("commit", transaction::commit, "COMMIT", Transaction, "Commits the transaction."),
    row("with", data::any, "SELECT", Data, "A query or a write with named subqueries, which may recurse or write."),
    row("values", data::any, "SELECT", Data, "Returns rows of constants."),
    row("table", data::any, "SELECT", Data, "Reads a whole table."),
    row("(", data::any, "SELECT", Data, "A query in parentheses."),
    row("summarize", data::any, "SELECT", Data, "Returns statistics of each column of a table or a query."),
    row("merge", data::any, "MERGE", Data, "Inserts, changes or deletes rows by a join."),
    row("explain", data::explain, "EXPLAIN", Data, "Shows a plan, what an `ALTER TABLE` would do, or `WHY` a query returns a row."),
    row("live", data::live, "LIVE SELECT", Data, "Returns the rows of a query, and then streams their changes."),
    row("copy", copy::copy, "COPY", Data, "Loads rows from the client or a file, or writes them to the client or a file."),
    row("call", routine::call, "CALL", Data, "Runs a procedure."),
    row("publish", super::topic::publish, "PUBLISH", Data, "Adds messages to a topic when the transaction commits."),
    row("start transaction", transaction::begin, "START TRANSACTION", Transaction, "The same as `BEGIN`."),
    row("end", transaction::commit, "COMMIT", Transaction, "The same as `COMMIT`."),
    row("rollback", transaction::rollback, "ROLLBACK", Transaction, "Rolls back the transaction, or the changes since a savepoint."),
    row("abort", transaction::rollback, "ROLLBACK", Transaction, "The same as `ROLLBACK`."),
    row("savepoint", transaction::savepoint, "SAVEPOINT", Transaction, "Names a point to roll back to."),
    row("release", transaction::savepoint, "RELEASE", Transaction, "Forgets a savepoint."),
    row("set transaction", transaction::set, "SET", Transaction, "Sets the isolation level and the access mode, or imports a snapshot."),
    row("set local transaction", transaction::set, "SET", Transaction, "The same as `SET TRANSACTION`."),
    row("set session characteristics", transaction::set, "SET", Transaction, "Sets the modes of later transactions."),
    row("set constraints", transaction::constraints, "SET CONSTRAINTS", Transaction, "Defers foreign keys, or checks them now."),
    row("lock", transaction::lock, "LOCK TABLE", Transaction, "Locks tables until the transaction ends."),
    row("set", setting::set, "SET", Session, "Changes a setting, the time zone or the role."),
    row("reset", setting::reset, "RESET", Session, "Restores the default of a setting."),
    row("discard", setting::discard, "DISCARD", Session, "Releases the resources of the session."),
    row("listen", notification::listen, "LISTEN", Session, "Subscribes the session to a channel of notifications."),
    row("unlisten", notification::unlisten, "UNLISTEN", Session, "Ends one subscription, or all."),
    row("notify", notification::notify, "NOTIFY", Session, "Sends a notification when the transaction commits."),
    row("declare", cursor::declare, "DECLARE CURSOR", Session, "Opens a cursor."),
    row("fetch", cursor::fetch, "FETCH", Session, "Reads rows of a cursor."),
    row("move", cursor::fetch, "MOVE", Session, "Moves a cursor."),
    row("close", cursor::close, "CLOSE CURSOR", Session, "Closes a cursor."),
    row("prepare", cursor::prepare, "PREPARE", Prepared, "Names a statement with parameters."),
    row("execute", cursor::execute, "EXECUTE", Prepared, "Runs a prepared statement."),
    row("do", block::anonymous, "DO", Prepared, "Runs a block of PL/pgSQL."),
    row("deallocate", cursor::deallocate, "DEALLOCATE", Session, "Removes a prepared statement."),
    row("create table", table::create, "CREATE TABLE", Schema, "Creates a table, also from a query."),
    row("create collection", table::create, "CREATE TABLE", Schema, "The same as `CREATE TABLE`. Without columns it creates a collection of documents."),
    row("alter table", alter_table::alter, "ALTER TABLE", Schema, "Changes columns, constraints, options, the name or the owner."),
    row("alter collection", alter_table::alter, "ALTER TABLE", Schema, "The same as `ALTER TABLE`. `REQUIRE` turns a document field into a column."),
    row("drop table", schema::drop, "DROP TABLE", Schema, "Drops tables."),
    row("drop collection", schema::drop, "DROP TABLE", Schema, "The same as `DROP TABLE`."),
    row("create array", super::array::create, "CREATE ARRAY", Schema, "Creates a sparse or dense array with dimensions, attributes and tiles."),
    row("drop array", schema::drop, "DROP ARRAY", Schema, "Drops arrays."),
    row("truncate", schema::truncate, "TRUNCATE TABLE", Schema, "Deletes all rows of tables."),
    row("create index", index::create, "CREATE INDEX", Schema, "Creates an index over columns or expressions."),
    row("alter index", index::alter, "ALTER INDEX", Schema, "Changes the name or the storage parameters of an index."),
    row("reindex", index::reindex, "REINDEX", Schema, "Builds indexes again."),
    row("cluster", index::cluster, "CLUSTER", Schema, "Records the index, but does not reorder the rows."),
    row("drop index", schema::drop, "DROP INDEX", Schema, "Drops indexes."),
    row("create view", view::create, "CREATE VIEW", Schema, "Creates or replaces a view."),
    row("create recursive view", view::create, "CREATE VIEW", Schema, "Creates a view whose query reads the view itself."),
    row("alter view", alter_table::alter, "ALTER VIEW", Schema, "Changes the name, the schema, the options or the owner of a view."),
    row("drop view", object::drop, "DROP VIEW", Schema, "Drops views."),
    row("create materialized view", view::create_materialized, "CREATE MATERIALIZED VIEW", Schema, "Stores the rows of a query."),
    row("refresh iceberg", maintenance::refresh_iceberg, "REFRESH ICEBERG", Schema, "Publishes one snapshot of all tables that have the option `iceberg`, for other engines to read."),
    row("refresh materialized view", view::refresh, "REFRESH MATERIALIZED VIEW", Schema, "Recomputes the rows of a materialized view."),
    row("alter materialized view", alter_table::alter, "ALTER MATERIALIZED VIEW", Schema, "Renames a materialized view or one of its columns, or changes its schema, owner or storage parameters."),
    row("drop materialized view", schema::drop, "DROP MATERIALIZED VIEW", Schema, "Drops materialized views."),
    row("create property graph", super::property_graph::create, "CREATE PROPERTY GRAPH", Schema, "Defines a graph whose vertices and edges are rows of tables."),
    row("alter property graph", super::property_graph::alter, "ALTER PROPERTY GRAPH", Schema, "Changes the name or the owner of a property graph."),
    row("drop property graph", object::drop, "DROP PROPERTY GRAPH", Schema, "Drops property graphs. Their tables and indexes stay."),
    row("create function", routine::create, "CREATE FUNCTION", Schema, "Creates or replaces a function."),
    row("create procedure", routine::create, "CREATE PROCEDURE", Schema, "Creates or replaces a procedure."),
    row("alter function", routine::alter, "ALTER FUNCTION", Schema, "Changes the attributes, the name, the schema or the owner of a function."),
    row("alter procedure", routine::alter, "ALTER PROCEDURE", Schema, "Changes the attributes, the name, the schema or the owner of a procedure."),
    row("alter routine", routine::alter, "ALTER ROUTINE", Schema, "The same as `ALTER FUNCTION` or `ALTER PROCEDURE`."),
    row("drop function", routine::drop, "DROP FUNCTION", Schema, "Drops functions."),
    row("drop procedure", routine::drop, "DROP PROCEDURE", Schema, "Drops procedures."),
    row("drop routine", routine::drop, "DROP ROUTINE", Schema, "Drops functions or procedures."),
    row("create aggregate", super::aggregate::create, "CREATE AGGREGATE", Schema, "Creates or replaces an aggregate function from a transition function and a final function."),
    row("alter aggregate", routine::alter, "ALTER AGGREGATE", Schema, "Changes the name, the schema or the owner of an aggregate."),
    row("drop aggregate", routine::drop, "DROP AGGREGATE", Schema, "Drops aggregates."),
    row("create operator", super::indirect::create_operator, "CREATE OPERATOR", Schema, "Creates a prefix or a binary operator that calls a function."),
    row("alter operator", routine::alter, "ALTER OPERATOR", Schema, "Changes the schema or the owner of an operator."),
    row("drop operator", routine::drop, "DROP OPERATOR", Schema, "Drops operators."),
    row("create cast", super::indirect::create_cast, "CREATE CAST", Schema, "Defines how values of one type are converted to another type."),
    row("drop cast", routine::drop, "DROP CAST", Schema, "Drops a cast."),
    row("create rule", super::indirect::create_rule, "CREATE RULE", Schema, "Replaces the inserts, updates or deletes of a view by other statements."),
    row("alter rule", routine::alter, "ALTER RULE", Schema, "Renames a rule."),
    row("drop rule", routine::drop, "DROP RULE", Schema, "Drops a rule."),
    row("create collation", super::collation::create, "CREATE COLLATION", Schema, "Names the order of a locale."),
    row("alter collation", super::collation::alter, "ALTER COLLATION", Schema, "Changes the name, the schema or the owner of a collation."),
    row("drop collation", object::drop, "DROP COLLATION", Schema, "Drops collations."),
    row("create text search configuration", super::text_search::create, "CREATE TEXT SEARCH CONFIGURATION", Schema, "Creates a text search configuration, empty or as a copy."),
    row("alter text search configuration", super::text_search::alter, "ALTER TEXT SEARCH CONFIGURATION", Schema, "Changes the dictionaries, the name, the schema or the owner of a text search configuration."),
    row("drop text search configuration", object::drop, "DROP TEXT SEARCH CONFIGURATION", Schema, "Drops text search configurations."),
    row("create statistics", super::statistics::create, "CREATE STATISTICS", Schema, "Records a statistics object. The planner does not need one."),
    row("alter statistics", super::statistics::alter, "ALTER STATISTICS", Schema, "Changes the name or the target of a statistics object."),
    row("drop statistics", super::statistics::drop, "DROP STATISTICS", Schema, "Drops statistics objects."),
    row("create sequence", sequence::create, "CREATE SEQUENCE", Schema, "Creates a sequence."),
    row("alter sequence", sequence::alter, "ALTER SEQUENCE", Schema, "Changes or restarts a sequence."),
    row("drop sequence", schema::drop, "DROP SEQUENCE", Schema, "Drops sequences."),
    row("create type", user_type::create_type, "CREATE TYPE", Schema, "Creates an enum or a composite type."),
    row("alter type", user_type::alter, "ALTER TYPE", Schema, "Changes the labels, the attributes, the name or the owner of a type."),
    row("drop type", schema::drop, "DROP TYPE", Schema, "Drops types."),
    row("create domain", user_type::create_domain, "CREATE DOMAIN", Schema, "Creates a type with a default and constraints."),
    row("alter domain", user_type::alter, "ALTER DOMAIN", Schema, "Changes the default, the constraints, the name or the owner of a domain."),
    row("drop domain", schema::drop, "DROP DOMAIN", Schema, "Drops domains."),
    row("create schema", schema::create_schema, "CREATE SCHEMA", Schema, "Creates a schema."),
    row("alter schema", schema::alter_schema, "ALTER SCHEMA", Schema, "Changes the name or the owner of a schema."),
    row("drop schema", schema::drop, "DROP SCHEMA", Schema, "Drops schemas."),
    row("create extension", super::create_extension::create, "CREATE EXTENSION", Schema, "Installs a built-in extension, or one that consists of SQL scripts."),
    row("alter extension", super::create_extension::alter, "ALTER EXTENSION", Schema, "Updates an extension, changes its members, or moves it to another schema."),
    row("drop extension", schema::drop, "DROP EXTENSION", Schema, "Drops extensions."),
    row("create database", super::database::create, "CREATE DATABASE", Schema, "Creates a database, as a copy of a template."),
    row("alter database", super::database::alter, "ALTER DATABASE", Schema, "Changes the name, the owner, the limits or the settings of a database."),
    row("drop database", super::database::drop, "DROP DATABASE", Schema, "Drops a database and all its objects."),
    row("create fork", super::fork::create, "CREATE FORK", Schema, "Makes a writable copy of the node, from now or from a past moment, and serves it at its own URL."),
    row("alter fork", super::fork::alter, "ALTER FORK", Schema, "Resets a fork to the present of its source, or changes its expiry."),
    row("drop fork", super::fork::drop, "DROP FORK", Schema, "Stops a fork and deletes its files."),
    row("comment on", comment::comment, "COMMENT", Schema, "Describes an object."),
    row("create policy", policy::create, "CREATE POLICY", Schema, "Creates a row policy."),
    row("alter policy", policy::alter, "ALTER POLICY", Schema, "Changes or renames a row policy."),
    row("drop policy", policy::drop, "DROP POLICY", Schema, "Drops a row policy."),
    row("create trigger", trigger::create, "CREATE TRIGGER", Schema, "Runs a function before, after or instead of writes."),
    row("create constraint trigger", trigger::create, "CREATE TRIGGER", Schema, "Creates a trigger that can be deferred to the commit."),
    row("alter trigger", trigger::alter, "ALTER TRIGGER", Schema, "Renames a trigger."),
    row("drop trigger", trigger::drop, "DROP TRIGGER", Schema, "Drops a trigger."),
    row("create role", role::create, "CREATE ROLE", Schema, "Creates a role."),
    row("create user", role::create, "CREATE ROLE", Schema, "Creates a role that can log in."),
    row("create group", role::create, "CREATE ROLE", Schema, "The same as `CREATE ROLE`."),
    row("alter role", role::alter, "ALTER ROLE", Schema, "Changes or renames a role, or gives it settings or a budget."),
    row("alter user", role::alter, "ALTER ROLE", Schema, "The same as `ALTER ROLE`."),
    row("alter group", role::alter, "ALTER ROLE", Schema, "The same as `ALTER ROLE`."),
    row("drop role", role::drop, "DROP ROLE", Schema, "Drops roles."),
    row("drop user", role::drop, "DROP ROLE", Schema, "The same as `DROP ROLE`."),
    row("drop group", role::drop, "DROP ROLE", Schema, "The same as `DROP ROLE`."),
    row("grant restricted access", super::end_user::access, "GRANT", Schema, "Opens tables, views, topics, streams or routines to restricted sessions."),
    row("revoke restricted access", super::end_user::access, "REVOKE", Schema, "Closes objects to restricted sessions again."),
    row("grant", grant::grant, "GRANT", Schema, "Grants privileges, or membership in a role."),
    row("revoke", grant::grant, "REVOKE", Schema, "Revokes privileges, or membership in a role."),
    row("alter default privileges", grant::defaults, "ALTER DEFAULT PRIVILEGES", Schema, "Sets the privileges of future objects."),
    row("reassign owned", grant::reassign, "REASSIGN OWNED", Schema, "Transfers the objects of roles to another role."),
    row("drop owned", grant::drop_owned, "DROP OWNED", Schema, "Drops the objects and privileges of roles."),
    row("create token", access_token::create, "CREATE TOKEN", Schema, "Creates an access token."),
    row("drop token", access_token::drop, "DROP TOKEN", Schema, "Revokes an access token."),
    row("create auth provider", super::end_user::create, "CREATE AUTH PROVIDER", Schema, "Lets end users log in with the JSON Web Tokens of an identity provider."),
    row("alter auth provider", super::end_user::alter, "ALTER AUTH PROVIDER", Schema, "Changes the issuer, the audience, the keys or the roles of an auth provider."),
    row("drop auth provider", object::drop, "DROP AUTH PROVIDER", Schema, "Drops auth providers, and ends the sessions of their users."),
    row("create topic", super::topic::create, "CREATE TOPIC", Schema, "Creates a topic."),
    row("alter topic", alter_table::alter, "ALTER TOPIC", Schema, "Changes the retention, the name or the owner of a topic."),
    row("drop topic", schema::drop, "DROP TOPIC", Schema, "Drops topics."),
    row("create consumer group", super::topic::create_group, "CREATE CONSUMER GROUP", Schema, "Creates a consumer group of a topic or a change stream."),
    row("alter consumer group", super::topic::alter_group, "ALTER CONSUMER GROUP", Schema, "Changes the position or the owner of a consumer group."),
    row("drop consumer group", object::drop, "DROP CONSUMER GROUP", Schema, "Drops a consumer group."),
    row("create schedule", super::schedule::create, "CREATE SCHEDULE", Schema, "Runs a statement at the times of a cron expression or an interval."),
    row("alter schedule", super::schedule::alter, "ALTER SCHEDULE", Schema, "Changes the owner of a schedule."),
    row("drop schedule", object::drop, "DROP SCHEDULE", Schema, "Drops schedules."),
    row("create change stream", stream::create, "CREATE CHANGE STREAM", Schema, "Starts change data capture for a table."),
    row("drop change stream", stream::drop, "DROP CHANGE STREAM", Schema, "Drops change streams."),
    row("alter consumer", consumer::alter, "ALTER CONSUMER", Schema, "Pauses, resumes or restarts a consumer, or retries or discards its dead letters."),
    row("create webhook", webhook::create, "CREATE WEBHOOK", Schema, "Sends the events of a change stream or a topic to a URL."),
    row("alter webhook", webhook::alter, "ALTER WEBHOOK", Schema, "Changes the URL, the secret, the options or the owner of a webhook."),
    row("drop webhook", object::drop, "DROP WEBHOOK", Schema, "Drops webhooks."),
    row("show webhooks", consumer::show, "SHOW", Inspection, "Lists webhooks. A superuser can add `WITH SECRETS`."),
    row("create publication", super::publication::create, "CREATE PUBLICATION", Schema, "Names tables whose changes a subscriber of logical replication gets."),
    row("alter publication", super::publication::alter, "ALTER PUBLICATION", Schema, "Changes the tables, the options, the name or the owner of a publication."),
    row("drop publication", object::drop, "DROP PUBLICATION", Schema, "Drops publications."),
    row("create tablespace", super::tablespace::create, "CREATE TABLESPACE", Schema, "Names the place in a bucket for cold tables and Iceberg's files."),
    row("alter tablespace", super::tablespace::alter, "ALTER TABLESPACE", Schema, "Changes the options, the name or the owner of a tablespace."),
    row("drop tablespace", super::tablespace::drop, "DROP TABLESPACE", Schema, "Drops a tablespace that has no cold table."),
    row("create model", super::model::create, "CREATE MODEL", Schema, "Defines an embedding model, which turns texts into vectors."),
    row("alter model", super::model::alter, "ALTER MODEL", Schema, "Changes the options, the name or the owner of a model."),
    row("drop model", object::drop, "DROP MODEL", Schema, "Drops models."),
    row("show models", consumer::show, "SHOW", Inspection, "Lists models. A superuser can add `WITH SECRETS`."),
    row("create subscription", super::subscription::create, "CREATE SUBSCRIPTION", Schema, "Follows a publication of PostgreSQL, or keeps tables in sync with another server."),
    row("alter subscription", super::subscription::alter, "ALTER SUBSCRIPTION", Schema, "Changes or refreshes a subscription, or skips a transaction."),
    row("drop subscription", super::subscription::drop, "DROP SUBSCRIPTION", Schema, "Ends a subscription. Its tables keep their rows."),
    row("create peer", super::peer::create, "CREATE PEER", Schema, "Names another node whose writes of some tables this one merges."),
    row("alter peer", super::peer::alter, "ALTER PEER", Schema, "Changes the address, the tables or the name of a peer, or pauses it."),
    row("drop peer", object::drop, "DROP PEER", Schema, "Drops peers. Their tables keep their rows."),
    row("wait for", consumer::wait, "WAIT", Inspection, "Waits until one consumer, or all, have applied what is committed."),
    row("show consumers", consumer::show, "SHOW", Inspection, "Lists consumers with their position, lag, state and last error."),
    row("show dead letters", consumer::show, "SHOW", Inspection, "Lists the events that a consumer failed to process."),
    row("create partitions", maintenance::create_partitions, "CREATE PARTITIONS", Schema, "Creates the missing partitions of a table with a `period`, for a range of times."),
    row("maintain partitions", maintenance::maintain_partitions, "MAINTAIN PARTITIONS", Schema, "Applies the options `period`, `cold_after` and `retention` of a partitioned table now."),
    row("vacuum", maintenance::vacuum, "VACUUM", Inspection, "Returns free space to the file system. With `FULL`, it also removes erased values from the files."),
    row("analyze", maintenance::vacuum, "ANALYZE", Inspection, "Samples tables for the planner now. This also happens automatically."),
    row("analyse", maintenance::vacuum, "ANALYZE", Inspection, "The same as `ANALYZE`."),
    row("backup", maintenance::backup, "BACKUP", Superuser, "Writes a backup to a directory of the server, or to a bucket."),
    row("resume jobs", maintenance::resume, "RESUME JOBS", Superuser, "Resumes the background jobs that a restore has paused."),
    row("checkpoint", maintenance::checkpoint, "CHECKPOINT", Superuser, "Writes a checkpoint of every shard, which shortens recovery at the next start."),
    row("check audit", maintenance::check, "CHECK AUDIT", Superuser, "Verifies the hash chain of the audit log."),
    row("remove audit", maintenance::remove_audit, "REMOVE AUDIT ROWS", Superuser, "Removes the oldest rows of the audit log, and records that in its hash chain."),
    row("check cluster", maintenance::check, "CHECK CLUSTER", Superuser, "Compares the rows of all nodes of a cluster."),
    row("rotate cluster keys", maintenance::rotate, "ROTATE CLUSTER KEYS", Superuser, "Replaces the certificates and the join token of a cluster."),
    row("check", maintenance::check, "CHECK", Inspection, "Compares the indexes of a table with its rows."),
    row("describe", maintenance::describe, "DESCRIBE", Inspection, "Lists the columns of a table, or the fields of its documents."),
    row("desc", maintenance::describe, "DESCRIBE", Inspection, "The same as `DESCRIBE`."),
    row("show topics", super::topic::show, "SELECT", Data, "Lists topics."),
    row("show consumer groups", super::topic::show, "SELECT", Data, "Lists the positions of consumer groups."),
    row("show schedules", super::topic::show, "SELECT", Data, "Lists schedules with their next and last run."),
    row("show tokens", access_token::show, "SHOW", Inspection, "Lists access tokens."),
    row("show jobs", maintenance::show, "SHOW", Inspection, "Lists index builds and their progress."),
    row("show collections", maintenance::show, "SHOW", Inspection, "Lists tables with their engines."),
    row("show tables", maintenance::show, "SHOW", Inspection, "The same as `SHOW COLLECTIONS`."),
    row("show streams", maintenance::show, "SHOW", Inspection, "Lists change streams."),
    row("show change streams", maintenance::show, "SHOW", Inspection, "The same as `SHOW STREAMS`."),
    row("show", setting::show, "SHOW", Session, "Shows one setting, or all."),
];

/// The entry for queries in the table of supported statements.
pub(crate) const QUERY: &Syntax = &STATEMENTS[0];

/// The leading keywords of the PostgreSQL statements that are not supported. They fail with 0A000 (Q1).
#[rustfmt::skip]
pub const UNSUPPORTED: &[&str] = &[
    "import foreign schema", "load", "security label",
];

/// The kinds of objects for which `CREATE`, `ALTER` and `DROP` fail with 0A000. An entry in [`STATEMENTS`] takes precedence
/// over this list.
#[rustfmt::skip]
pub const UNSUPPORTED_OBJECTS: &[&str] = &[
    "access method", "conversion",
    "default conversion", "event trigger", "foreign data wrapper", "foreign table",
    "language", "large object", "procedural language",
    "server",
    "system", "text search", "transform",
];

/// The forms of `DROP` that succeed although their kind is in [`UNSUPPORTED_OBJECTS`]. See [`super::absent`].
#[rustfmt::skip]
static NOTHING_TO_DROP: &[Syntax] = &[
    row("drop event trigger if exists", super::absent::drop, "DROP EVENT TRIGGER", Schema, ""),
    row("drop foreign data wrapper if exists", super::absent::drop, "DROP FOREIGN DATA WRAPPER", Schema, ""),
    row("drop foreign table if exists", super::absent::drop, "DROP FOREIGN TABLE", Schema, ""),
    row("drop server if exists", super::absent::drop, "DROP SERVER", Schema, ""),
];

/// Words that may stand between `CREATE` and the kind of object.
const MODIFIERS: &str = "or replace global local temp temporary unlogged unique trusted";

/// The starts of statements whose second word is a scope, which does not affect the match either.
const SCOPED: [&str; 3] = [
    "set session transaction",
    "set session session characteristics",
    "set local session characteristics",
];

/// Looks up the statement at the parser's position in the table of supported statements.
pub(crate) fn find(parser: &Parser) -> ParseResult<&'static Syntax> {
    let modifiers = if parser.sees("create") {
        (1..5)
            .take_while(|at| is_any(parser.ahead(*at), MODIFIERS))
            .count()
    } else if parser.sees("set") {
        usize::from(SCOPED.iter().any(|words| parser.sees(words)))
    } else {
        0
    };
    let word = |at: usize| -> &Token { parser.ahead(if at == 0 { 0 } else { at + modifiers }) };
    let sees =
        |from: usize, words: &str| words.split(' ').zip(from..).all(|(w, at)| is(word(at), w));
    let mut all = STATEMENTS.iter().chain(NOTHING_TO_DROP);
    // The name of a setting may begin with the last word of a statement, as in `SHOW jobs.limit`.
    let is_setting = |words: &str| words.contains(' ') && is(word(words.split(' ').count()), ".");
    if let Some(syntax) = all.find(|syntax| sees(0, syntax.words) && !is_setting(syntax.words)) {
        return Ok(syntax);
    }
    parser.refuse(UNSUPPORTED, "")?;
    if !is_any(word(0), "create alter drop") {
        return parser.unexpected("a statement");
    }
    match UNSUPPORTED_OBJECTS.iter().find(|kind| sees(1, kind)) {
        Some(kind) => unsupported(format!("{} {kind}", word(0)).to_uppercase()),
        None => Ok(
            parser.expected_ref("a kind of object", parser.peek_nth_token_ref(1 + modifiers))?
        ),
    }
}

/// Reads one statement.
pub(crate) fn statement(parser: &mut Parser) -> ParseResult<(&'static Syntax, Statement)> {
    let syntax = find(parser)?;
    let statement = (syntax.parse)(parser)?;
    let row = |words| STATEMENTS.iter().find(|row| row.words == words);
    match (&statement, syntax.class) {
        // `SELECT … INTO`.
        (Statement::Schema(_), Data) => Ok((row("create table").unwrap_or(syntax), statement)),
        (Statement::Setting(setting), _) if let Some(modes) = transaction::mode_of(setting)? => {
            let control = Statement::Transaction(transaction::Control::Set(modes));
            Ok((row("set transaction").unwrap_or(syntax), control))
        }
        _ => Ok((syntax, statement)),
    }
}
