// SQLite's result codes for the SQLSTATEs of the server.
"use strict";

const { DatabaseError } = require("../error.js");

/** The name, the number, the text of the primary code, and the starts of the SQLSTATEs. The first that fits counts. */
const CODES = [
  ["CONSTRAINT_PRIMARYKEY", 1555, "constraint failed", "23505 primary"],
  ["CONSTRAINT_UNIQUE", 2067, "constraint failed", "23505"],
  ["CONSTRAINT_NOTNULL", 1299, "constraint failed", "23502"],
  ["CONSTRAINT_FOREIGNKEY", 787, "constraint failed", "23503", "23001"],
  ["CONSTRAINT_CHECK", 275, "constraint failed", "23514"],
  ["CONSTRAINT_TRIGGER", 1811, "constraint failed", "P0001"],
  ["CONSTRAINT", 19, "constraint failed", "23"],
  ["BUSY_SNAPSHOT", 517, "database is locked", "40001"],
  ["BUSY", 5, "database is locked", "55P03", "40P01", "55006"],
  ["READONLY", 8, "attempt to write a readonly database", "25006"],
  ["MISMATCH", 20, "datatype mismatch", "22P02", "42804"],
  ["RANGE", 25, "column index out of range", "42P02"],
  ["TOOBIG", 18, "string or blob too big", "54000"],
  ["FULL", 13, "database or disk is full", "53100"],
  ["NOMEM", 7, "out of memory", "53200"],
  ["INTERRUPT", 9, "interrupted", "57014"],
  ["AUTH", 23, "authorization denied", "42501", "28"],
  ["CANTOPEN", 14, "unable to open database file", "58P01", "3D000"],
  ["IOERR", 10, "disk I/O error", "58", "080"],
  ["CORRUPT", 11, "database disk image is malformed", "XX001", "XX002"],
  ["ERROR", 1, "SQL logic error", ""],
];

/** Returns SQLite's code for an error, and the fields of the error with its SQLSTATE as `sqlstate`. */
function translate(error) {
  const { code: sqlstate, isPrimaryKey, ...fields } = error;
  const key = isPrimaryKey ? `${sqlstate} primary` : sqlstate;
  const [name, number, text] = CODES.find(row => row.slice(3).some(start => key.startsWith(start)));
  return { name: `SQLITE_${name}`, number, text, fields: { sqlstate, ...fields } };
}

/** Returns a function that runs its argument, and throws `convert(error)` in place of a DatabaseError. */
const translating = convert => work => {
  try {
    return work();
  } catch (error) {
    throw error instanceof DatabaseError ? convert(error) : error;
  }
};

const unsupported = (what, hint) => new DatabaseError({ code: "0A000", message: `${what} is not supported`, hint });

/** What to do instead of the members that both libraries have. */
const HINTS = {
  function: "Write the function in SQL or PL/pgSQL, with CREATE FUNCTION.",
  aggregate: "Define it in SQL, with CREATE AGGREGATE.",
  table: "Use a view, a function that returns rows, or jsonb_to_recordset of a parameter.",
  extension: "SQLite's extensions do not load. Text search, vectors, JSON and geometry are built in.",
  serialize: "Use backup(), or ndb dump.",
};

module.exports = { HINTS, translate, translating, unsupported };
