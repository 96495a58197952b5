/**
 * The inspector's routes that change dead letters, timers and schedules. _Timers_ are delayed
 * messages that wait in the _companion_, an optional database alongside the broker.
 *
 * Except for removing a schedule, each change goes through a _plan_, which previews its effect. A
 * request selects messages by a filter (`where`) or by _refs_, each of which identifies a message.
 *
 * 1. `GET /edit` shows the editor, if the user wants to change the data first.
 * 2. `POST /plan` creates the plan and stores it in `site.plans`.
 * 3. `GET /job` shows the plan, later its progress, and finally its report. Despite its name, this
 *    route does not show a job of `@bq/core/jobs`.
 * 4. `POST /apply` starts the plan in the background, and `POST /stop` aborts it.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core";
import type { Schedule } from "@bq/core/companion";
import {
  locationOf,
  type Plan,
  planDrop,
  planRedrive,
  planRunSchedule,
  planSendTimers,
} from "@bq/core/operations";
import type { Context, Hono, MiddlewareHandler } from "hono";
import { HTTPException } from "hono/http-exception";
import { withExactNumbers } from "../text/exact_numbers.ts";
import { planMaskedEdit } from "./edit_plan.ts";
import { readForm } from "./form.ts";
import { selectsOnlyJobs } from "./job_selection.ts";
import { beforeChange, duringChange } from "./outage.ts";
import { readOperation, readScope, readSelection } from "./plan_request.ts";
import { findWithoutReceiving } from "./reading.ts";
import type { Site } from "./site.ts";
import { fatesOf, warnOfTrialFailures } from "./trial.ts";
import { editableText, editPage } from "./views/edit.ts";
import type { Html } from "./views/format.ts";
import { scheduleRemovedPage } from "./views/outcome.ts";
import { planPage, type RefusedTarget } from "./views/plan.ts";
import { removalPage } from "./views/schedules.ts";

/** Creates middleware that responds with 403 unless the `write` option is set. */
export function requireWrite(site: Site): MiddlewareHandler {
  return (_, next) => {
    if (site.options.write === true) return next();
    const message = "Cannot change anything: this inspector is read-only. " +
      "Start it with --write, or mount it with 'write: true'.";
    throw new HTTPException(403, { message });
  };
}

/**
 * Returns a signal for creating a plan. It aborts if the request is aborted before `end` is called.
 * The request's own signal is unsuitable, because the plan is applied after the request finishes.
 */
export function createPlanningSignal(c: Context): { readonly signal: AbortSignal; end(): void } {
  const controller = new AbortController();
  const abort = (): void => controller.abort();
  c.req.raw.signal.addEventListener("abort", abort);
  return {
    signal: controller.signal,
    end: () => c.req.raw.signal.removeEventListener("abort", abort),
  };
}

