/**
 * Implements `schedule()` and `unschedule()` for one client.
 *
 * Each `schedule()` call creates a `Declaration`. Its _review_ ensures that the companion's store
 * has the schedule's record and its next _tick_ (message), and returns when to review again. This
 * file runs the reviews at those times, and retries them when they fail.
 *
 * The first review waits up to 30 s for the store, but fails immediately on a missing table, wrong
 * credentials or a missing permission. Every instance tries to store each tick, so publish plugins
 * run in all of them, in the async context of the `schedule()` call. If another instance stored the
 * tick first, a plugin sees `message.unsent` after `next()`.
 *
 * @module
 */

import { codeOf, messageOf } from "../../../core/thrown.ts";
import { refuseOption } from "../../../internal/util/option_checks.ts";
import { isScheduleName } from "../../../internal/util/tick_meta.ts";
import { sleep } from "../../../internal/util/timeouts.ts";
import { ROOT_CONTEXT, within } from "../../../internal/util/trace_context.ts";
import { isWorkerd } from "../../../internal/util/workerd.ts";
import type { ClientInternals } from "../../../runtime/api/internals.ts";
import type { DeclaredSchedule } from "../../../runtime/delivery/companion_link.ts";
import { isSetupError } from "../sql/sql_faults.ts";
import { KEPT_MS } from "../store/store.ts";
import { Agenda } from "./agenda.ts";
import { Declaration } from "./declaration.ts";
import { readAll, readRecord, readRecords } from "../ticks/record.ts";
import { ignoredOptionsOf } from "./rule.ts";
import { removeTimers, type ScheduleParts, writeRecord } from "./tick_writer.ts";

/** `schedule` waits for the store as long as a publish waits for the broker. */
const START_TIMEOUT_MS = 30_000;
/** The backoff grows by this step with each failed review. `#firstReview` retries at this pace. */
const BACKOFF_STEP_MS = 1_000;
const MAX_BACKOFF_MS = 4_000;

/** Owns the declarations of one client, at most one per name. */
export class Scheduler {
  readonly #parts: ScheduleParts;
  /**
   * All declarations share one agenda, keyed by `this`. On workerd (Cloudflare Workers), a timer
   * dies with the request that set it, so each declaration is the key of its own agenda.
   */
  readonly #agendas: WeakMap<object, Agenda<Declaration>> = new WeakMap();
  readonly #declarations: Map<string, Declaration> = new Map();
  /** The number of consecutive failed reviews. A declaration without failures has no entry. */
  readonly #failureCounts: Map<Declaration, number> = new Map();
  /** The error messages already reported since `#failureCounts` was last empty. */
  readonly #warnedCauses: Set<string> = new Set();
  /** The latest pending `schedule` or `unschedule` call for each name. */
  readonly #lastCalls: Map<string, Promise<unknown>> = new Map();
  #purgedAtMs = -Infinity;

  constructor(parts: ScheduleParts) {
    this.#parts = parts;
  }

  /** Resolves once the next tick is stored. On failure, the previous declaration stays active. */
  async schedule(schedule: DeclaredSchedule, client: ClientInternals): Promise<void> {
    const { name, rule } = schedule;
    this.#checkName(name);
    const declaration = new Declaration(this.#parts, schedule, client);
    for (const option of ignoredOptionsOf(rule)) {
      const message = `the Cron option '${option}' has no effect on the schedule '${name}'; ` +
        "to stop the schedule, call unschedule()";
      this.#parts.host.emit({ level: "warn", type: "warning", code: "optionIgnored", message });
    }
    const untilMs = this.#parts.host.clock.elapsed() + START_TIMEOUT_MS;
    await this.#serialize(name, async () => {
      declaration.replacesOwn = this.#declarations.has(name);
      const atMs = await within(ROOT_CONTEXT, () => this.#firstReview(declaration, untilMs));
      this.#stopReviews(name);
      this.#declarations.set(name, declaration);
      this.#planReview(declaration, atMs);
    });
  }

  /** Ends a schedule in every instance. Returns false if there was no such schedule. */
  async unschedule(name: string): Promise<boolean> {
    this.#checkName(name);
    return await this.#serialize(name, () => this.#endSchedule(name));
  }

