/**
 * Parses a request to `POST /plan`: which messages it selects, and what to do with them. It selects
 * by a filter (`where`) or by _refs_, each of which identifies a message.
 *
 * @module
 */

import type { Context } from "hono";
import { HTTPException } from "hono/http-exception";
import { TRIAL_SIZE } from "./plans.ts";
import { placeOf, refFilter } from "./reading.ts";
import type { MessageLocation, Site } from "./site.ts";

/** What a plan does. The last three apply to dead letters. */
export type Operation =
  | { readonly kind: "runSchedule" | "sendTimers" | "dropTimers" }
  | { readonly kind: "redrive" | "drop" }
  | { readonly kind: "edit"; readonly text: string; readonly whole: boolean };

/** The messages that the query selects. `ref` is empty unless it names one message. */
export interface Selection {
  readonly queue: string;
  readonly where: string;
  readonly ref: string;
}

/** The messages that a plan covers, once the form has narrowed the selection. */
export interface Scope {
  /** If this is empty, the filter alone selects the messages. */
  readonly refs: string[];
  readonly where: string;
  /** A trial limits the operation to the first few messages. */
  readonly isTrial: boolean;
  /** `Infinity` means no limit. */
  readonly max: number;
}

/** Reads which messages the request selects: one by `ref`, or all that match `where`. */
export function readSelection(c: Context, site: Site): Selection {
  const { where = "", ref } = c.req.query();
  // `refFilter` throws for an empty or malformed `ref`. Without this check, an empty `ref` would
  // widen the selection from one message to all that match.
  if (ref !== undefined) refFilter(ref);
  return { queue: placeOf(c, site).queue, where, ref: ref ?? "" };
}

/** Narrows the selection to the rows that the user has ticked (`picked`), and to a trial. */
export function readScope(
  c: Context,
  site: Site,
  form: URLSearchParams,
  selection: Selection,
): Scope {
  const namedRefs = selection.ref === "" ? [] : [selection.ref];
  const isPicked = c.req.query("picked") === "true";
  const refs = isPicked ? readTickedRefs(form, placeOf(c, site)) : namedRefs;
  const where = refs.length === 0 ? selection.where : `ref:${[...new Set(refs)].join(",")}`;
  const isTrial = form.get("trial") === "true";
  const max = Math.min(refs.length || Infinity, isTrial ? TRIAL_SIZE : Infinity);
  return { refs, where, isTrial, max };
}

/** Reads the form's action. The action "now" runs a schedule, or sends timers, ahead of time. */
export function readOperation(
  c: Context,
  site: Site,
  form: URLSearchParams,
  { ref }: Selection,
): Operation {
  const action = form.get("action");
  if (c.req.query("schedule") !== undefined) {
    return action === "now" ? { kind: "runSchedule" } : throwInvalidAction("'now'");
  }
  if (placeOf(c, site).timers) {
    if (action === "now") return { kind: "sendTimers" };
    if (action === "drop") return { kind: "dropTimers" };
    return throwInvalidAction("'now' or 'drop'");
  }
  if (action === "redrive" || action === "drop") return { kind: action };
  if (action !== "edit") return throwInvalidAction("'redrive', 'drop' or 'edit'");
  const whole = form.get("whole") === "true" && ref !== "";
  return { kind: "edit", text: form.get("text") ?? "", whole };
}

function throwInvalidAction(choices: string): never {
  throw new HTTPException(400, { message: `Cannot create a plan: the action must be ${choices}.` });
}

/** Returns the ticked rows' refs. Throws if there are none, since no refs would select all. */
function readTickedRefs(form: URLSearchParams, place: MessageLocation): string[] {
  const refs = form.getAll("ref");
  refs.forEach(refFilter);
  if (refs.length > 0) return refs;
  throw new HTTPException(400, {
    message: `Cannot create a plan: no ${
      place.timers ? "timer" : "dead letter"
    } is selected. Go back and select at least one.`,
  });
}
