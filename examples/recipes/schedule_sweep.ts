/**
 * Runs schedules that customers set at run time. Their rules are rows in PostgreSQL, and one
 * scheduled _sweep_ publishes a job for each rule that is due.
 *
 * Copy this file into your project, and run `MIGRATION` once. Before you adapt it, read "Schedules
 * set at run time" in `docs/guides/recipes.md`.
 *
 * @module
 */

import { type BabelQueue, DependencyError } from "@bq/core";
import type { Jobs } from "@bq/core/jobs";
import { Cron } from "croner";
import pg from "pg";

export const db: pg.Pool = new pg.Pool({ connectionString: "postgres://app@db/shop" });
// Without this listener, a database restart ends the process.
db.on("error", (error) => console.warn(error.message));

export const MIGRATION = `
  CREATE TABLE report_rules (
    id bigserial PRIMARY KEY,
    customer text NOT NULL UNIQUE,
    cron text NOT NULL,
    zone text NOT NULL,
    due_at timestamptz(3)
  );
  CREATE INDEX ON report_rules (due_at)`;

const nextRun = (cron: string, timezone: string): Date | null =>
  new Cron(cron, { timezone }).nextRun();

/**
 * Call this in a request handler. It throws if the rule is invalid. To stop a rule, delete its
 * row.
 */
export async function setRule(
  customer: string,
  cron: string,
  zone: string,
): Promise<void> {
  await db.query(
    `INSERT INTO report_rules (customer, cron, zone, due_at)
     VALUES ($1, $2, $3, $4)
     ON CONFLICT (customer)
     DO UPDATE SET cron = $2, zone = $3, due_at = $4`,
    [customer, cron, zone, nextRun(cron, zone)],
  );
}

/** Publishes a job for each rule that is due, up to 1,000. */
async function sweep(jobs: Jobs): Promise<void> {
  const { rows } = await db.query(
    `SELECT * FROM report_rules WHERE due_at <= $1
     ORDER BY due_at LIMIT 1000`,
    [new Date()],
  ).catch((cause) => {
    throw new DependencyError("cannot read the rules", { cause });
  });
  for (const { id, customer, cron, zone, due_at } of rows) {
    try {
      const atMs = due_at.getTime();
      const once = { messageId: `report-${id}-${atMs}`, restart: false };
      await jobs.publish(
        "urn:babel:reports:send",
        { customer, atMs },
        once,
      );
      // This matches no row if the customer has changed the rule.
      await db.query(
        `UPDATE report_rules SET due_at = $1
         WHERE (id, cron, zone, due_at) = ($2, $3, $4, $5)`,
        [nextRun(cron, zone), id, cron, zone, due_at],
      );
    } catch (error) {
      console.error(`Rule ${id} failed; the next sweep retries.`, error);
    }
  }
}

/** Call this when each instance starts, before `runWorker`. */
export async function startSweep(
  bq: BabelQueue,
  jobs: Jobs,
  everyMs: number = 10_000,
): Promise<void> {
  const SWEEP = "urn:babel:reports:sweep";
  bq.handle(SWEEP, () => sweep(jobs), { queue: "sweeps" });
  await bq.schedule("report-rules", { everyMs }, SWEEP, {}, {
    queue: "sweeps",
  });
}
