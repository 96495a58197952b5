/**
 * The VitePress configuration. The site is built from the repository's Markdown files, in place.
 *
 * @module
 */

import process from "node:process";
import { asInRepository, slugOf } from "./markdown.js";
import { isForUsers, NAVIGATION, OTHER_FILES, ROOT, sidebars } from "./pages.js";
import { INDEX_OPTIONS } from "./search.js";

/** The path under which the site is hosted, such as `/bq/`. */
const base = process.env["BQ_SITE_BASE"] || "/";

export default {
  title: "@bq",
  description: "Queues, jobs and schedules for TypeScript, on the broker that you already run.",
  base,
  srcDir: ROOT,
  srcExclude: OTHER_FILES,
  outDir: `${ROOT}.out/site`,
  cacheDir: "./node_modules/.cache",
  rewrites: { "tools/site/home.md": "index.md" },
  // `tools/docs/site.ts` checks the links later, including anchors and the API reference.
  ignoreDeadLinks: true,
  // An empty icon stops browsers from requesting `/favicon.ico`.
  head: [["link", { rel: "icon", href: "data:," }]],
  markdown: {
    html: false,
    attrs: { disable: true },
    anchor: { slugify: slugOf },
    config: asInRepository(base, process.env["BQ_SITE_SOURCE"]),
  },
  // The pages are outside `tools/site/`, where Vue is installed, so they need an alias to find it.
  // The second alias replaces MiniSearch with `search.js`, so that the search box uses our ranking.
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
        // Pages for contributors and the wire contract are indexed as empty, so they never match.
        /** @type {(text: string, page: { relativePath: string }, markdown: { render: Function }) => string} */
        _render: (text, page, markdown) =>
          isForUsers(page.relativePath) ? markdown.render(text, page) : "",
        miniSearch: { options: INDEX_OPTIONS },
      },
    },
  },
};
