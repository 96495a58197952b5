/**
 * Acts as the long run's application. It uploads each document, cancels or erases it if that is its
 * fate, and checks its outcome before the job's record expires.
 *
 * The application's own table, `documents`, says which transactions have committed.
 *
 * @module
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import type { JobStatus } from "@bq/core/jobs";
import { pgExecutor } from "@bq/core/sql";
import type { Ledger } from "../ledger.ts";
import {
  DOCUMENT,
  documentOf,
  fateOf,
  idOf,
  pagesOf,
  queueOf,
  type Service,
  textOf,
} from "./service.ts";

export const ENDINGS = ["done", "cancelled", "erased", "dead-lettered"] as const;
/** `wrong` means that a check has failed, and that there is a finding. */
export type Outcome = typeof ENDINGS[number] | "rolled back" | "wrong";

/** A step normally takes seconds. This is only a margin for outages and a busy machine. */
const STEP_TIMEOUT_MS = 300_000;
const POLL_MS = 500;
/** The time for a `COMMIT` whose connection has broken to take effect or not. */
const COMMIT_IN_DOUBT_MS = 10_000;

/** Repeats `step` until it neither returns false nor rejects, as it does while a server is down. */
export async function persist<T>(
  what: string,
  step: () => T | false | Promise<T | false>,
  signal?: AbortSignal,
): Promise<T> {
  const deadlineMs = Date.now() + STEP_TIMEOUT_MS;
  let lastError: unknown = "none";
  while (Date.now() < deadlineMs && !signal?.aborted) {
    try {
      const value = await step();
      if (value !== false) return value;
    } catch (error) {
      lastError = error;
    }
    await systemClock.sleep(POLL_MS);
  }
  throw new Error(`Gave up waiting until ${what}; the last error was: ${lastError}`);
}

export class Documents {
  readonly outcomes: Map<number, Outcome> = new Map();
  /** The ids in the dead-letter queues, as `Stores` has read them. */
  readonly deadLetterIds: Set<string> = new Set();
  readonly #service: Service;
  readonly #ledger: Ledger;
  readonly #report: (finding: string) => void;
  readonly #stop: AbortController = new AbortController();

  constructor(service: Service, ledger: Ledger, report: (finding: string) => void) {
    this.#service = service;
    this.#ledger = ledger;
    this.#report = report;
  }

  /** The number of uploaded documents that have no outcome yet. */
  get openCount(): number {
    return this.#ledger.published - this.outcomes.size;
  }

  async createTables(): Promise<void> {
    await this.#service.store.migrate();
    await this.#service.pool.query("CREATE TABLE documents (n int PRIMARY KEY)");
  }

  serialsWith(outcome: Outcome): number[] {
    return [...this.outcomes.keys()].filter((n) => this.outcomes.get(n) === outcome);
  }

