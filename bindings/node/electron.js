// The main process's end of the bridge between Electron's processes. electron.d.ts documents the interface.
"use strict";

const { Host } = require("./lib/bridge/host.js");
const { Connection } = require("./lib/connection.js");
const { connect, DatabaseError } = require("./renderer.js");

async function host(connection, port, { role, claims } = {}) {
  if (!(connection instanceof Connection)) throw new TypeError("the connection must come from connect()");
  if (typeof role !== "string") throw new TypeError("the option role must name the renderer's role");
  return Host.open(connection, port, { ...claims, role });
}

module.exports = { connect, DatabaseError, host };
