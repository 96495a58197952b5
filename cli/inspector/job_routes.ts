/**
 * The inspector's routes that list, show, retry and cancel jobs. A _job_ is a message whose state
 * is recorded in the _companion_, a database alongside the broker.
 *
 * @module
 */

import {
  cancelJob,
  hasCompanion,
  type JobDetails,
  listJobs,
  planRetryJobs,
  searchJobs,
} from "@bq/core/operations";
import type { Context, Hono } from "hono";
import { HTTPException } from "hono/http-exception";
import { withCompanionHint } from "../text/companion_hint.ts";
import { isUnfinished, JOB_STATES, MAY_BE_IN_OUTBOX, NO_RECORD } from "../text/job_words.ts";
import { readForm } from "./form.ts";
import { findJobForPage } from "./job_lookup.ts";
import { beforeChange, duringChange } from "./outage.ts";
import { type RetryScope, TRIAL_SIZE } from "./plans.ts";
import type { Site } from "./site.ts";
import { warnOfTrialFailures } from "./trial.ts";
import { jobSearchPage, jobsPage, jobsWithoutCompanion } from "./views/job_list.ts";
import { retriedJobsUrl, retryConsentPage } from "./views/job_retry.ts";
import { cancelPage, jobStatusPage } from "./views/job_status.ts";
import { lateCancelPage } from "./views/outcome.ts";
import { PAGE_SIZE } from "./views/pager.ts";
import { createPlanningSignal, requireWrite } from "./writing.ts";

/** Adds the job routes. Retry and cancel are refused unless the `write` option is set. */
export function addJobRoutes(app: Hono, site: Site): void {
  const { bq, options: { queues, outbox } } = site;

  app.get("/jobs", async (c) => {
    if (!hasCompanion(bq)) return c.html(jobsWithoutCompanion(site));
    if (c.req.query("id") !== undefined) {
      const readsLargeParts = c.req.query("parts") === "all";
      const job = await requireJob(c, site, readsLargeParts);
      return c.html(jobStatusPage(site, job, c.req.query("page"), readsLargeParts));
    }
    const [stateName, urn, after] = ["state", "urn", "after"].map((name) =>
      c.req.query(name)?.trim() || undefined
    );
    const options = { queues, urn, signal: c.req.raw.signal };
    if (stateName === undefined && after === undefined) {
      return c.html(jobsPage(site, await listJobs(bq, options), urn, c.req.query("page")));
    }
    const state = JOB_STATES.find((candidate) => candidate === stateName);
    if (state === undefined) {
      const message = `Cannot list jobs: the state must be one of ${JOB_STATES.join(", ")}.`;
      throw new HTTPException(400, { message });
    }
    const searchResult = await searchJobs(bq, state, { ...options, after, max: PAGE_SIZE });
    return c.html(jobSearchPage(site, searchResult, { state, urn, after }));
  });

  // Planning a retry browses dead letters. If that has side effects on this broker, ask first.
  // Otherwise there is nothing to confirm, so redirect to the job or to the list of failed jobs.
  app.get("/retry", requireWrite(site), async (c) => {
    const scope = await readRetryScope(c, site);
    if (site.receiveWarning !== undefined) {
      return c.html(retryConsentPage(site, scope, site.receiveWarning));
    }
    return c.redirect(retriedJobsUrl(site, scope), 303);
  });

  // Only creates the plan (a preview). `writing.ts` shows it at `/job` and applies it at `/apply`.
  app.post("/retry", requireWrite(site), async (c) => {
    const scope = await readRetryScope(c, site);
    const form = await readForm(c);
    // A trial retries only the first few matching jobs, so that the user can check the outcome.
    const isTrial = scope.id === undefined && form.get("trial") === "true";
    const limit = isTrial ? { max: TRIAL_SIZE, countParts: true } : {};
    const selection = scope.id === undefined
      ? { ...scope, urn: scope.urn ?? "*", ...limit }
      : scope;
    await site.connect();
    // The plan outlives this request, so the request can abort `signal` only until `end` runs.
    const { signal, end } = createPlanningSignal(c);
    const plan = await planRetryJobs(bq, { ...selection, queues, receive: true, signal }).finally(
      end,
    );
    const where = scope.where ?? "";
    const tracked = site.plans.add({
      plan,
      retryOf: scope,
      queue: scope.queue ?? Object.keys(plan.targets)[0] ?? bq.internals.queue,
      where,
      change: "",
      request: { query: c.req.query(), form: [] },
      picked: 0,
      isTrial,
      trialWarning: await warnOfTrialFailures(site, c.req.query("afterTrial"), { plan, where }),
    });
    return c.redirect(site.link("job", { id: tracked.id }), 303);
  });

  app.get("/cancel", requireWrite(site), async (c) => {
    const job = await beforeChange("cancel the job", requireJobToCancel(c, site));
    // The dry run throws if an unfinished part of the job is in a queue outside `queues`.
    await beforeChange("cancel the job", cancelJob(bq, job.id, { queues, dryRun: true }));
    if (isUnfinished(job)) return c.html(cancelPage(site, job));
    if (job.state !== "cancelled") return c.html(lateCancelPage(site, job));
    return c.redirect(site.link("jobs", { id: job.id }), 303);
  });

  app.post("/cancel", requireWrite(site), async (c) => {
    const { id } = await beforeChange("cancel the job", requireJobToCancel(c, site));
    const isCancelled = await duringChange("cancel the job", cancelJob(bq, id, { queues, outbox }));
    // If the job had finished, `GET /cancel` says so.
    return c.redirect(site.link(isCancelled ? "jobs" : "cancel", { id }), 303);
  });
}

/**
 * Reads which jobs to retry: the job `id`, or with `all=true` those that match the filters. An id
 * overrides all other parameters, because the option `authorize` may have checked only the id.
 */
async function readRetryScope(c: Context, site: Site): Promise<RetryScope> {
  if (c.req.query("id") === undefined && c.req.query("all") === "true") {
    const { urn, queue, where } = c.req.query();
    return {
      urn: urn?.trim() || undefined,
      queue: queue === undefined ? undefined : site.requireAllowedQueue(queue),
      where: where?.trim() || undefined,
    };
  }
  const { id } = await requireJob(c, site);
  return { id };
}

/** Like `requireJob`, but throws if a newer job with that id may be in an unreadable outbox. */
async function requireJobToCancel(c: Context, site: Site): Promise<JobDetails> {
  const job = await requireJob(c, site);
  if (job.outboxError) throw job.outboxError;
  return job;
}

/** Loads the job that the request's `id` names. Only this inspector's queues are considered. */
async function requireJob(
  c: Context,
  site: Site,
  readsLargeParts: boolean = false,
): Promise<JobDetails> {
  const id = c.req.query("id");
  if (!id) throw new HTTPException(400, { message: "Cannot find a job: no id was given." });
  const job = await findJobForPage(site, id, c.req.raw.signal, readsLargeParts);
  if (job !== undefined) return job;
  const outboxHint = site.options.outbox
    ? ""
    : ` ${MAY_BE_IN_OUTBOX} in the inspector's options, or in the config of 'bq serve'.`;
  const message = withCompanionHint(
    site,
    `Cannot find the job '${id}': ${NO_RECORD}.${outboxHint}`,
  );
  throw new HTTPException(404, { message });
}
