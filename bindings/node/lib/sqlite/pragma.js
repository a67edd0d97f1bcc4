// The pragmas that have a meaning here. Each becomes a statement that returns the rows that SQLite returns.
"use strict";

const { DatabaseError } = require("../error.js");
const { unsupported } = require("./errors.js");
const { StatementText } = require("./text.js");

/** The table that holds `user_version`. The first assignment creates it. */
const VERSIONS = "public.sqlite_user_version";

const quoted = text => `'${text.replaceAll("'", "''")}'`;

function integer(value) {
  if (!/^[-+]?\d{1,9}$/.test(value)) throw new DatabaseError({ code: "22023", message: `invalid integer "${value}"` });
  return Number(value);
}

/** Each gets the engine and the value, if there is one, and returns a query or nothing. */
const PRAGMAS = {
  // Every mode gives the same results, and a commit is always durable.
  journal_mode: engine => `SELECT '${engine.isMemory ? "memory" : "wal"}' AS journal_mode`,
  synchronous: (_, value) => value === undefined && "SELECT 2 AS synchronous",
  foreign_keys(_, value) {
    if (value === undefined) return "SELECT 1 AS foreign_keys";
    if (!/^(1|on|true|yes)$/i.test(value)) throw unsupported("turning foreign keys off", "Declare them DEFERRABLE.");
  },
  busy_timeout(engine, value) {
    if (value !== undefined) engine.setTimeout(Math.max(integer(value), 0));
    return `SELECT ${engine.timeout} AS timeout`;
  },
  user_version(engine, value) {
    const [[table]] = engine.query(`SELECT pg_catalog.to_regclass('${VERSIONS}')`);
    if (value === undefined)
      return `SELECT coalesce(${table ? `(SELECT version FROM ${VERSIONS})` : "NULL"}, 0) AS user_version`;
    const version = integer(value);
    if (!table) engine.query(`CREATE TABLE IF NOT EXISTS ${VERSIONS} (id int PRIMARY KEY, version int NOT NULL)`);
    engine.query(`INSERT INTO ${VERSIONS} VALUES (1, ${version}) ON CONFLICT (id) DO UPDATE SET version = excluded.version`);
  },
  table_info: (_, table = "") =>
    `SELECT row_number() OVER (ORDER BY a.attnum) - 1 AS cid, a.attname AS name,
            upper(pg_catalog.format_type(a.atttypid, a.atttypmod)) AS type, a.attnotnull AS "notnull",
            pg_catalog.pg_get_expr(d.adbin, d.adrelid) AS dflt_value, coalesce(array_position(c.conkey, a.attnum), 0) AS pk
     FROM pg_catalog.pg_attribute a
     LEFT JOIN pg_catalog.pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
     LEFT JOIN pg_catalog.pg_constraint c ON c.conrelid = a.attrelid AND c.contype = 'p'
     WHERE a.attrelid = pg_catalog.to_regclass(${quoted(table || '""')}) AND a.attnum > 0 AND NOT a.attisdropped ORDER BY 1`,
};

/** These only tune SQLite, and cannot change a result. An assignment is accepted and ignored. */
const TUNING = ["cache_size", "journal_size_limit", "mmap_size", "page_size", "temp_store", "wal_autocheckpoint"];

/** Reads `PRAGMA name`, `PRAGMA name = value` or `PRAGMA name(value)`. `perform` returns the query of its rows, if it has any. */
function pragma(text) {
  const all = text.rest.slice(text.rest[0]?.word === "main" ? 2 : 0);
  const name = all[0]?.text.toLowerCase();
  const given = all.slice(2, all[1]?.text === "(" ? -1 : undefined);
  const plain = token => (token.text[0] === "'" ? token.text.slice(1, -1).replaceAll("''", "'") : token.text);
  const value = given.length > 0 ? given.map(plain).join("") : undefined;
  if (name === "optimize" || (TUNING.includes(name) && value !== undefined)) return { returnsRows: false, perform() {} };
  if (!Object.hasOwn(PRAGMAS, name)) {
    throw unsupported(`PRAGMA ${name ?? "without a name"}`, `The pragmas are ${Object.keys(PRAGMAS).join(", ")}.`);
  }
  return {
    returnsRows: value === undefined || ["journal_mode", "busy_timeout", "table_info"].includes(name),
    perform: engine => StatementText.all(PRAGMAS[name](engine, value) || "").next().value,
  };
}

module.exports = { pragma };
