/**
 * The settings of VitePress. The pages are the repository's Markdown files, where they are.
 *
 * @module
 */

import { readdirSync } from "node:fs";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { asInRepository, slugOf } from "./markdown.js";
import { isForUsers, NAVIGATION, OTHER_FILES, ROOT, sidebars } from "./pages.js";
import { faultsOfSearch } from "./phrases.js";
import Search, { INDEX_OPTIONS } from "./search.js";

/** The folder of the site on its host, such as `/bq/`. */
const base = process.env["BQ_SITE_BASE"] || "/";

/**
 * Fails the build if its search index no longer answers a phrase of `phrases.js`.
 *
 * @param {{ outDir: string }} site
 */
async function checkSearch({ outDir }) {
  const folder = `${outDir}/assets/chunks`;
  const file = readdirSync(folder).find((name) => name.startsWith("@localSearchIndex"));
  const { default: json } = await import(pathToFileURL(`${folder}/${file}`).href);
  const { search } = Search.loadJSON(json, { fields: ["title", "titles", "text"] });
  const faults = faultsOfSearch(search);
  if (faults.length > 0) throw new Error(faults.join("\n"));
}

export default {
  title: "@bq",
  description: "Queues, jobs and schedules for TypeScript, on the broker that you already run.",
  base,
  srcDir: ROOT,
  srcExclude: OTHER_FILES,
  outDir: `${ROOT}.out/site`,
  cacheDir: "./node_modules/.cache",
  rewrites: { "tools/site/home.md": "index.md" },
  // `tools/docs/site.ts` checks the finished site, with its anchors and the API reference.
  ignoreDeadLinks: true,
  buildEnd: checkSearch,
  head: [["link", { rel: "icon", href: "data:," }]],
  markdown: {
    html: false,
    attrs: { disable: true },
    anchor: { slugify: slugOf },
    config: asInRepository(base, process.env["BQ_SITE_SOURCE"]),
  },
  // The pages lie outside of the folder that has Vue.
  vite: {
    resolve: {
      alias: [{
        find: /^vue(?=\/server-renderer$|$)/,
        replacement: `${ROOT}tools/site/node_modules/vue`,
      }, {
        find: /^minisearch$/,
        replacement: `${ROOT}tools/site/.vitepress/search.js`,
      }],
    },
  },
  themeConfig: {
    nav: NAVIGATION,
    sidebar: sidebars(),
    outline: [2, 3],
    search: {
      provider: "local",
      options: {
        detailedView: true,
        /** @type {(text: string, page: { relativePath: string }, markdown: { render: Function }) => string} */
        _render: (text, page, markdown) =>
          isForUsers(page.relativePath) ? markdown.render(text, page) : "",
        miniSearch: { options: INDEX_OPTIONS },
      },
    },
  },
};
