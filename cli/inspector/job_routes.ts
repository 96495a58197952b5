/**
 * The routes of jobs: their list, the page of one, retries and cancels.
 *
 * @module
 */

import {
  cancelJob,
  findJob,
  hasCompanion,
  type JobDetails,
  listJobs,
  planRetryJobs,
  searchJobs,
} from "@bq/core/operations";
import type { Context, Hono } from "hono";
import { HTTPException } from "hono/http-exception";
import { withCompanionHint } from "../text/companion_hint.ts";
import { isUnfinished, JOB_STATES, NO_RECORD } from "../text/job_words.ts";
import { type RetryScope, TRIAL_SIZE } from "./plans.ts";
import type { Site } from "./site.ts";
import { jobSearchPage, jobsPage, jobsWithoutCompanion } from "./views/job_list.ts";
import { retryConsentPage, retryOrigin } from "./views/job_retry.ts";
import { cancelPage, jobStatusPage } from "./views/job_status.ts";
import { PAGE_SIZE } from "./views/pager.ts";
import { planningOf, writableOn } from "./writing.ts";

/** Adds the pages. Without `write`, those of a retry and a cancel are refused. */
export function addJobRoutes(app: Hono, site: Site): void {
  const { bq, options: { queues } } = site;

  app.get("/jobs", async (c) => {
    if (!hasCompanion(bq)) return c.html(jobsWithoutCompanion(site));
    if (c.req.query("id") !== undefined) return c.html(jobStatusPage(site, await jobOf(c, site)));
    const [named, urn, after] = ["state", "urn", "after"].map((name) =>
      c.req.query(name)?.trim() || undefined
    );
    const options = { queues, urn, signal: c.req.raw.signal };
    if (named === undefined && after === undefined) {
      return c.html(jobsPage(site, await listJobs(bq, options), urn, c.req.query("page")));
    }
    const state = JOB_STATES.find((one) => one === named);
    if (state === undefined) {
      const message = `Cannot list jobs: the state must be one of ${JOB_STATES.join(", ")}.`;
      throw new HTTPException(400, { message });
    }
    const found = await searchJobs(bq, state, { ...options, after, max: PAGE_SIZE });
    return c.html(jobSearchPage(site, found, { state, urn, after }));
  });

  app.get("/retry", writableOn(site), async (c) => {
    const scope = await retryScopeOf(c, site);
    if (site.receiveWarning !== undefined) {
      return c.html(retryConsentPage(site, scope, site.receiveWarning));
    }
    return c.redirect(retryOrigin(site, scope).href, 303);
  });

  app.post("/retry", writableOn(site), async (c) => {
    const scope = await retryScopeOf(c, site);
    const form = new URLSearchParams(await c.req.text());
    const isTrial = scope.id === undefined && form.get("trial") === "true";
    const max = isTrial ? TRIAL_SIZE : undefined;
    const selection = scope.id === undefined ? { ...scope, urn: scope.urn ?? "*", max } : scope;
    await site.connect();
    const { signal, end } = planningOf(c);
    const plan = await planRetryJobs(bq, { ...selection, queues, receive: true, signal }).finally(
      end,
    );
    const kept = site.plans.add({
      plan,
      retryOf: scope,
      queue: scope.queue ?? Object.keys(plan.targets)[0] ?? bq.internals.queue,
      where: scope.where ?? "",
      change: "",
      request: { query: c.req.query(), form: [] },
      picked: 0,
      isTrial,
    });
    return c.redirect(site.link("job", { id: kept.id }), 303);
  });

  app.get("/cancel", writableOn(site), async (c) => {
    const job = await jobOf(c, site);
    await cancelJob(bq, job.id, { queues, dryRun: true });
    if (isUnfinished(job)) return c.html(cancelPage(site, job));
    return c.redirect(site.link("jobs", { id: job.id }), 303);
  });

  app.post("/cancel", writableOn(site), async (c) => {
    const { id } = await jobOf(c, site);
    await cancelJob(bq, id, { queues });
    return c.redirect(site.link("jobs", { id }), 303);
  });
}

/** A request with an id means only that job, whatever else it says, because `authorize` may have checked only the id. */
async function retryScopeOf(c: Context, site: Site): Promise<RetryScope> {
  if (c.req.query("id") === undefined && c.req.query("all") === "true") {
    const { urn, queue, where } = c.req.query();
    return {
      urn: urn?.trim() || undefined,
      queue: queue === undefined ? undefined : site.allowed(queue),
      where: where?.trim() || undefined,
    };
  }
  const { id } = await jobOf(c, site);
  return { id };
}

/** The job that a request means, among those of the queues that this inspector may open. */
async function jobOf(c: Context, site: Site): Promise<JobDetails> {
  const { bq, options: { queues } } = site;
  const id = c.req.query("id");
  if (!id) throw new HTTPException(400, { message: "Cannot find a job: no id is given." });
  const job = await findJob(bq, id, { queues, signal: c.req.raw.signal });
  if (job !== undefined) return job;
  const message = withCompanionHint(site, `Cannot find the job '${id}': ${NO_RECORD}.`);
  throw new HTTPException(404, { message });
}
