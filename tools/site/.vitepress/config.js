// @ts-check
/**
 * The settings of VitePress. The pages are the repository's Markdown files, where they are.
 *
 * @module
 */

import process from "node:process";
import { asInRepository, slugOf } from "./markdown.js";
import { isForUsers, NAVIGATION, OTHER_FILES, ROOT, sidebars } from "./pages.js";
import { weightOf, wordsOf } from "./search.js";

/** The folder of the site on its host, such as `/bq/`. */
const base = process.env["BQ_SITE_BASE"] || "/";

/** Tables need the room that a wide screen has. On a phone they scroll, and their columns stay readable. */
const STYLE = `
  .VPDoc.has-aside .content-container { max-width: 920px !important; }
  .vp-doc td, .vp-doc th { padding: 6px 10px !important; }
  .vp-doc td:not(:first-child) { min-width: 9em; }
  .vp-doc :is(p, li) > code { overflow-wrap: anywhere; }
`;

export default {
  title: "@bq",
  description: "Queues, jobs and schedules for TypeScript, on the broker that you already run.",
  base,
  srcDir: ROOT,
  srcExclude: OTHER_FILES,
  outDir: `${ROOT}.out/site`,
  cacheDir: "./node_modules/.cache",
  rewrites: { "README.md": "index.md" },
  // `tools/site.ts` checks the finished site, with its anchors and the API reference.
  ignoreDeadLinks: true,
  head: [["link", { rel: "icon", href: "data:," }], ["style", {}, STYLE]],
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
        miniSearch: {
          searchOptions: { combineWith: "AND", tokenize: wordsOf, boostDocument: weightOf },
        },
      },
    },
  },
};
