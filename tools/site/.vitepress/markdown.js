// @ts-check
/**
 * Renders the pages as a git host does, so that one text serves the repository and the site.
 *
 * @module
 */

import { existsSync, readFileSync } from "node:fs";
import { posix, relative } from "node:path";
import { isPage, ROOT } from "./pages.js";
import { withTabs } from "./tabs.js";

/** The site adds the lists of `tools/docs/api_reference.ts` and `tools/check/rules.ts` to these pages. */
const GENERATED = new Map([
  ["docs/reference/api.md", ".out/api/index.md"],
  ["docs/contract/index.md", ".out/rules.md"],
]);

/** After an install from the registry, every platform has the same imports. */
const IS_PUBLISHED = readFileSync(`${ROOT}README.md`, "utf8").includes("deno add jsr:@bq/core");

/**
 * @typedef {object} Token A piece of a page, as markdown-it has parsed it.
 * @property {string} type
 * @property {string} tag
 * @property {Token[] | null} children
 * @property {[string, string][] | null} attrs
 * @property {(name: string) => string | null} attrGet
 * @property {(name: string, value: string) => void} attrSet
 */
/** @typedef {{ src: string, tokens: Token[], env: { path?: string, realPath?: string } }} State */
/** @typedef {(state: State) => void} Rule */
/** @typedef {{ before(next: string, name: string, rule: Rule): void, push(name: string, rule: Rule): void }} Rules */

/**
 * @param {string} heading
 * @returns {string} Its anchor.
 */
export function slugOf(heading) {
  return heading.toLowerCase().replace(/[^\w -]/g, "").replaceAll(" ", "-");
}

/**
 * @param {string} base The folder of the site on its host.
 * @param {string | undefined} source The address of the repository's files. Without it, a link to code is plain text.
 * @returns {(markdown: { core: { ruler: Rules } }) => void} A plugin of markdown-it.
 */
export function asInRepository(base, source) {
  return ({ core: { ruler } }) => {
    ruler.before("normalize", "generated", (state) => {
      const list = GENERATED.get(fileOf(state));
      if (list) state.src += readFileSync(ROOT + list, "utf8");
    });
    ruler.before("normalize", "tabs", (state) => {
      // The quick start is for Deno alone.
      state.src = withTabs(state.src, !IS_PUBLISHED && fileOf(state) !== "README.md");
    });
    ruler.push("links", (state) => {
      const tokens = state.tokens.flatMap(({ children }) => children ?? []);
      for (const [at, token] of tokens.entries()) {
        // Vue would evaluate `{{ }}`.
        if (token.type === "code_inline") token.attrSet("v-pre", "");
        if (token.type !== "link_open") continue;
        const href = token.attrGet("href") ?? "";
        if (href.startsWith("/api/")) {
          // Without a target, the router of VitePress would look for a page of its own.
          token.attrs = [["href", base + href.slice(1)], ["target", "_self"]];
        } else if (!/^([a-z]+:|#)/.test(href)) {
          relink(token, tokens.slice(at), fileOf(state), source);
        }
      }
    });
  };
}

/** @type {(state: State) => string} */
const fileOf = ({ env }) => relative(ROOT, env.realPath ?? env.path ?? ROOT);

/**
 * @param {Token} link
 * @param {Token[]} following
 * @param {string} file The page of the link.
 * @param {string | undefined} source
 */
function relink(link, following, file, source) {
  const href = link.attrGet("href") ?? "";
  const [path = "", anchor] = href.split("#");
  const target = posix.join(posix.dirname(file), decodeURIComponent(path));
  if (!existsSync(ROOT + target)) throw new Error(`Cannot link '${href}' in ${file}: no such file`);
  const hash = anchor === undefined ? "" : `#${anchor}`;
  const page = [target, posix.join(target, "README.md")]
    .find((one) => isPage(one) && existsSync(ROOT + one));
  if (page !== undefined) {
    return link.attrSet("href", `/${page}${hash}`);
  }
  if (source) return link.attrSet("href", `${source}/${target}${hash}`);
  link.attrs = [["title", `${target} in the repository`]];
  for (const token of [link, following.find(({ type }) => type === "link_close")]) {
    if (token) token.tag = "span";
  }
}
