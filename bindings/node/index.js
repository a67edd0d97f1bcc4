// NodeDB for Node.js: a node in this process, or a connection to a server. index.d.ts documents the interface.
"use strict";

const { Connection } = require("./lib/connection.js");
const { DatabaseError } = require("./lib/error.js");
const { cOptions } = require("./lib/library.js");
const { Session } = require("./lib/session.js");

async function connect(location, options = {}) {
  if (typeof location !== "string") throw new TypeError("the location must be a path, a URL or :memory:, as a string");
  return new Connection(await Session.open("connect", location, cOptions(options)));
}

module.exports = { connect, DatabaseError };
