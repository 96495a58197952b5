/**
 * Records what happens to one job id, and checks the rules of `outbox_model_test.ts` against that.
 *
 * Events are ordered by _ticks_ of a counter, because many share a millisecond. A call is judged by
 * the _snapshots_ of the job's record between its first and last tick: its answer must be right for
 * at least one of them.
 *
 * @module
 */

import type { JobPublishOptions, JobState, JobStatus } from "@bq/core/jobs";
import type { World } from "./world.ts";

const NEVER = Infinity;
/** A job that is just about to start may miss a cancel. This is a margin for two slow reads. */
const CANCEL_MARGIN_MS = 1_000;

/** One call of `jobs.publish`. The numbers are ticks, or `NEVER` until the event has happened. */
export interface Publish {
  /** Unique. It is the job's data, and also its result or the message of its error. */
  readonly name: string;
  readonly kind: "row" | "direct publish";
  readonly restart: NonNullable<JobPublishOptions["restart"]>;
  readonly called: number;
  readonly calledAtMs: number;
  committed: number;
  claimed: number;
  started: number;
  ran: number;
  deleted: number;
}

/** One call of `cancel` or `erase`. */
interface Stop {
  readonly method: "cancel" | "erase";
  readonly called: number;
  readonly calledAtMs: number;
  returned: number;
  returnedAtMs: number;
  answer?: boolean;
}

/** What a reader can learn about a job. `name` tells which run has produced the outcome. */
export interface View {
  readonly state: JobState | "none";
  readonly name?: unknown;
}

interface Snapshot extends View {
  readonly from: number;
  until: number;
}

export function viewOf(status: Pick<JobStatus, "state" | "result" | "error"> | undefined): View {
  if (status?.state === "done") return { state: "done", name: status.result };
  if (status?.state === "failed") return { state: "failed", name: status.error?.message };
  return { state: status?.state ?? "none" };
}

export const describe = ({ state, name }: View): string => name ? `${state} (${name})` : state;
const isSame = (a: View, b: View): boolean => a.state === b.state && a.name === b.name;
const isFinal = ({ state }: View): boolean => ["done", "failed", "cancelled"].includes(state);
export const isUnfinished = (view: View): boolean => view.state !== "none" && !isFinal(view);

/** The manual's rule for a publish with an id whose job is in the given state. */
function mayStart({ restart }: Publish, { state }: View): boolean {
  if (state === "failed" || state === "cancelled") return restart !== false;
  return state === "none" || (state === "done" && restart === "finished");
}

export class Audit {
  readonly id: string;
  readonly violations: string[] = [];
  readonly publishes: Publish[] = [];
  readonly #world: World;
  readonly #stops: Stop[] = [];
  readonly #snapshots: Snapshot[] = [{ state: "none", from: 0, until: NEVER }];
  #tickCount = 0;

  constructor(world: World, id: string) {
    this.#world = world;
    this.id = id;
  }

  tick(): number {
    return ++this.#tickCount;
  }

  get current(): Snapshot {
    return this.#snapshots.at(-1)!;
  }

  /** The rows that are committed and not yet deleted. */
  get waitingRows(): Publish[] {
    return this.publishes.filter((row) => row.committed !== NEVER && row.deleted === NEVER);
  }

  violate(rule: number, text: string): void {
    this.#world.note(`VIOLATION of rule ${rule}: ${text}`);
    this.violations.push(`rule ${rule}, job ${this.id}: ${text}`);
  }

  beginPublish(kind: Publish["kind"], restart: Publish["restart"]): Publish {
    const publish = {
      name: `${this.id}#${this.publishes.length + 1};`,
      kind,
      restart,
      called: this.tick(),
      calledAtMs: this.#world.clock.now(),
      committed: NEVER,
      claimed: NEVER,
      started: NEVER,
      ran: NEVER,
      deleted: NEVER,
    };
    this.publishes.push(publish);
    return publish;
  }

