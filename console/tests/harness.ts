// A server with the demo's data, and Chromium. `NDB` names the binary, and `CHROMIUM` the browser.

import { execFileSync, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { chromium, type BrowserContextOptions, type Page } from "playwright-core";

const POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-__CSP_NONCE__'; img-src 'self' data: blob:; font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'";

export function launch() {
  const executablePath = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
  return chromium.launch({ executablePath });
}

/** `CONSOLE_FROM_DISK=1` tests `dist/` without building the server again. */
export async function serveFromDisk(page: Page) {
  if (process.env.CONSOLE_FROM_DISK) {
    await page.route(
      ({ pathname }) => !pathname.startsWith("/v1/"),
      (route) => {
        const { pathname } = new URL(route.request().url());
        return route.fulfill({
          path: `dist${pathname === "/" ? "/index.html" : pathname}`,
          headers: { "Content-Security-Policy": POLICY },
        });
      },
    );
  }
}

export async function start() {
  const ndb = process.env.NDB ?? "../target/debug/ndb";
  const data = mkdtempSync(join(tmpdir(), "ndb-console-"));
  execFileSync(ndb, ["demo", "--offline", "--data-dir", data], { stdio: "ignore" });
  // Below the ports that the kernel gives to clients.
  const forkPort = randomInt(10_000, 30_000);
  const server = spawn(
    ndb,
    [
      "serve",
      "--data-dir",
      data,
      "--cores",
      "4",
      "--pg-port",
      "0",
      "--http-port",
      "0",
      "--native-port",
      "0",
      "--outbound-allow",
      "127.0.0.1",
      "--fork-ports",
      `${forkPort}-${forkPort + 9}`,
    ],
    { stdio: ["ignore", "pipe", "ignore"] },
  );
  process.on("exit", () => server.kill());
  let [pg, url] = ["", ""];
  for await (const line of createInterface(server.stdout)) {
    const ready = /^ready .*pg=(\S+).* http=(\S+)/.exec(line);
    if (!ready) continue;
    [pg, url] = [ready[1]!, `http://${ready[2]}`];
    break;
  }
  const browser = await launch();

  /** Returns the rows of the last statement. */
  async function sql(...statements: string[]) {
    let rows;
    for (const body of statements) {
      const reply = await fetch(`${url}/v1/query`, {
        method: "POST",
        headers: { "Content-Type": "application/sql" },
        body,
      });
      if (!reply.ok) throw new Error(`${body}: ${await reply.text()}`);
      ({ rows } = await reply.json());
    }
    return rows;
  }

  /** A new tab. `problems` collects console errors, dialogs of scripts, and requests to other hosts. */
  async function open(options?: BrowserContextOptions) {
    const page = await browser.newPage({ viewport: { width: 1360, height: 860 }, ...options });
    page.setDefaultTimeout(Number(process.env.CONSOLE_TIMEOUT_MS ?? 60_000));
    const problems: string[] = [];
    page.on("console", (message) => message.type() === "error" && problems.push(message.text()));
    page.on("pageerror", (error) => problems.push(String(error)));
    page.on("dialog", (dialog) => (problems.push("a script ran"), dialog.dismiss()));
    page.on("request", (request) => request.url().startsWith(`${url}/`) || problems.push(request.url()));
    await serveFromDisk(page);
    const click = (name: string | RegExp) => page.getByRole("button", { name, exact: true }).first().click();
    const see = (text: string | RegExp) => page.getByText(text).filter({ visible: true }).first().waitFor();
    const visit = (address: string) => page.goto(`${url}/#/${address}`);
    /**
     * Replaces the editor's text. `fill` cannot do that: it selects and then inserts, and the demo's example may arrive
     * in between. An editor in which a key was typed no longer gets the example.
     */
    async function write(text: string) {
      const editor = page.getByRole("textbox", { name: "SQL" });
      await editor.press("Space");
      await editor.press("ControlOrMeta+a");
      await page.keyboard.insertText(text);
    }
    const run = async (text: string) => (await write(text), await click("Run"));
    const field = (label: string) => page.getByLabel(label, { exact: true }).last();
    const cell = (name: string) => page.getByRole("gridcell", { name, exact: true }).first();
    /** Presses a button, and returns the file that it downloads. */
    async function download(name: string) {
      const [file] = await Promise.all([page.waitForEvent("download"), click(name)]);
      return readFileSync(await file.path(), "utf8");
    }
    /** Chromium logs each reply with an error status. This accepts those so far. */
    const expectStatus = (status: number) =>
      problems.splice(0, Infinity, ...problems.filter((text) => !text.includes(`status of ${status}`)));
    return { page, problems, expectStatus, click, see, visit, write, run, field, cell, download };
  }

  async function stop() {
    await browser.close();
    server.kill();
    await once(server, "exit");
    rmSync(data, { recursive: true });
  }
  return { pg, url, sql, open, stop };
}

export type Tab = Awaited<ReturnType<Awaited<ReturnType<typeof start>>["open"]>>;

/** Brings each page of the demo to a state with content. */
export const TOUR: Record<string, (tab: Tab) => Promise<unknown>> = {
  query: async ({ click, see }) => (await see("A chart"), await click("Run"), await see(/^5 rows/)),
  plan: ({ see }) => see("From 2,000 rows of packages to 5"),
  data: ({ see }) => see("Rows 1 to 200 of 2,000"),
  schema: async ({ see }) => (await see("packages_meaning"), await see("No triggers.")),
  async search({ page, click }) {
    await page.getByLabel("Words").fill("memory");
    await click("Search");
    await page.locator("mark").first().waitFor();
  },
  graph: async ({ click, see }) => (
    await click("zlib1g"),
    await see("installed_kib"),
    await see(/^Showing \d+ of [\d,]+ neighbours/)
  ),
  events: ({ see }) => see("There are no change streams"),
  access: ({ see }) => see("can log in"),
  server: async ({ see }) => (
    await see("Last minute"),
    await see("Disk syncs"),
    await see("Largest objects"),
    await see("not part of a cluster")
  ),
};
