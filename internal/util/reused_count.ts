/**
 * The note on a count of timers that is not fresh. The companion gives it, and a scrape does not warn of it.
 *
 * @module
 */

/** The `limitation` of such a count. */
export const REUSED_COUNT =
  "a count of 100 or more timers in a SQL companion can be two minutes old";