  noteCommit(row: Publish): void {
    const { occurred } = this.#world;
    row.committed = this.tick();
    if (this.waitingRows.some(({ called }) => called > row.called)) {
      occurred.add("commit after a later row");
    }
    if (this.#stopsThatBind(row, row.committed).length > 0) occurred.add("commit after a cancel");
  }

  noteClaim(row: Publish): void {
    row.claimed = Math.min(row.claimed, this.tick());
    if (row.started === NEVER) return;
    this.#world.occurred.add(`started row is claimed again when its job is ${this.current.state}`);
  }

  /** Records a write of the job's record. `started` is the publish whose message was stored with it. */
  noteWrite(view: View, started: Publish | undefined): void {
    const tick = this.tick();
    if (started !== undefined) this.#checkStart(started, tick);
    this.current.until = tick;
    this.#snapshots.push({ ...view, from: tick, until: NEVER });
  }

  #checkStart(publish: Publish, tick: number): void {
    const { name, kind, restart } = publish;
    const { state } = this.current;
    this.#world.occurred.add(`${kind} starts after ${state}`);
    if (kind === "row" && publish.committed === NEVER) {
      this.violate(1, `${name} starts uncommitted`);
    }
    if (publish.started !== NEVER) this.violate(5, `${name} starts a second job`);
    if (!mayStart(publish, this.current)) {
      this.violate(5, `${name} replaces a ${state} job, with restart: ${restart}`);
    }
    for (const { method } of this.#stopsThatBind(publish, tick)) {
      this.violate(7, `${name} starts after a later ${method}`);
    }
    publish.started = tick;
  }

