/**
 * Describes which _places_ a trace search covered and missed, for the commands and the inspector. A
 * place is a queue, a dead-letter queue, the timers or the running handlers.
 *
 * @module
 */

import type { FindResult, PlaceKind, SearchedPlace } from "@bq/core/operations";
import { counted, number } from "./words.ts";

type Place = Pick<SearchedPlace, "kind" | "queue">;

/** A search's result. Only the inspector also looks for a job in the outbox. */
export interface SearchResult extends FindResult {
  /** Why the outbox was not searched, if a job with the id may be waiting there. */
  readonly outboxGap?: string | undefined;
}

/** Maximum number of queues named on one line. */
const MAX_NAMES = 8;

const PLACE_NOUNS: Readonly<Record<PlaceKind, string>> = {
  timers: "timers",
  queue: "queue",
  handlers: "running handlers",
  deadLetters: "dead-letter queue",
};

const UUID = /^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i;

/** The start of a UUID, or an id that a list has shortened with an ellipsis. */
const PARTIAL_ID = /^[0-9a-f]{8}(?:-[0-9a-f-]{0,26})?$|…|\.{3}/i;

/** The heading of a page that an outage of the companion has left without a result. */
export const COMPANION_DOWN: string = "The companion store cannot be reached";

/** Removes the quotes, and any comma after them, from an id that was copied from a log or JSON. */
export function withoutQuotes(id: string): string {
  return /^["'`“‘](.+)["'`”’],?$/.exec(id)?.[1] ?? id;
}

/** Returns the ids to search for. Some tools print an id in quotes, or a UUID in upper case. */
export function spellingsOf(id: string): string[] {
  const bareId = withoutQuotes(id);
  const otherCases = UUID.test(bareId) ? [bareId.toLowerCase(), bareId.toUpperCase()] : [];
  return [...new Set([id, bareId, ...otherCases])];
}

/** Explains a search without matches. Only a complete search suggests a handled message. */
export function noMatchWords(
  id: string,
  { gaps, outboxGap }: SearchResult,
): { title: string; text: string } {
  const notFound = "No message with this id or trace id was found in the places searched.";
  if (gaps.some(({ reason }) => reason === "companionDown")) {
    const text = "The search is incomplete: the message may be a timer, a job or in a running " +
      "handler. Search again when the companion is back.";
    return { title: COMPANION_DOWN, text };
  }
  if (outboxGap !== undefined) {
    const text = `${notFound} It may be a job that waits in the outbox, which was not searched.`;
    return { title: "The search is incomplete", text };
  }
  if (PARTIAL_ID.test(withoutQuotes(id))) {
    const text = "This looks like part of an id, and a search matches only whole ids. Open the " +
      "message to copy its whole id.";
    return { title: "Enter the whole id", text };
  }
  return gaps.some(({ reason }) => reason !== "noCompanion")
    ? { title: "The search is incomplete", text: `${notFound} It may be in one of the others.` }
    : { title: "Nothing found", text: `${notFound} Handled messages are not stored.` };
}

/** Returns a line for each kind of place that was searched, with the number of messages read. */
export function searchedLines({ searched }: FindResult): string[] {
  return groupBy(searched, ({ kind }) => kind).map((places) => {
    const examined = places.reduce((sum, place) => sum + place.examined, 0);
    return `${describePlaces(places)}: ${counted(examined)}`;
  });
}

/** Returns a line for each kind of place that was not fully searched, with the reason. */
export function gapLines({ gaps, outboxGap }: SearchResult): string[] {
  const lines = groupBy(gaps, ({ kind, text }) => `${kind} ${text}`)
    .map((places) => `${describePlaces(places)}: ${places[0]!.text}`);
  return outboxGap === undefined ? lines : [...lines, `the outbox: ${outboxGap}`];
}

function groupBy<T>(items: readonly T[], keyOf: (item: T) => string): T[][] {
  return [...new Set(items.map(keyOf))].map((key) => items.filter((item) => keyOf(item) === key));
}

/**
 * Names places of one kind. `queue` is null for timers and handlers, which span all queues,
 * and for the queues that a broker cannot list.
 */
function describePlaces(places: readonly Place[]): string {
  const { kind, queue } = places[0]!;
  if (queue === null) return kind === "queue" ? "all other queues" : `the ${PLACE_NOUNS[kind]}`;
  const names = places.slice(0, MAX_NAMES).map((place) => `'${place.queue}'`).join(", ");
  const more = places.length > MAX_NAMES ? ` and ${number(places.length - MAX_NAMES)} more` : "";
  return `the ${PLACE_NOUNS[kind]}${places.length > 1 ? "s" : ""} ${names}${more}`;
}
