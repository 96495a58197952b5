/**
 * Advice that ends the log line of an event, and is none of its fields.
 *
 * @module
 */

/** Another copy of this library may write the line. */
const LOG_HINT = "bq.logHint";

/** Gives an event a hint, which is only worked out when the event is logged. */
export function withLogHint<Event extends object>(event: Event, hint: () => string): Event {
  return Object.defineProperty(event, Symbol.for(LOG_HINT), { value: hint });
}

/** Returns the hint of an event, or an empty string. */
export function logHintOf(event: object): string {
  return Reflect.get(event, Symbol.for(LOG_HINT))?.() ?? "";
}