/** Adds the routes described above. They respond with 403 unless the `write` option is set. */
export function addPlanRoutes(app: Hono, site: Site): void {
  const requireWriteOption = requireWrite(site);

  app.get("/edit", requireWriteOption, async (c) => {
    const selection = readSelection(c, site);
    const { queue, ref } = selection;
    const message = ref === ""
      ? null
      : await findWithoutReceiving(site, { queue, dead: true }, ref);
    // The editor shows a single message's data in full. For several messages, or data that is too
    // large, `text` is null, and the editor starts with an empty JSON merge patch instead.
    const text = editableText(message?.data ? withExactNumbers(message.data, message.body) : null);
    return c.html(editPage(site, { ...selection, whole: text !== null, text: text ?? "{\n  \n}" }));
  });

  app.post("/plan", requireWriteOption, async (c) => {
    const selection = readSelection(c, site);
    const { queue, ref } = selection;
    const form = await readForm(c);
    const { refs, where, isTrial, max } = readScope(c, site, form, selection);
    const requestedTarget = form.get("to")?.trim();
    const deadLetterQueue = site.nameOf({ queue, dead: true });
    if (requestedTarget === deadLetterQueue) {
      const problem = `These messages are already in '${deadLetterQueue}'. Enter another queue.`;
      return refuseTarget(c, site, { name: requestedTarget, problem });
    }
    const toQueue = requestedTarget ? site.requireAllowedQueue(requestedTarget) : undefined;

    await site.connect();

    const operation = readOperation(c, site, form, selection);
    const planning = createPlanningSignal(c);
    const { signal } = planning;
    const targetOptions = { toQueue, everyGroup: form.get("everyGroup") === "true" };
    const scanOptions = {
      where,
      // Allows a broker that cannot peek to browse the messages by receiving them.
      receive: true,
      signal,
      max,
      ...(refs.length > 0 && { refs }),
    };
    let plan: Plan;
    let change: Html | "" = "";
    let hasOnlyJobs = false;
    try {
      const browsesDeadLetters = ["redrive", "drop", "edit"].includes(operation.kind);
      if (browsesDeadLetters) await site.waitForOwnPlans({ queue, dead: true });
      switch (operation.kind) {
        case "runSchedule": {
          const { name } = await requireSchedule(c, site);
          plan = await planRunSchedule(site.bq, name, { signal });
          break;
        }
        case "sendTimers":
          plan = await planSendTimers(site.bq, queue, { where, max, signal });
          break;
        case "dropTimers":
          plan = await site.planDropTimers(queue, { where, max, signal });
          break;
        case "redrive":
          plan = await planRedrive(site.bq, deadLetterQueue, { ...scanOptions, ...targetOptions });
          hasOnlyJobs = await selectsOnlyJobs(site, plan, { queue, where, signal });
          break;
        case "drop":
          plan = await planDrop(site.bq, deadLetterQueue, scanOptions);
          break;
        case "edit":
          ({ plan, change } = await planMaskedEdit(site, deadLetterQueue, operation, {
            ...scanOptions,
            ...targetOptions,
          }));
          break;
      }
    } catch (error) {
      if (toQueue !== undefined && isInvalidTargetError(error)) {
        const problem = "This is not a valid queue name. Enter another queue.";
        return refuseTarget(c, site, { name: toQueue, problem });
      }
      // If the edited data was rejected, show the editor again with the user's text and the reason.
      if (operation.kind !== "edit" || !isInvalidDataError(error)) throw error;
      const { whole, text } = operation;
      return c.html(editPage(site, { ...selection, whole, text, problem: error.message }), 400);
    } finally {
      planning.end();
    }
    const { id } = site.plans.add({
      plan,
      queue,
      where,
      change,
      // The plan's page can resubmit this request. Omit `trial`, so that it can plan the rest.
      request: { query: c.req.query(), form: [...form].filter(([name]) => name !== "trial") },
      picked: ref === "" ? refs.length : 0,
      isTrial,
      hasOnlyJobs,
      // A message that fails again gets a new ref, so a selection by refs cannot include it.
      trialWarning: refs.length > 0
        ? undefined
        : await warnOfTrialFailures(site, c.req.query("afterTrial"), { plan, where }),
    });
    return c.redirect(site.link("job", { id }), 303);
  });

  app.get("/job", requireWriteOption, async (c) => {
    const trackedPlan = site.plans.get(c.req.query("id") ?? "");
    // After a trial of anything but a drop, look up what has happened to each message (its "fate").
    const showsFates = trackedPlan.isTrial && trackedPlan.report !== undefined &&
      trackedPlan.plan.action !== "drop";
    return c.html(planPage(site, trackedPlan, showsFates ? await fatesOf(site, trackedPlan) : []));
  });

  app.post("/apply", requireWriteOption, async (c) => {
    const trackedPlan = site.plans.get(c.req.query("id") ?? "");
    const rateText = (await readForm(c)).get("rate")?.trim();
    const rate = rateText ? Number(rateText) : undefined;
    if (rate !== undefined && !(rate > 0 && Number.isFinite(rate))) {
      throw new HTTPException(400, {
        message: "Cannot start this plan: the rate must be a number above 0.",
      });
    }
    site.plans.start(trackedPlan, rate);
    // The plan is about to remove these messages, so their cached copies must not be shown again.
    // A plan names only the messages of its sample.
    const { sample, count } = trackedPlan.plan;
    if (count > sample.length) site.forgetAll();
    for (const message of sample) site.forget(message);
    site.cachedPages.clear();
    return c.redirect(site.link("job", { id: trackedPlan.id }), 303);
  });

  app.get("/unschedule", requireWriteOption, async (c) => {
    const removed = site.removedSchedules.get(c.req.query("schedule") ?? "");
    if (removed && c.req.query("removed") === "true") {
      return c.html(scheduleRemovedPage(site, removed));
    }
    const schedule = await beforeChange("remove the schedule", requireSchedule(c, site));
    return c.html(removalPage(site, schedule, locationOf(site.bq)));
  });

  app.post("/unschedule", requireWriteOption, async (c) => {
    const name = c.req.query("schedule") ?? "";
    // A double click sends two requests, and the browser shows the answer to the second. So accept
    // a schedule that has just been removed, and record the removal before it can be observed.
    const schedule = await beforeChange("remove the schedule", findSchedule(site, name));
    if (schedule !== undefined) {
      site.removedSchedules.set(name, schedule);
      await duringChange("remove the schedule", site.bq.unschedule(name));
    } else if (site.removedSchedules.get(name) === undefined) throwUnknownSchedule(name);
    return c.redirect(site.link("unschedule", { schedule: name, removed: true }), 303);
  });

  app.post("/stop", requireWriteOption, (c) => {
    const trackedPlan = site.plans.get(c.req.query("id") ?? "");
    // `progress` is set once the plan has started. Before that, there is nothing to stop.
    if (trackedPlan.progress !== undefined) trackedPlan.stop.abort();
    return c.redirect(site.link("job", { id: trackedPlan.id }), 303);
  });
}

/** Loads a schedule. Only this inspector's queues are considered. */
async function findSchedule(site: Site, name: string): Promise<Schedule | undefined> {
  return (await site.schedules()).find((candidate) => candidate.name === name);
}

async function requireSchedule(c: Context, site: Site): Promise<Schedule> {
  const name = c.req.query("schedule") ?? "";
  return await findSchedule(site, name) ?? throwUnknownSchedule(name);
}

function throwUnknownSchedule(name: string): never {
  throw new HTTPException(404, { message: `Cannot find the schedule '${name}'.` });
}

/**
 * Shows the plan from which the user asked for another target again, with the problem in its form.
 * If that plan has expired or started, it has no form any more, so this throws HTTP 400.
 */
function refuseTarget(c: Context, site: Site, target: RefusedTarget): Response | Promise<Response> {
  const previous = site.plans.find(c.req.query("id") ?? "");
  if (previous === undefined || previous.progress !== undefined) {
    throw new HTTPException(400, { message: `Cannot plan with this target. ${target.problem}` });
  }
  return c.html(planPage(site, previous, [], target), 400);
}

function isInvalidTargetError(error: unknown): boolean {
  return error instanceof BabelQueueError && error.code === "invalid_option" &&
    error.message.includes("'toQueue'");
}

function isInvalidDataError(error: unknown): error is BabelQueueError {
  return error instanceof BabelQueueError &&
    ["invalid_data", "invalid_payload"].includes(error.code);
}
