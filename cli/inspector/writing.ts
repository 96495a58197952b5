/**
 * The routes that lead to a change: editor, plan, progress and stop.
 *
 * @module
 */

import { BabelQueueError, type JsonObject } from "@bq/core";
import type { Schedule } from "@bq/core/companion";
import {
  locationOf,
  type Plan,
  planDrop,
  planDropTimers,
  planEdit,
  planRedrive,
  planRunSchedule,
  planSendTimers,
} from "@bq/core/operations";
import type { Context, Hono, MiddlewareHandler } from "hono";
import { HTTPException } from "hono/http-exception";
import { changeOf } from "./changes.ts";
import { selectsOnlyJobs } from "./job_selection.ts";
import { TRIAL_SIZE } from "./plans.ts";
import { findWithoutReceiving, placeOf, refFilter } from "./reading.ts";
import type { Place, Site } from "./site.ts";
import { fatesOf } from "./trial.ts";
import { editableText, editPage } from "./views/edit.ts";
import { planPage } from "./views/plan.ts";
import { removalPage } from "./views/schedules.ts";

/** The guard of every route that leads to a change. */
export function writableOn(site: Site): MiddlewareHandler {
  return (_, next) => {
    if (site.options.write === true) return next();
    const message = "Cannot change anything: this inspector is read-only. " +
      "Start it with --write, or mount it with 'write: true'.";
    throw new HTTPException(403, { message });
  };
}

/** A plan outlives its request, so it gets a signal that follows the request only until `end`. */
export function planningOf(c: Context): { readonly signal: AbortSignal; end(): void } {
  const making = new AbortController();
  const abort = (): void => making.abort();
  c.req.raw.signal.addEventListener("abort", abort);
  return { signal: making.signal, end: () => c.req.raw.signal.removeEventListener("abort", abort) };
}