  /** Checks the first attempt of a job's handler. */
  checkRun(publish: Publish): void {
    const { name } = publish;
    if (publish.started === NEVER) this.violate(1, `${name} runs without a start`);
    if (publish.ran !== NEVER) this.violate(5, `${name} runs twice`);
    publish.ran = this.tick();
    for (const { method, returnedAtMs } of this.#stopsThatBind(publish, publish.ran)) {
      if (this.#world.clock.now() <= returnedAtMs + CANCEL_MARGIN_MS) continue;
      this.violate(7, `${name} runs after a later ${method}`);
    }
  }

  checkDeletion(row: Publish): void {
    row.deleted = this.tick();
    if (row.started !== NEVER || this.#mayBeStopped(row, row.deleted)) return;
    const isDuplicate = this.#snapshotsSince(row.claimed).some((job) => !mayStart(row, job));
    if (isDuplicate) this.#world.occurred.add("duplicate row");
    else this.violate(6, `${row.name} is deleted, but has started no job`);
  }

  /** Makes a call of `cancel` or `erase`, and checks its answer. */
  async checkStop(method: Stop["method"], call: () => Promise<boolean>): Promise<void> {
    const { clock } = this.#world;
    const stop: Stop = {
      method,
      called: this.tick(),
      calledAtMs: clock.now(),
      returned: NEVER,
      returnedAtMs: NEVER,
    };
    this.#stops.push(stop);
    stop.answer = await call();
    stop.returned = this.tick();
    stop.returnedAtMs = clock.now();
    this.#world.note(`${method} of ${this.id} returns ${stop.answer}`);
    if (method === "erase") return;
    if (stop.answer) {
      const wasUnfinished = this.#snapshotsSince(stop.called).some(isUnfinished) ||
        this.#mayShowRow(stop.called);
      if (!wasUnfinished) this.violate(3, "cancel returns true, but nothing was unfinished");
      return;
    }
    // The cancel may discard a row that is a duplicate at some moment, as a relay would.
    const jobs = this.#snapshotsSince(stop.called);
    const ignoredStop = jobs.some(isUnfinished) ? undefined : stop;
    const hadNothingToCancel = jobs.some((job) =>
      !isUnfinished(job) && !this.#isHiddenByRow(job, stop.called, ignoredStop) &&
      // The cancel's own write does not count.
      (job.state !== "cancelled" || job.from < stop.called || this.#overlapsOtherStop(stop))
    );
    if (!hadNothingToCancel) this.violate(2, "cancel returns false, but a job was waiting");
  }

  /** Checks what a reader reports that has not found an unfinished record since `called`. */
  checkView(reader: string, view: View, called: number): void {
    const matches = this.#snapshotsSince(called).filter((job) => isSame(job, view));
    const report = `${reader} reports ${describe(view)}`;
    if (isUnfinished(view)) {
      if (matches.length > 0 || (view.state === "waiting" && this.#mayShowRow(called))) return;
      this.violate(3, `${report}, without such a record or a row that could start`);
    } else if (matches.every((job) => this.#isHiddenByRow(job, called))) {
      this.violate(2, `${report}, which is not the latest state of the job`);
    }
  }

  /**
   * Checks the last report of a `watch` or `result`.
   *
   * @param reads The snapshots that the reader has read from the companion.
   */
  checkEnd(reader: string, view: View, called: number, reads: readonly Snapshot[]): void {
    const seen = reads.find(isUnfinished);
    if (seen === undefined) return this.checkView(reader, view, called);
    // Polling can miss the end of a run that is restarted quickly, but not an end that it has read.
    const end = reads.find((job) => job.from > seen.from && isFinal(job)) ?? this.current;
    const ends = this.#snapshotsSince(seen.from).filter(({ from }) => from <= end.from);
    if (!ends.some((job) => isFinal(job) && isSame(job, view))) {
      this.violate(4, `${reader} reports ${describe(view)} instead of ${describe(end)}`);
    } else if (this.#isHiddenByRow(end, end.from)) {
      this.#world.occurred.add("run ends for its reader while a row waits");
    }
  }

  /** Checks the state in which the history has come to rest. */
  checkRest(): void {
    if (isUnfinished(this.current)) this.violate(8, `the job is still ${this.current.state}`);
    for (const { name } of this.waitingRows) this.violate(8, `${name} is still in the outbox`);
    for (const publish of this.publishes) {
      if (publish.started === NEVER || publish.ran !== NEVER) continue;
      if (!this.#mayBeStopped(publish, NEVER)) this.violate(6, `${publish.name} never runs`);
    }
  }

  #snapshotsSince(tick: number): Snapshot[] {
    return this.#snapshots.filter(({ until }) => until > tick);
  }

  /** Returns true if a row, committed before `called`, was sure to start for as long as `job` lasted. */
  #isHiddenByRow(job: Snapshot, called: number, ignoredStop?: Stop): boolean {
    const lastTick = Math.min(job.until - 1, this.#tickCount);
    return this.publishes.some((row) =>
      row.committed < called && Math.min(row.started, row.deleted) > lastTick &&
      mayStart(row, job) && !this.#mayBeStopped(row, lastTick, ignoredStop)
    );
  }

  /** Returns true if some row that has waited since `called` might have started a job. */
  #mayShowRow(called: number): boolean {
    return this.publishes.some((row) =>
      row.committed !== NEVER && row.deleted > called && row.started > called &&
      this.#stopsThatBind(row, called).length === 0 &&
      this.#snapshotsSince(called).some((job) => mayStart(row, job))
    );
  }

  /** Returns true if a call that may have stopped the publish had begun by `tick`. */
  #mayBeStopped(publish: Publish, tick: number, ignoredStop?: Stop): boolean {
    return this.#stops.some((stop) =>
      stop !== ignoredStop && stop.called <= tick && stop.returned > publish.called
    );
  }

  /** Returns the calls that had returned by `tick`, and must have stopped the row. */
  #stopsThatBind(row: Publish, tick: number): Stop[] {
    return this.#stops.filter(({ method, called, calledAtMs, returned, answer }) => {
      if (row.kind !== "row" || returned > tick) return false;
      if (method === "erase") return row.committed < called;
      // An uncommitted row can be recognized only by its time, and equal times do not count.
      return answer && (row.committed < called || row.calledAtMs < calledAtMs);
    });
  }

  #overlapsOtherStop(stop: Stop): boolean {
    return this.#stops.some((other) => other !== stop && other.returned > stop.called);
  }
}
