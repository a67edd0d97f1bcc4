// What the tests of the Node.js package share. They run in Node.js and in Deno.
"use strict";

const { spawn } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");
const readline = require("node:readline");

const isDeno = Boolean(globalThis.Deno);
const PACKAGE = path.join(__dirname, "..", "node");

const scratch = fs.mkdtempSync(path.join(os.tmpdir(), "nodedb-node-"));
const removeScratch = () => fs.rmSync(scratch, { recursive: true, force: true });
if (isDeno) globalThis.addEventListener("unload", removeScratch);
else process.on("exit", removeScratch);

// Without it, Deno takes the package's files for ES modules in the programs of this folder.
fs.writeFileSync(path.join(scratch, "package.json"), '{"type": "commonjs"}');

const lines = child => readline.createInterface(child.stdout)[Symbol.asyncIterator]();

let programs = 0;

/** Runs a program in a new process of this runtime. Its constant PACKAGE is the package's folder. */
function program(text) {
  const file = path.join(scratch, `program-${programs++}.cjs`);
  fs.writeFileSync(file, `const PACKAGE = ${JSON.stringify(PACKAGE)};\n${text}`);
  const child = spawn(process.execPath, [...(isDeno ? ["run", "--allow-all"] : []), file], {
    stdio: ["pipe", "pipe", "inherit"],
  });
  const [printed, exited] = [lines(child), once(child, "exit")];
  return { child, exited, line: async () => (await printed.next()).value };
}

/** Starts a server, and resolves to its URL and a function that kills it. */
async function serve(name) {
  const options = ["--data-dir", path.join(scratch, name), "--pg-port", "0", "--http-port", "0", "--native-port", "0"];
  const server = spawn(process.env.NDB, ["serve", ...options], { stdio: ["ignore", "pipe", "ignore"] });
  const exited = once(server, "exit");
  const url = "ndb://" + /native=(\S+)/.exec((await lines(server).next()).value)[1];
  return { url, kill: () => (server.kill("SIGKILL"), exited) };
}

/** Asks until the answer is true, for a state that no event announces. */
async function eventually(ask) {
  for (const end = Date.now() + 120_000; !(await ask()); await new Promise(resolve => setTimeout(resolve, 5))) {
    if (Date.now() > end) throw new Error(`it never became true: ${ask}`);
  }
}

module.exports = { PACKAGE, eventually, isDeno, program, scratch, serve };
