/**
 * How the search reads words and ranks its hits.
 *
 * The search box of VitePress imports this module in place of MiniSearch. Its own options reach the browser as text,
 * so they could use no stemmer, and they cannot reorder the hits.
 *
 * @module
 */

import MiniSearch from "../node_modules/minisearch/dist/es/index.js";
import { stemmer } from "../node_modules/stemmer/index.js";

/** @typedef {{ id: string, score: number, queryTerms: string[] }} Hit A section; its id is its address. */

/** The words of a question that say nothing of its subject. */
const FILLER =
  /^(a|an|the|i|my|me|it|is|are|be|do|does|can|how|what|why|to|of|in|on|at|by|and|or|for|from|with)$/i;

/** Each further section of a page counts this much less, so that the first hits show several pages. */
const SAME_PAGE_WEIGHT = 0.5;

/** The options with which the index is built and read. */
export const INDEX_OPTIONS = {
  /** @type {(text: string) => string[]} */
  tokenize: (text) => [...wordsOf(text), ...joinedWordsOf(text), ...partsOfNames(text)],
  /** @type {(word: string) => string} */
  processTerm: (word) => stemmer(word),
};

/** @type {(text: string) => string[]} */
const wordsOf = (text) => text.match(/[\p{L}\p{N}]+/gu) ?? [];

/**
 * The manual writes "re-injector" and "Next.js", and many people search for them without the punctuation.
 *
 * @type {(text: string) => string[]}
 */
const joinedWordsOf = (text) =>
  (text.match(/\p{L}+[-.]\p{L}+/gu) ?? []).map((pair) => wordsOf(pair).join(""));

/**
 * An option such as `maxAttempts` is also found by its single words.
 *
 * @type {(text: string) => string[]}
 */
const partsOfNames = (text) =>
  (text.match(/\b[a-z]+[A-Z]\w*/g) ?? []).flatMap((name) => name.split(/(?=[A-Z])/));

/** @type {(query: string) => string[]} */
function subjectOf(query) {
  const subject = wordsOf(query).filter((word) => !FILLER.test(word));
  return subject.length > 0 ? subject : wordsOf(query);
}

/**
 * The guides and the pages on operations come first. The history and the lists of contents come last.
 *
 * @type {(address: string) => number}
 */
function weightOf(address) {
  if (/CHANGELOG|upgrading|deprecated|reference\/api|docs\/README/.test(address)) return 0.2;
  return /\/docs\/(guides|operations)\//.test(address) ? 1.8 : 1;
}

/** @type {(hits: Hit[]) => Hit[]} */
function spreadOverPages(hits) {
  const counts = new Map();
  return hits.map((hit) => {
    const [page] = hit.id.split("#");
    const before = counts.get(page) ?? 0;
    counts.set(page, before + 1);
    return { ...hit, score: hit.score * SAME_PAGE_WEIGHT ** before };
  }).sort((left, right) => right.score - left.score);
}

/** Any word makes a hit, and MiniSearch multiplies its score by the number of words that it has. */
const QUERY_OPTIONS = {
  combineWith: "OR",
  tokenize: subjectOf,
  boost: { title: 3, titles: 2, text: 2 },
  boostDocument: weightOf,
  /** @type {(word: string, at: number, words: string[]) => boolean} */
  prefix: (word, at, words) => word.length > 3 || at === words.length - 1,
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
