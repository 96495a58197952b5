/**
 * Says where a search has looked and where not, in the same words for the terminal and the page.
 *
 * @module
 */

import type { FindResult, PlaceKind, SearchedPlace } from "@bq/core/operations";
import { counted, number } from "./words.ts";

type Place = Pick<SearchedPlace, "kind" | "queue">;

/** The most queues that one line names. */
const MAX_NAMED = 8;

const NOUNS: Readonly<Record<PlaceKind, string>> = {
  timers: "timers",
  queue: "queue",
  handlers: "running handlers",
  deadLetters: "dead-letter queue",
};

/** The likely cause of an empty answer. */
export const NOT_FOUND =
  "No message with this id or trace id is in the places searched. Handled messages are not stored.";

/** One line for each kind of place that was read. */
export function searchedLines({ searched }: FindResult): string[] {
  return grouped(searched, ({ kind }) => kind).map((places) => {
    const examined = places.reduce((sum, place) => sum + place.examined, 0);
    return `${nameOf(places)}: ${counted(examined)}`;
  });
}

/** One line for each kind of place that was not read, with the cause. */
export function gapLines({ gaps }: FindResult): string[] {
  return grouped(gaps, ({ kind, text }) => `${kind} ${text}`)
    .map((places) => `${nameOf(places)}: ${places[0]!.text}`);
}

function grouped<T>(all: readonly T[], keyOf: (one: T) => string): T[][] {
  return [...new Set(all.map(keyOf))].map((key) => all.filter((one) => keyOf(one) === key));
}

function nameOf(places: readonly Place[]): string {
  const { kind, queue } = places[0]!;
  if (queue === null) return `the ${NOUNS[kind]}`;
  const names = places.slice(0, MAX_NAMED).map((place) => `'${place.queue}'`).join(", ");
  const more = places.length > MAX_NAMED ? ` and ${number(places.length - MAX_NAMED)} more` : "";
  return `the ${NOUNS[kind]}${places.length > 1 ? "s" : ""} ${names}${more}`;
}
