// A renderer's end of the bridge between Electron's processes. It uses nothing of Node.js. renderer.d.ts documents the interface.
"use strict";

const { RemoteSession } = require("./lib/bridge/client.js");
const { Connection } = require("./lib/connection.js");
const { DatabaseError } = require("./lib/error.js");

async function connect(port, { schema } = {}) {
  return new Connection(await RemoteSession.open(port, schema));
}

module.exports = { connect, DatabaseError };
