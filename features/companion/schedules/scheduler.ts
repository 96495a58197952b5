/**
 * The schedules that one client has declared. One loop reviews each when it is due.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { codeOf, messageOf } from "../../../core/thrown.ts";
import { refuseOption } from "../../../internal/util/option_checks.ts";
import { isScheduleName } from "../../../internal/util/tick_meta.ts";
import { sleep } from "../../../internal/util/time_outs.ts";
import { ROOT, within } from "../../../internal/util/trace_context.ts";
import { isWorkerd } from "../../../internal/util/workerd.ts";
import type { ClientInternals } from "../../../runtime/api/internals.ts";
import type { DeclaredSchedule } from "../../../runtime/delivery/companion_link.ts";
import { isLastingFault } from "../sql/sql_faults.ts";
import { KEPT_MS } from "../store/store.ts";
import { Agenda } from "./agenda.ts";
import { Declaration, removeTimers, type ScheduleParts, writeRecord } from "./declaration.ts";
import { readAll, readRecord, readRecords } from "../ticks/record.ts";
import { ignoredOptionsOf } from "./rule.ts";

/** `schedule` waits for its store as long as a publish waits for the broker. All times are milliseconds. */
const START_TIMEOUT_MS = 30_000;
/** The wait after a failure grows by the first, up to the second. */
const BACK_OFF_MS = 1_000;
const MAX_BACK_OFF_MS = 4_000;

/** The schedules of one client. */
export class Scheduler {
  readonly #parts: ScheduleParts;
  /** All declarations share one, except on workerd, where a timer ends with the request that has set it. */
  readonly #agendas: WeakMap<object, Agenda<Declaration>> = new WeakMap();
  readonly #declared: Map<string, Declaration> = new Map();
  /** The failed reviews in a row, and the causes that have been a warning since there was none. */
  readonly #failures: Map<Declaration, number> = new Map();
  readonly #warned: Set<string> = new Set();
  /** The end of the latest call that is under way for each name. */
  readonly #turns: Map<string, Promise<unknown>> = new Map();
  #sweptAtMs = -Infinity;

  constructor(parts: ScheduleParts) {
    this.#parts = parts;
  }

  /** Resolves when the store has the next tick. A declaration that fails leaves the earlier one in place. */
  async schedule(given: DeclaredSchedule, client: ClientInternals): Promise<void> {
    const { name, rule } = given;
    this.#check(name);
    const declared = new Declaration(this.#parts, given, client);
    for (const option of ignoredOptionsOf(rule)) {
      const message =
        `'${option}' of a Cron has no effect on the schedule '${name}'; end it with unschedule()`;
      this.#parts.host.emit({ level: "warn", type: "warning", code: "optionIgnored", message });
    }
    const untilMs = this.#parts.host.clock.elapsed() + START_TIMEOUT_MS;
    await this.#inTurn(name, async () => {
      const atMs = await within(ROOT, () => this.#firstReview(declared, untilMs));
      this.#end(name);
      this.#declared.set(name, declared);
      this.#plan(declared, atMs);
    });
  }

  /** Ends a schedule in every instance. Returns false when there was none. */
  async unschedule(name: string): Promise<boolean> {
    this.#check(name);
    return await this.#inTurn(name, () => this.#unschedule(name));
  }

