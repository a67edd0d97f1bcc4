// The synchronous API. The module itself is the class of better-sqlite3, and its named exports are those of node:sqlite.
// sqlite.d.ts documents the interface.
"use strict";

const better = require("./lib/sqlite/better.js");
const builtin = require("./lib/sqlite/builtin.js");

// It can be called without `new`.
module.exports = new Proxy(better.Database, { apply: (Database, _, given) => new Database(...given) });
// One by one, so that Node.js finds the names for `import`.
module.exports.SqliteError = better.SqliteError;
module.exports.Database = builtin.DatabaseSync;
module.exports.DatabaseSync = builtin.DatabaseSync;
module.exports.Statement = builtin.StatementSync;
module.exports.StatementSync = builtin.StatementSync;
module.exports.Session = builtin.Session;
module.exports.backup = builtin.backup;
// Those of node:sqlite are all for sessions and authorizers.
module.exports.constants = Object.freeze({});
