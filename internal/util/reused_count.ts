/**
 * Counting the timers (delayed messages) in a SQL companion, the database alongside the broker, may
 * reuse an earlier count. The queue's size then carries this note. It is a shared constant so that
 * the metrics scrape can recognise the note and not warn about it.
 *
 * @module
 */

/** The text that appears in the size's `limitation`. */
export const REUSED_COUNT_NOTE =
  "with 100 or more delayed messages in a SQL companion, the count can be up to two minutes old";
