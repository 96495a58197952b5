/**
 * The inspector's routes that list workers, and pause or resume queues. Workers report to the
 * _companion_, an optional database alongside the broker, which also stores the pauses.
 *
 * @module
 */

import { hasCompanion, planPause, planResume, workers } from "@bq/core/operations";
import type { Context, Hono } from "hono";
import { html } from "hono/html";
import { HTTPException } from "hono/http-exception";
import { readForm } from "./form.ts";
import { cameFrom } from "./navigation.ts";
import { beforeChange, duringChange } from "./outage.ts";
import { isOutage, type Site } from "./site.ts";
import { SPANS } from "./views/minute_chart.ts";
import { paged } from "./views/pager.ts";
import { pausePage } from "./views/pause.ts";
import { noCompanion, unknownWorkers, workersPage, workList } from "./views/workers.ts";
import { requireWrite } from "./writing.ts";

/** Adds the worker routes. Pause and resume are refused unless the `write` option is set. */
export function addWorkerRoutes(app: Hono, site: Site): void {
  app.get("/workers", async (c) => {
    const queue = c.req.query("queue") && site.requireAllowedQueue(c.req.query("queue"));
    const view = { queue, span: c.req.query("span") === "day" ? "day" : "hour" } as const;
    if (!hasCompanion(site.bq)) return c.html(workersPage(site, view, noCompanion()));
    const { signal } = c.req.raw;
    try {
      // List the queues without per-minute counts, then read the counts only for the visible page.
      const requestedQueues = queue ? [queue] : site.options.queues;
      const allQueues =
        (await workers(site.bq, { queues: requestedQueues, lastMinutes: 0, signal })).queues;
      const linkTo = (page: string): string => site.link("workers", { ...view, page });
      const { items, pager } = paged(allQueues, c.req.query("page"), linkTo);
      const pageQueues = items.map((entry) => entry.queue);
      const activity = await workers(site.bq, {
        queues: pageQueues,
        lastMinutes: SPANS[view.span].minutes,
        signal,
      });
      return c.html(
        workersPage(site, view, html`${workList(site, view, activity, allQueues.length)}${pager}`),
      );
    } catch (error) {
      if (!isOutage(error)) throw error;
      return c.html(workersPage(site, view, unknownWorkers(error as Error)), 503);
    }
  });

  // The GET shows a plan (a preview) for confirmation. The POST plans again and applies the change.
  for (const [action, createPlan] of [["pause", planPause], ["resume", planResume]] as const) {
    const describe = (queue: string | null): string =>
      `${action} ${queue === null ? "all queues" : `'${queue}'`}`;

    app.get(`/${action}`, requireWrite(site), async (c) => {
      const queue = readTargetQueue(c, site);
      const plan = await beforeChange(describe(queue), createPlan(site.bq, queue));
      return c.html(pausePage(site, plan));
    });

    app.post(`/${action}`, requireWrite(site), async (c) => {
      const queue = readTargetQueue(c, site);
      const reason = (await readForm(c)).get("reason")?.trim();
      const pauseDetails = { by: "A user of the inspector", reason: reason || undefined };
      const plan = await beforeChange(
        describe(queue),
        createPlan(site.bq, queue, action === "pause" ? pauseDetails : {}),
      );
      // Do not wait for the workers to confirm: the workers page shows each one's state live.
      await duringChange(describe(queue), plan.apply({ waitMs: 0 }));
      return c.redirect(cameFrom(site, c.req.raw) ?? site.link("workers"), 303);
    });
  }
}

/**
 * Returns the queue to pause or resume, or null for all queues (`all=true`). Throws if neither is
 * given, so that a missing name never means "all", or if the `queues` option excludes the target.
 */
function readTargetQueue(c: Context, site: Site): string | null {
  if (c.req.query("all") !== "true") return site.requireAllowedQueue(c.req.query("queue"));
  if (site.options.queues === undefined) return null;
  const message =
    "Cannot pause or resume all queues: this inspector is restricted to specific queues.";
  throw new HTTPException(403, { message });
}
