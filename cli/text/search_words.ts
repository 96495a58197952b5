/**
 * Describes which _places_ a trace search covered and missed, for the commands and the inspector. A
 * place is a queue, a dead-letter queue, the timers or the running handlers.
 *
 * @module
 */

import type { FindResult, PlaceKind, SearchedPlace } from "@bq/core/operations";
import { counted, number } from "./words.ts";

type Place = Pick<SearchedPlace, "kind" | "queue">;

/** Maximum number of queues named on one line. */
const MAX_NAMES = 8;

const PLACE_NOUNS: Readonly<Record<PlaceKind, string>> = {
  timers: "timers",
  queue: "queue",
  handlers: "running handlers",
  deadLetters: "dead-letter queue",
};

/** Shown when a search finds nothing, with the likely cause. */
export const NOT_FOUND: string =
  "No message with this id or trace id was found in the places searched. Handled messages are " +
  "not stored.";

/** Returns a line for each kind of place that was searched, with the number of messages read. */
export function searchedLines({ searched }: FindResult): string[] {
  return groupBy(searched, ({ kind }) => kind).map((places) => {
    const examined = places.reduce((sum, place) => sum + place.examined, 0);
    return `${describePlaces(places)}: ${counted(examined)}`;
  });
}

/** Returns a line for each kind of place that was not fully searched, with the reason. */
export function gapLines({ gaps }: FindResult): string[] {
  return groupBy(gaps, ({ kind, text }) => `${kind} ${text}`)
    .map((places) => `${describePlaces(places)}: ${places[0]!.text}`);
}

function groupBy<T>(items: readonly T[], keyOf: (item: T) => string): T[][] {
  return [...new Set(items.map(keyOf))].map((key) => items.filter((item) => keyOf(item) === key));
}

/** Names places of one kind. `queue` is null for timers and handlers, which span all queues. */
function describePlaces(places: readonly Place[]): string {
  const { kind, queue } = places[0]!;
  if (queue === null) return `the ${PLACE_NOUNS[kind]}`;
  const names = places.slice(0, MAX_NAMES).map((place) => `'${place.queue}'`).join(", ");
  const more = places.length > MAX_NAMES ? ` and ${number(places.length - MAX_NAMES)} more` : "";
  return `the ${PLACE_NOUNS[kind]}${places.length > 1 ? "s" : ""} ${names}${more}`;
}