  /** Calls for one name take effect in their order, also when the first has to wait for the store. */
  #inTurn<T>(name: string, work: () => Promise<T>): Promise<T> {
    const turn: Promise<T> = (this.#turns.get(name)?.then(work, work) ?? work()).finally(() => {
      if (this.#turns.get(name) === turn) this.#turns.delete(name);
    });
    this.#turns.set(name, turn);
    return turn;
  }

  async #unschedule(name: string): Promise<boolean> {
    const { shared, names, host: { clock } } = this.#parts;
    for (;;) {
      const stored = await readRecord(shared, names, name);
      if (stored === undefined) {
        // The store may have lost the record, and the next review would write it again.
        const wasDeclared = this.#declared.has(name);
        this.#end(name);
        return wasDeclared;
      }
      const { record } = stored;
      const declaredAtMs = Math.max(Math.floor(clock.now()), record.declaredAtMs + 1);
      if (!await writeRecord(this.#parts, stored, { ...record, declaredAtMs, ended: true })) {
        continue;
      }
      this.#end(name);
      await removeTimers(this.#parts, [record.timer]);
      await this.#sweep();
      return !record.ended;
    }
  }

  /** Leaves the schedules to the other instances. */
  close(): void {
    for (const name of this.#declared.keys()) this.#end(name);
  }

  #check(name: string): void {
    if (!isScheduleName(name)) refuseOption("name", name, "1 to 100 printable characters");
    if (this.#parts.calls.swaps) return;
    const text = `Cannot keep the schedule '${name}': the companion's store has no method 'swap'`;
    throw new BabelQueueError("unsupported", text);
  }

  #end(name: string): void {
    const declared = this.#declared.get(name);
    if (declared === undefined) return;
    declared.hasEnded = true;
    this.#declared.delete(name);
    this.#failures.delete(declared);
    this.#agendaOf(declared).remove(declared);
  }

  #agendaOf(declared: Declaration): Agenda<Declaration> {
    const key = isWorkerd() ? declared : this;
    if (!this.#agendas.has(key)) {
      this.#agendas.set(key, new Agenda(this.#parts.host.clock, (due) => this.#review(due)));
    }
    return this.#agendas.get(key)!;
  }

  #plan(declared: Declaration, atMs: number): void {
    if (!declared.hasEnded && !this.#parts.host.closing.aborted) {
      this.#agendaOf(declared).add(declared, atMs);
    } else if (this.#declared.get(declared.name) === declared) this.#end(declared.name);
  }

  async #firstReview(declared: Declaration, untilMs: number): Promise<number> {
    const { clock, closing } = this.#parts.host;
    while (true) {
      try {
        return await declared.review();
      } catch (error) {
        const { cause } = Object(error);
        const mayPass = codeOf(error) === "connection" && !cause?.fatal && !isLastingFault(cause);
        if (!mayPass || closing.aborted || clock.elapsed() >= untilMs) throw error;
        await sleep(clock, BACK_OFF_MS, closing);
      }
    }
  }

  async #review(declared: Declaration): Promise<void> {
    const { clock, emit, closing } = this.#parts.host;
    try {
      this.#plan(declared, await declared.review());
      this.#failures.delete(declared);
    } catch (error) {
      if (declared.hasEnded || closing.aborted) return;
      if (this.#failures.size === 0) this.#warned.clear();
      const failures = (this.#failures.get(declared) ?? 0) + 1;
      this.#failures.set(declared, failures);
      this.#plan(declared, clock.now() + Math.min(MAX_BACK_OFF_MS, failures * BACK_OFF_MS));
      const cause = messageOf(error);
      if (failures > 1 || this.#warned.has(cause)) return;
      this.#warned.add(cause);
      const message = `the next tick of '${declared.name}' is not stored yet: ${cause}`;
      emit({ level: "warn", type: "warning", code: "timerFailed", message });
    }
  }

  /** Removes the schedules that ended a day ago, with their last runs. It reads all records, so it runs once an hour at most. */
  async #sweep(): Promise<void> {
    const { calls, names, host: { clock } } = this.#parts;
    const nowMs = clock.now();
    if (nowMs - this.#sweptAtMs < KEPT_MS / 24) return;
    this.#sweptAtMs = nowMs;
    const forgotten = (await readRecords(calls, names)).filter(({ record }) =>
      record.ended && record.declaredAtMs < nowMs - KEPT_MS
    );
    if (forgotten.length === 0) return;
    const heads = new Set(forgotten.map(({ record }) => `${names.runs} ${record.name}`));
    const runs = (await readAll(calls, names.runs)).filter(({ id }) =>
      heads.has(id.split("\n")[0]!)
    );
    await removeTimers(this.#parts, [...forgotten.map(({ as }) => as), ...runs]);
  }
}