  /** Uploads the next document, and follows it in the background until it has an outcome. */
  upload(): void {
    const n = this.#ledger.published++;
    this.#follow(n).catch((error): Outcome => {
      if (!this.#stop.signal.aborted) this.#report(`${idOf(n)} (${fateOf(n)}): ${error.message}`);
      return "wrong";
    }).then((outcome) => this.outcomes.set(n, outcome));
  }

  /** Stops following the open documents. */
  abandon(): void {
    this.#stop.abort();
  }

  /** Compares the outcomes with the table and the ledger, and returns the number of commits. */
  async audit(): Promise<number> {
    const { rows } = await this.#service.pool.query("SELECT n FROM documents");
    const committed = new Set<number>(rows.map(({ n }: { n: number }) => n));
    const ended = new Set(ENDINGS.flatMap((ending) => this.serialsWith(ending)));
    const serialsOf = (kind: "split" | "call" | "join") => this.#ledger.of(kind).map(({ n }) => n);
    const handled = new Set([...serialsOf("split"), ...serialsOf("call"), ...serialsOf("join")]);
    const done = new Set(this.serialsWith("done"));
    const checks = {
      "committed, but did not end": committed.difference(ended),
      "ended, but was not committed": ended.difference(committed),
      "ran, but was not committed": handled.difference(committed),
      "done without its handler": done.difference(new Set(serialsOf("join"))),
      "done and dead-lettered": [...done].filter((n) => this.deadLetterIds.has(idOf(n))),
    };
    for (const [what, [...serials]] of Object.entries(checks)) {
      if (serials.length > 0) this.#report(`${what}: ${serials}`);
    }
    // A message that was delivered again after the erasure must not have brought anything back.
    for (const n of this.serialsWith("erased")) {
      await this.#assertErased(n).catch((error) => this.#report(`${idOf(n)}: ${error.message}`));
    }
    return committed.size;
  }

  async #follow(n: number): Promise<Outcome> {
    if (!await this.#commit(n)) return "rolled back";
    const { jobs } = this.#service;
    const id = idOf(n);
    const fate = fateOf(n);
    if (fate === "cancelled in mid-work" || fate === "erased in mid-work") {
      const hasCall = () => this.#ledger.of("call").findLast((line) => line.n === n) ?? false;
      await this.#persist("a page has started", hasCall);
    }
    if (fate === "erased in mid-work") {
      await this.#persist("erase() returns true", () => jobs.erase(id));
      await this.#assertErased(n);
      return "erased";
    }
    const isCancelled = fate === "cancelled after the commit" || fate === "cancelled in mid-work";
    if (isCancelled) {
      await this.#persist("cancel() returns", () => jobs.cancel(id).then(() => true));
    }

    const { state, result, error } = await this.#persist("the job has finished", async () => {
      const status = await jobs.status(id);
      if (status && ["done", "failed", "cancelled"].includes(status.state)) return status;
      throw new Error(`its status is ${JSON.stringify(status)}`);
    });
    if (isCancelled && state === "cancelled") return "cancelled";
    // A cancel that comes after the job has finished leaves it done.
    const expectedState = fate === "a page is broken" ? "failed" : "done";
    assert.equal(state, expectedState, `the job is ${state}, with the error: ${error?.message}`);
    if (state === "failed") {
      await this.#persist("it has a dead letter", () => this.deadLetterIds.has(id));
      return "dead-lettered";
    }
    assert.deepEqual(result, pagesOf(documentOf(n)).map(textOf));
    return "done";
  }

  /** Runs a document's transaction, and returns true if it has committed. */
  async #commit(n: number): Promise<boolean> {
    const { jobs, pool } = this.#service;
    await this.#persist("the database is up", () => pool.query("SELECT 1"));
    try {
      await pgExecutor(pool).transaction(async (transaction) => {
        await transaction.execute("INSERT INTO documents VALUES (?)", [n]);
        const options = { messageId: idOf(n), queue: queueOf(n), transaction };
        await jobs.publish(DOCUMENT, documentOf(n), options);
        if (fateOf(n) === "rolled back") throw new Error("the upload is refused");
      });
      return true;
    } catch {
      await systemClock.sleep(COMMIT_IN_DOUBT_MS, this.#stop.signal);
      const lookUp = () => pool.query("SELECT n FROM documents WHERE n = $1", [n]);
      return (await this.#persist("the database is back", lookUp)).rows.length > 0;
    }
  }

  async #assertErased(n: number): Promise<void> {
    const { jobs } = this.#service;
    const statuses = await this.#persist("its records are read", async (): Promise<JobStatus[]> => {
      // A job that was done before the erasure expires as usual.
      const status = await jobs.status(idOf(n));
      return status ? [status, ...await jobs.parts(idOf(n))] : [];
    });
    const remaining = statuses.filter(({ state, result, progress, error }) =>
      !["cancelled", "done"].includes(state) || (result ?? progress ?? error) !== undefined
    );
    assert.deepEqual(remaining, []);
  }

  #persist<T>(what: string, step: () => T | false | Promise<T | false>): Promise<T> {
    return persist(what, step, this.#stop.signal);
  }
}
