/**
 * The note that the companion (the store for delayed messages) adds to a queue's size when it has
 * reused an earlier count of timers. The metrics scrape recognises the note and does not warn.
 *
 * @module
 */

/** The text that appears in the size's `limitation`. */
export const REUSED_COUNT =
  "a count of 100 or more timers in a SQL companion can be two minutes old";
