/**
 * Attaches a hint to an event, such as the closest known URN when a message has no handler.
 * `describeEvent` appends the hint to the log line, but it is not one of the event's fields.
 *
 * @module
 */

/** A `Symbol.for` key, because another copy of this library may write the log line. */
const LOG_HINT_KEY = "bq.logHint";

/** Attaches a hint to an event. The hint is computed only if the event is logged. */
export function withLogHint<Event extends object>(event: Event, computeHint: () => string): Event {
  return Object.defineProperty(event, Symbol.for(LOG_HINT_KEY), { value: computeHint });
}

/** Returns an event's hint, or an empty string if it has none. */
export function logHintOf(event: object): string {
  return Reflect.get(event, Symbol.for(LOG_HINT_KEY))?.() ?? "";
}
