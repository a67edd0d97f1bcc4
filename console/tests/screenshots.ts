// Writes a picture of each page to the folder that is given: wide and light, and narrow and dark.

import { start, TOUR } from "./harness.ts";

const node = await start();
for (const [name, width, colorScheme] of [
  ["wide", 1360, "light"],
  ["narrow", 390, "dark"],
] as const) {
  const tab = await node.open({ viewport: { width, height: 860 }, colorScheme });
  for (const [address, prepare] of Object.entries(TOUR)) {
    await tab.visit(address);
    await prepare(tab).catch(console.error);
    await tab.page.screenshot({ path: `${process.argv[2]}/${address}-${name}.png` });
  }
}
await node.stop();
