// A build plugin that writes `licenses.txt`: the licence of every package that has a part in the built files.

import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Plugin } from "vite";

/** Licences that allow shipping a package inside an Apache-2.0 binary. Any other fails the build. */
const ALLOWED = ["MIT", "ISC", "BSD-2-Clause", "BSD-3-Clause", "Apache-2.0", "OFL-1.1", "CC0-1.0"];
/** Packages that give only fonts or data, which are not modules of a chunk. */
const ASSETS = ["@fontsource-variable/inter", "@fontsource-variable/jetbrains-mono", "world-atlas"];
const INTRODUCTION = `The NodeDB console is licensed under Apache-2.0. It contains the following packages.
The outlines of countries are from Natural Earth, and are in the public domain.`;

function notice(folder: string): string {
  const { name, version, license } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
  if (!ALLOWED.includes(license)) throw new Error(`${name} has the licence ${license}, which is not allowed`);
  const file = readdirSync(folder)
    .sort()
    .find((file) => /^licen[cs]e/i.test(file));
  if (!file) throw new Error(`${name} has no licence file`);
  const text = readFileSync(join(folder, file), "utf8").replaceAll("\r", "").trim();
  return `${"=".repeat(80)}\n${name} ${version} (${license})\n\n${text}`;
}

export function licenses(): Plugin {
  return {
    name: "licenses",
    generateBundle(_, bundle) {
      const modules = Object.values(bundle).flatMap((file) => (file.type === "chunk" ? file.moduleIds : []));
      const folders = modules.flatMap((id) => /^\/.*\/node_modules\/(@[^/]+\/)?[^/]+/.exec(id)?.[0] ?? []);
      folders.push(...ASSETS.map((name) => join(import.meta.dirname, "node_modules", name)));
      const notices = [...new Set(folders.map(notice))].sort();
      this.emitFile({
        type: "asset",
        fileName: "licenses.txt",
        source: [INTRODUCTION, ...notices].join("\n\n") + "\n",
      });
    },
  };
}
