// A server, a site of another origin that serves `dist/`, and Chromium. `NDB` names the binary, and `CHROMIUM` the browser.
//
// Each device reaches the server through a TCP proxy of its own, which records what it receives and can fail.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer as createHttpServer } from "node:http";
import { connect, createServer, type AddressInfo, type Server, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { extname, join } from "node:path";
import { createInterface } from "node:readline";
import { buildSync } from "esbuild";
import { chromium, type Page } from "playwright-core";
import type * as Sdk from "../src/index.js";

declare global {
  /** What the test page has. `address` is the server's. */
  var sdk: typeof Sdk, db: Sdk.Client, address: string;
  /** The error with which a promise is rejected. */
  function failure(promise: Promise<unknown>): Promise<Sdk.Problem>;
}

export const NDB = process.env.NDB ?? "../../target/debug/ndb";

const TYPES: Record<string, string> = { ".js": "text/javascript", ".wasm": "application/wasm" };

const PAGE = `<!doctype html><link rel="icon" href="data:,"><div id="root"></div><script type="module">
  import * as sdk from "/dist/index.js";
  const failure = (promise) => promise.then(() => ({ code: "none" }), (error) => ({ ...error, message: error.message }));
  Object.assign(window, { sdk, failure, db: new sdk.Client({ url: address, token: window.token }) });
</script>`;

async function listen(server: Server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

async function startProxy(port: () => number) {
  const sockets = new Set<Socket>();
  const proxy = {
    /** All bytes from the server. */
    received: "",
    isDown: false,
    /** The next request that matches reaches the server, and its connection breaks in place of the reply. */
    loseReplyTo: undefined as RegExp | undefined,
    cut: () => sockets.forEach((socket) => socket.destroy()),
  };
  const server = createServer({ noDelay: true }, (near) => {
    if (proxy.isDown) return near.destroy();
    const far = connect({ port: port(), host: "127.0.0.1", noDelay: true });
    let losesReply = false;
    near.on("data", (bytes) => {
      if (proxy.loseReplyTo?.test(bytes.toString())) [losesReply, proxy.loseReplyTo] = [true, undefined];
      // The server refuses a `Host` with another port. Compressed replies could not be searched.
      const text = bytes.toString("latin1").replace(/^(Host: [\d.]+):\d+/m, `$1:${port()}`);
      far.write(text.replace(/^Accept-Encoding: .*\r\n/m, ""), "latin1");
    });
    far.on("data", (bytes) => {
      proxy.received += bytes;
      if (losesReply) near.destroy();
      else near.write(bytes);
    });
    sockets.add(near);
    near.on("error", () => {}).on("close", () => (sockets.delete(near), far.destroy()));
    far.on("error", () => {}).on("close", () => near.end());
  });
  return Object.assign(proxy, { url: await listen(server.unref()) });
}

export function launch() {
  const executablePath = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
  return chromium.launch({ executablePath });
}

export async function start() {
  const files = new Map([["/", PAGE]]);
  const site = createHttpServer(({ url, socket }, response) => {
    if (world.isSiteDown) return socket.destroy();
    const { pathname } = new URL(url!, "http://localhost");
    const built = /\/dist\/[\w.]+$/.exec(pathname)?.[0].slice(1);
    const body = files.get(pathname) ?? (built && existsSync(built) ? readFileSync(built) : undefined);
    response.writeHead(body ? 200 : 404, { "Content-Type": TYPES[extname(pathname)] ?? "text/html; charset=utf-8" });
    response.end(body);
  });
  const origin = await listen(site);

  const data = mkdtempSync(join(tmpdir(), "ndb-browser-"));
  let [port, ready] = [0, ""];
  async function serve() {
    const ports = ["--pg-port", "0", "--http-port", "0", "--native-port", "0"];
    const server = spawn(NDB, ["serve", "--data-dir", data, "--cores", "2", "--http-allow-origin", origin, ...ports], {
      stdio: ["ignore", "pipe", "ignore"],
    });
    process.on("exit", () => server.kill("SIGKILL"));
    for await (const line of createInterface(server.stdout))
      if ((port = Number(/^ready .*http=[^:]+:(\d+)/.exec((ready = line))?.[1] ?? 0))) return server;
    throw new Error("the server did not start");
  }
  let server = await serve();
  const kill = () => (server.kill("SIGKILL"), once(server, "exit"));
  const browser = await launch();

  /** Runs statements as the superuser. Returns the rows of the last one. */
  async function sql(...statements: string[]) {
    let rows: any[][] = [];
    for (const body of statements) {
      const headers = { "Content-Type": "application/sql" };
      const reply = await fetch(`http://127.0.0.1:${port}/v1/query`, { method: "POST", headers, body });
      if (!reply.ok) throw new Error(`${body}: ${await reply.text()}`);
      ({ rows } = await reply.json());
    }
    return rows;
  }

  let tokens = 0;
  const tokenOf = async (role: string, clause = ""): Promise<string> =>
    (await sql(`CREATE TOKEN t${++tokens} FOR ${role} VALID FOR '1 day' ${clause}`))[0]![0];

  /** The uncaught exceptions of all pages. */
  const exceptions: string[] = [];

  /** A browser profile with its own storage and network. Without a token it is the superuser's. */
  async function device(token?: string) {
    const proxy = await startProxy(() => port);
    const context = await browser.newContext();
    context.setDefaultTimeout(60_000);
    context.on("weberror", (error) => exceptions.push(String(error.error().stack)));
    await context.addInitScript(`Object.assign(window, ${JSON.stringify({ address: proxy.url, token })});`);
    async function tab(path = "/"): Promise<Page> {
      const page = await context.newPage();
      await page.goto(origin + path);
      return page;
    }
    async function setOffline(isOffline: boolean) {
      // Chromium's emulation leaves open connections alone.
      if ((proxy.isDown = isOffline)) proxy.cut();
      await context.setOffline(isOffline);
    }
    return { proxy, context, tab, setOffline };
  }

  const world = {
    isSiteDown: false,
    files,
    exceptions,
    sql,
    tokenOf,
    device,
    generate: (table: string) =>
      execFileSync(NDB, [
        "generate",
        "--lang",
        "ts",
        "--table",
        table,
        "--url",
        `ndb://${/native=(\S+)/.exec(ready)![1]}`,
      ]).toString(),
    /** Kills the server and starts it again. */
    async restart() {
      await kill();
      server = await serve();
    },
    closeDevices: () => Promise.all(browser.contexts().map((context) => context.close())),
    async stop() {
      await browser.close();
      await kill();
      site.close().closeAllConnections();
      rmSync(data, { recursive: true });
    },
  };
  return world;
}

/** A script of `tests/` or of a guide as one module, with React. It imports the built SDK. */
export const bundle = (contents: string, loader: "ts" | "tsx" = "tsx") =>
  buildSync({
    stdin: { contents, loader, resolveDir: "tests" },
    alias: { "@nodedb/browser": "/dist/index.js", "@nodedb/browser/react": "./dist/react.js" },
    external: ["/dist/index.js"],
    tsconfigRaw: {},
    jsx: "automatic",
    format: "esm",
    bundle: true,
    write: false,
  }).outputFiles[0]!.text;

export type World = Awaited<ReturnType<typeof start>>;
