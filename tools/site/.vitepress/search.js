/**
 * Tokenizing and ranking for the site's search, as a wrapper around MiniSearch.
 *
 * `config.js` makes VitePress's search box import this module instead of MiniSearch. VitePress's
 * own search options are not enough: they are sent to the browser as source text, so they cannot
 * import a stemmer, and they cannot reorder the hits.
 *
 * @module
 */

import MiniSearch from "../node_modules/minisearch/dist/es/index.js";
import { stemmer } from "../node_modules/stemmer/index.js";

/**
 * A matching section of a page. Its `id` is the section's URL.
 *
 * @typedef {{ id: string, score: number, queryTerms: string[] }} Hit
 */

/** Words that say nothing about the subject of a query. */
const STOP_WORDS =
  /^(a|an|the|i|my|me|it|is|are|be|do|does|can|how|what|why|to|of|in|on|at|by|and|or|for|from|with)$/i;

/**
 * A hit's score is multiplied by this once for each better hit on the same page, so that the top
 * hits span several pages.
 */
const SAME_PAGE_WEIGHT = 0.5;

/** The options used both to build the index and to load it. */
export const INDEX_OPTIONS = {
  /** @type {(text: string) => string[]} */
  tokenize: (text) => [...splitWords(text), ...joinCompoundWords(text), ...splitCamelCase(text)],
  /** @type {(word: string) => string} */
  processTerm: (word) => stemmer(word),
};

/** @type {(text: string) => string[]} */
const splitWords = (text) => text.match(/[\p{L}\p{N}]+/gu) ?? [];

/**
 * Removes the punctuation from words such as "re-injector" and "Next.js", because many people
 * search for them without it.
 *
 * @type {(text: string) => string[]}
 */
const joinCompoundWords = (text) =>
  (text.match(/\p{L}+[-.]\p{L}+/gu) ?? []).map((pair) => splitWords(pair).join(""));

/**
 * Splits camelCase names, so that an option such as `maxAttempts` is also found by "attempts".
 *
 * @type {(text: string) => string[]}
 */
const splitCamelCase = (text) =>
  (text.match(/\b[a-z]+[A-Z]\w*/g) ?? []).flatMap((name) => name.split(/(?=[A-Z])/));

/** @type {(query: string) => string[]} */
function tokenizeQuery(query) {
  const keywords = splitWords(query).filter((word) => !STOP_WORDS.test(word));
  return keywords.length > 0 ? keywords : splitWords(query);
}

/**
 * Boosts guides and operations pages, and demotes release history and tables of contents.
 *
 * @type {(url: string) => number}
 */
function pageWeight(url) {
  if (/CHANGELOG|upgrading|reference\/api|docs\/README/.test(url)) return 0.2;
  return /\/docs\/(guides|operations)\//.test(url) ? 1.8 : 1;
}

/** @type {(hits: Hit[]) => Hit[]} Applies `SAME_PAGE_WEIGHT` to hits sorted best first. */
function spreadOverPages(hits) {
  const hitsPerPage = new Map();
  return hits.map((hit) => {
    const [page] = hit.id.split("#");
    const earlierHits = hitsPerPage.get(page) ?? 0;
    hitsPerPage.set(page, earlierHits + 1);
    return { ...hit, score: hit.score * SAME_PAGE_WEIGHT ** earlierHits };
  }).sort((left, right) => right.score - left.score);
}

/** Any query word is a match. MiniSearch multiplies the score by the number of matching words. */
const QUERY_OPTIONS = {
  combineWith: "OR",
  tokenize: tokenizeQuery,
  // VitePress's fields: `title` is a section's heading, and `titles` are the headings above it.
  boost: { title: 3, titles: 2, text: 2 },
  boostDocument: pageWeight,
  // Longer words also match as prefixes, as does the last word, which may still be incomplete.
  /** @type {(word: string, index: number, words: string[]) => boolean} */
  prefix: (word, index, words) => word.length > 3 || index === words.length - 1,
  // Long words tolerate typos, up to an edit distance of 20% of their length.
  /** @type {(word: string) => number | false} */
  fuzzy: (word) => word.length > 5 && 0.2,
};

export default {
  /** @type {(json: string, options: object) => { search(query: string): Hit[] }} */
  loadJSON(json, options) {
    const index = MiniSearch.loadJSON(json, { ...options, ...INDEX_OPTIONS });
    return {
      search: (query) => spreadOverPages(index.search(query, QUERY_OPTIONS)),
    };
  },
};
