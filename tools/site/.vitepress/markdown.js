// @ts-check
/**
 * Renders Markdown as a git host does, so that the same file works in the repository and on the
 * site. It also adds what only the site has: generated lists and platform tabs.
 *
 * @module
 */

import { existsSync, readFileSync } from "node:fs";
import { posix, relative } from "node:path";
import { isPage, ROOT } from "./pages.js";
import { withTabs } from "./tabs.js";

/**
 * Maps a page to the generated Markdown list that the site appends to it: the API index from
 * `tools/docs/api_reference.ts`, or the contract's rules from `tools/check/rules.ts`.
 */
const GENERATED_LISTS = new Map([
  ["docs/reference/api.md", ".out/api/index.md"],
  ["docs/contract/index.md", ".out/rules.md"],
]);

/**
 * Once the packages are installed from JSR, imports are the same on every platform. The sentence is
 * `PUBLISHED_NOTICE` in `tools/release/passages.ts`.
 */
const IS_PUBLISHED = readFileSync(`${ROOT}README.md`, "utf8").includes("The packages are on JSR.");

/**
 * @typedef {object} Token A markdown-it token.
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
 * @returns {string} The heading's anchor, in the form that a git host generates.
 */
export function slugOf(heading) {
  return heading.toLowerCase().replace(/[^\w -]/g, "").replaceAll(" ", "-");
}

/**
 * @param {string} base The path under which the site is hosted.
 * @param {string | undefined} sourceUrl The base URL of the repository's files. Without it, links
 *   to code become plain text.
 * @returns {(markdown: { core: { ruler: Rules } }) => void} A markdown-it plugin.
 */
export function asInRepository(base, sourceUrl) {
  return ({ core: { ruler } }) => {
    ruler.before("normalize", "generated", (state) => {
      const listPath = GENERATED_LISTS.get(pagePath(state));
      if (listPath) state.src += readFileSync(ROOT + listPath, "utf8");
    });
    ruler.before("normalize", "tabs", (state) => {
      // The README's quick start is for Deno only, so its imports need no tabs.
      state.src = withTabs(state.src, !IS_PUBLISHED && pagePath(state) !== "README.md");
    });
    ruler.push("links", (state) => {
      const tokens = state.tokens.flatMap(({ children }) => children ?? []);
      for (const [index, token] of tokens.entries()) {
        // Without `v-pre`, Vue would evaluate `{{ }}` in inline code.
        if (token.type === "code_inline") token.attrSet("v-pre", "");
        if (token.type !== "link_open") continue;
        const href = token.attrGet("href") ?? "";
        if (href.startsWith("/api/")) {
          // The API reference is not built by VitePress. A `target` makes its router skip the link.
          token.attrs = [["href", base + href.slice(1)], ["target", "_self"]];
        } else if (!/^([a-z]+:|#)/.test(href)) {
          rewriteLink(token, tokens.slice(index), pagePath(state), sourceUrl);
        }
      }
    });
  };
}

/** @type {(state: State) => string} */
const pagePath = ({ env }) => relative(ROOT, env.realPath ?? env.path ?? ROOT);

/**
 * Points a relative link at a page of the site. A link to any other file points at `sourceUrl`
 * instead, or becomes plain text if there is no such URL. Throws if the file does not exist.
 *
 * @param {Token} link The link's opening token, which is changed in place.
 * @param {Token[]} tokensFromLink The tokens from `link` onward, which include its closing token.
 * @param {string} file The page that contains the link.
 * @param {string | undefined} sourceUrl
 */
function rewriteLink(link, tokensFromLink, file, sourceUrl) {
  const href = link.attrGet("href") ?? "";
  const [path = "", anchor] = href.split("#");
  const target = posix.join(posix.dirname(file), decodeURIComponent(path));
  if (!existsSync(ROOT + target)) throw new Error(`Cannot link '${href}' in ${file}: no such file`);
  const hash = anchor === undefined ? "" : `#${anchor}`;
  const page = [target, posix.join(target, "README.md")]
    .find((candidate) => isPage(candidate) && existsSync(ROOT + candidate));
  if (page !== undefined) {
    return link.attrSet("href", `/${page}${hash}`);
  }
  if (sourceUrl) return link.attrSet("href", `${sourceUrl}/${target}${hash}`);
  link.attrs = [["title", `${target} in the repository`]];
  for (const token of [link, tokensFromLink.find(({ type }) => type === "link_close")]) {
    if (token) token.tag = "span";
  }
}