/** Adds the pages that write. Without `write`, each of them is refused. */
export function addWriting(app: Hono, site: Site): void {
  const writable = writableOn(site);

  app.get("/edit", writable, async (c) => {
    const selection = selectionOf(c, site);
    const { queue, ref } = selection;
    const message = ref === ""
      ? null
      : await findWithoutReceiving(site, { queue, dead: true }, ref);
    const text = editableText(message?.data ?? null);
    return c.html(editPage(site, { ...selection, whole: text !== null, text: text ?? "{\n  \n}" }));
  });

  app.post("/plan", writable, async (c) => {
    const selection = selectionOf(c, site);
    const { queue, ref } = selection;
    const form = new URLSearchParams(await c.req.text());
    const refs = c.req.query("picked") === "true"
      ? pickedIn(form, placeOf(c, site))
      : ref === ""
      ? []
      : [ref];
    const where = refs.length === 0 ? selection.where : `ref:${[...new Set(refs)].join(",")}`;
    const isTrial = form.get("trial") === "true";
    const max = Math.min(refs.length || Infinity, isTrial ? TRIAL_SIZE : Infinity);
    const to = form.get("to")?.trim();
    const toQueue = to ? site.allowed(to) : undefined;
    const action = form.get("action");
    const text = form.get("text") ?? "";
    const whole = form.get("whole") === "true" && ref !== "";
    const source = site.nameOf({ queue, dead: true });

    await site.connect();

    const making = planningOf(c);
    const move = { toQueue, everyGroup: form.get("everyGroup") === "true" };
    const look = {
      where,
      receive: true,
      signal: making.signal,
      max,
      ...(refs.length > 0 && { refs }),
    };
    let plan: Plan;
    let hasOnlyJobs = false;
    try {
      if (c.req.query("schedule") !== undefined) {
        if (action !== "now") {
          throw new HTTPException(400, { message: "Cannot plan: the action must be now." });
        }
        const { name } = await scheduleOf(c, site);
        plan = await planRunSchedule(site.bq, name, { signal: making.signal });
      } else if (placeOf(c, site).timers) {
        if (action !== "now" && action !== "drop") {
          throw new HTTPException(400, { message: "Cannot plan: the action must be now or drop." });
        }
        const planOf = action === "now" ? planSendTimers : planDropTimers;
        plan = await planOf(site.bq, queue, { where, max, signal: making.signal });
      } else if (action === "redrive") {
        plan = await planRedrive(site.bq, source, { ...look, ...move });
        hasOnlyJobs = await selectsOnlyJobs(site, plan, { queue, where, signal: making.signal });
      } else if (action === "drop") plan = await planDrop(site.bq, source, look);
      else if (action === "edit") {
        const check = (urn: string, data: JsonObject): unknown => site.options.check?.(urn, data);
        plan = await planEdit(site.bq, source, {
          ...look,
          ...move,
          change: changeOf(text, whole),
          check,
        });
      } else {
        const message = "Cannot plan: the action must be redrive, drop or edit.";
        throw new HTTPException(400, { message });
      }
    } catch (error) {
      if (action !== "edit" || !isRefusedData(error)) throw error;
      return c.html(editPage(site, { ...selection, whole, text, problem: error.message }), 400);
    } finally {
      making.end();
    }
    const { id } = site.plans.add({
      plan,
      queue,
      where,
      change: action === "edit" ? text : "",
      request: { query: c.req.query(), form: [...form].filter(([name]) => name !== "trial") },
      picked: ref === "" ? refs.length : 0,
      isTrial,
      hasOnlyJobs,
    });
    return c.redirect(site.link("job", { id }), 303);
  });

  app.get("/job", writable, async (c) => {
    const tracked = site.plans.get(c.req.query("id") ?? "");
    const hasTried = tracked.isTrial && tracked.report !== undefined &&
      tracked.plan.action !== "drop";
    return c.html(planPage(site, tracked, hasTried ? await fatesOf(site, tracked) : []));
  });

  app.post("/apply", writable, async (c) => {
    const tracked = site.plans.get(c.req.query("id") ?? "");
    const typed = new URLSearchParams(await c.req.text()).get("rate")?.trim();
    const rate = typed ? Number(typed) : undefined;
    if (rate !== undefined && !(rate > 0 && Number.isFinite(rate))) {
      throw new HTTPException(400, { message: "Cannot start: the rate must be a number above 0." });
    }
    site.plans.start(tracked, rate);
    for (const message of tracked.plan.sample) site.forget(message);
    return c.redirect(site.link("job", { id: tracked.id }), 303);
  });

  app.get("/unschedule", writable, async (c) => {
    return c.html(removalPage(site, await scheduleOf(c, site), locationOf(site.bq)));
  });

  app.post("/unschedule", writable, async (c) => {
    await site.bq.unschedule((await scheduleOf(c, site)).name);
    return c.redirect(site.link(""), 303);
  });

  app.post("/stop", writable, (c) => {
    const tracked = site.plans.get(c.req.query("id") ?? "");
    if (tracked.progress !== undefined) tracked.stop.abort();
    return c.redirect(site.link("job", { id: tracked.id }), 303);
  });
}

/** The dead letters or timers that a request means: one by `ref`, or all that match `where`. */
function selectionOf(c: Context, site: Site): { queue: string; where: string; ref: string } {
  const { where = "", ref } = c.req.query();
  // An empty `ref` must not widen one message to all.
  if (ref !== undefined) refFilter(ref);
  return { queue: placeOf(c, site).queue, where, ref: ref ?? "" };
}

/** The schedule that a request means, among those of the queues that this inspector may open. */
async function scheduleOf(c: Context, site: Site): Promise<Schedule> {
  const name = c.req.query("schedule") ?? "";
  const found = (await site.schedules()).find((one) => one.name === name);
  if (found) return found;
  throw new HTTPException(404, { message: `Cannot find the schedule '${name}'.` });
}

/** The rows that were checked. None must not mean all. */
function pickedIn(form: URLSearchParams, place: Place): string[] {
  const refs = form.getAll("ref");
  refs.forEach(refFilter);
  if (refs.length > 0) return refs;
  throw new HTTPException(400, {
    message: `Cannot plan: no ${
      place.timers ? "timer" : "dead letter"
    } is selected. Go back and select some.`,
  });
}

function isRefusedData(error: unknown): error is BabelQueueError {
  return error instanceof BabelQueueError &&
    ["invalid_data", "invalid_payload"].includes(error.code);
}