  /** Runs `schedule` and `unschedule` calls for one name in order, even if the store is slow. */
  #serialize<T>(name: string, work: () => Promise<T>): Promise<T> {
    const call: Promise<T> = (this.#lastCalls.get(name)?.then(work, work) ?? work()).finally(() => {
      if (this.#lastCalls.get(name) === call) this.#lastCalls.delete(name);
    });
    this.#lastCalls.set(name, call);
    return call;
  }

  async #endSchedule(name: string): Promise<boolean> {
    const { shared, names, host: { clock } } = this.#parts;
    for (;;) {
      const stored = await readRecord(shared, names, name);
      if (stored === undefined) {
        // The store may have lost the record. Stop anyway, or the next review would recreate it.
        const wasDeclared = this.#declarations.has(name);
        this.#stopReviews(name);
        return wasDeclared;
      }
      const { record } = stored;
      const declaredAtMs = Math.max(Math.floor(clock.now()), record.declaredAtMs + 1);
      // Mark the record as ended. If it were deleted, other instances would assume data loss.
      if (!await writeRecord(this.#parts, stored, { ...record, declaredAtMs, ended: true })) {
        continue;
      }
      this.#stopReviews(name);
      await removeTimers(this.#parts, [record.timer]);
      // The schedule has ended even if this cleanup fails. A later call repeats the cleanup.
      await this.#purgeEnded().catch(() => {});
      return !record.ended;
    }
  }

  /** Stops this client's reviews. The schedules stay in the store for the other instances. */
  close(): void {
    for (const name of this.#declarations.keys()) this.#stopReviews(name);
  }

  #checkName(name: string): void {
    if (!isScheduleName(name)) refuseOption("name", name, "1 to 100 printable characters");
  }

  #stopReviews(name: string): void {
    const declaration = this.#declarations.get(name);
    if (declaration === undefined) return;
    declaration.hasEnded = true;
    this.#declarations.delete(name);
    this.#failureCounts.delete(declaration);
    this.#getAgenda(declaration).remove(declaration);
  }

  #getAgenda(declaration: Declaration): Agenda<Declaration> {
    const key = isWorkerd() ? declaration : this;
    if (!this.#agendas.has(key)) {
      this.#agendas.set(key, new Agenda(this.#parts.host.clock, (due) => this.#runReview(due)));
    }
    return this.#agendas.get(key)!;
  }

  #planReview(declaration: Declaration, atMs: number): void {
    if (!declaration.hasEnded && !this.#parts.host.closing.aborted) {
      this.#getAgenda(declaration).add(declaration, atMs);
    } else if (this.#declarations.get(declaration.name) === declaration) {
      this.#stopReviews(declaration.name);
    }
  }

  /** Retries the first review until `untilMs`, as long as the store's failure may be temporary. */
  async #firstReview(declaration: Declaration, untilMs: number): Promise<number> {
    const { clock, closing } = this.#parts.host;
    while (true) {
      try {
        return await declaration.review();
      } catch (error) {
        const { cause } = Object(error);
        const canRetry = codeOf(error) === "connection" && !cause?.fatal && !isSetupError(cause);
        if (!canRetry || closing.aborted || clock.elapsed() >= untilMs) throw error;
        await sleep(clock, BACKOFF_STEP_MS, closing);
      }
    }
  }

  async #runReview(declaration: Declaration): Promise<void> {
    const { clock, emit, closing } = this.#parts.host;
    try {
      this.#planReview(declaration, await declaration.review());
      this.#failureCounts.delete(declaration);
    } catch (error) {
      if (declaration.hasEnded || closing.aborted) return;
      if (this.#failureCounts.size === 0) this.#warnedCauses.clear();
      const failures = (this.#failureCounts.get(declaration) ?? 0) + 1;
      this.#failureCounts.set(declaration, failures);
      this.#planReview(
        declaration,
        clock.now() + Math.min(MAX_BACKOFF_MS, failures * BACKOFF_STEP_MS),
      );
      const cause = messageOf(error);
      if (failures > 1 || this.#warnedCauses.has(cause)) return;
      this.#warnedCauses.add(cause);
      const message =
        `the next run of the schedule '${declaration.name}' has not been stored yet: ${cause}`;
      emit({ level: "warn", type: "warning", code: "timerFailed", message });
    }
  }

  /**
   * Deletes the schedules that ended over a day ago, and their `LastRun` records, whose ids name
   * the schedule in their first line. This reads all records, so it runs at most once an hour.
   */
  async #purgeEnded(): Promise<void> {
    const { calls, names, host: { clock } } = this.#parts;
    const nowMs = clock.now();
    if (nowMs - this.#purgedAtMs < KEPT_MS / 24) return;
    this.#purgedAtMs = nowMs;
    const expired = (await readRecords(calls, names)).filter(({ record }) =>
      record.ended && record.declaredAtMs < nowMs - KEPT_MS
    );
    if (expired.length === 0) return;
    const runIdPrefixes = new Set(expired.map(({ record }) => `${names.runs} ${record.name}`));
    const runs = (await readAll(calls, names.runs)).filter(({ id }) =>
      runIdPrefixes.has(id.split("\n")[0]!)
    );
    await removeTimers(this.#parts, [...expired.map(({ storedAs: as }) => as), ...runs]);
  }
}
