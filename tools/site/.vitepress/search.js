// @ts-check
/**
 * How the search reads a query and ranks its hits.
 *
 * VitePress sends these functions to the browser as text, so they can use nothing outside of their bodies.
 *
 * @module
 */

/**
 * A hit must have every word, so a question loses those that say nothing of its subject.
 *
 * @type {(query: string) => string[]}
 */
export const wordsOf = (query) => {
  const filler = /^(a|an|the|i|my|it|is|are|do|does|can|how|what|why|to|of|in|on|for|with)$/i;
  const words = query.split(/[\s\p{P}]+/u).filter(Boolean);
  const subject = words.filter((word) => !filler.test(word));
  return subject.length > 0 ? subject : words;
};

/**
 * A guide comes first. The history and the table of contents come last.
 *
 * @type {(address: string) => number}
 */
export const weightOf = (address) => {
  if (/CHANGELOG|upgrading|deprecated|docs\/README/.test(address)) return 0.2;
  return address.includes("/guides/") ? 1.5 : 1;
};
