import { defineConfig } from "vite";
import { licenses } from "./licenses.ts";

// `npm run dev` passes the API to this server. It refuses foreign origins, so the proxy names its own.
const server = process.env.NDB_URL ?? "http://127.0.0.1:6480";
const proxy = { target: server, changeOrigin: true, headers: { origin: server } };

// Libraries have chunks of their own. These keep their names when our code changes, so git stores them once.
const libraries = {
  react: "react|react-dom|scheduler|@tanstack",
  editor: "@codemirror|@lezer|@marijn|style-mod|w3c-keyname|crelt",
  chart: "chart\\.js|@kurkle",
  d3: "d3-[a-z]+|internmap|topojson-client",
  dagre: "@dagrejs",
};

export default defineConfig({
  plugins: [licenses()],
  server: { proxy: { "/v1": proxy } },
  build: {
    target: ["chrome123", "firefox135", "safari18.4"],
    assetsInlineLimit: 0,
    cssCodeSplit: false,
    modulePreload: { polyfill: false },
    rolldownOptions: {
      checks: { moduleLevelDirective: false },
      output: {
        codeSplitting: {
          groups: [
            ...Object.entries(libraries).map(([name, packages]) => ({
              name,
              test: new RegExp(`node_modules/(${packages})/`),
            })),
            { name: "icons", test: /node_modules\/lucide-react\// },
          ],
        },
      },
    },
  },
});
