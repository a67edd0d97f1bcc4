// The server that all scenarios share. Every scenario also fails on a console error or a request to another host.

import axe from "axe-core";
import assert from "node:assert/strict";
import { after, test } from "node:test";
import type { BrowserContextOptions } from "playwright-core";
import { start, type Tab } from "./harness.ts";

export const node = await start();
after(node.stop);

export function scenario(name: string, body: (tab: Tab) => Promise<void>, options?: BrowserContextOptions) {
  test(name, async (context) => {
    const tab = await node.open(options);
    context.after(() => tab.page.close());
    await body(tab).catch(async (error) =>
      assert.fail(`${error}\n${tab.problems}\n${await tab.page.getByRole("alert").allInnerTexts()}`),
    );
    assert.deepEqual(tab.problems, []);
  });
}

export async function checkAccessibility({ page, problems }: Tab) {
  const { violations } = await page.evaluate<axe.AxeResults>(
    `${axe.source}; axe.run({ preload: false, resultTypes: ["violations"] })`,
  );
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  problems.push(...serious.map(({ id, nodes }) => `${page.url()}: ${id}: ${nodes[0]!.html.slice(0, 150)}`));
}
