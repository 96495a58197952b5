/**
 * The note that the companion adds to a queue's size when it has reused an earlier count of timers
 * (delayed messages). The metrics scrape recognises the note and does not warn about it.
 *
 * @module
 */

/** The text that appears in the size's `limitation`. */
export const REUSED_COUNT =
  "a count of 100 or more timers in a SQL companion can be two minutes old";
