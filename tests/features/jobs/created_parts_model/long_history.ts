/**
 * Plays a history of several weeks for `created_parts_model_test.ts`. One tree of jobs spreads over
 * several queues, and workers run only in short _shifts_, so the days in between cost no time.
 *
 * 1. Every two to five days, a shift with faults works through the top's queue and one other. The
 *    remaining queues stand for a backlog.
 * 2. In some seeds, the shifts stop for eight days, and the parents must give up. The parts that run
 *    afterwards are _late_.
 * 3. The operator retries the top if it has failed. It must then be done.
 *
 * @module
 */

import type { JobContext, JobPart } from "@bq/core/jobs";
import { planRetryJobs } from "@bq/core/operations";
import { Audit, type Task } from "./audit.ts";
import type { Process, World } from "./world.ts";

const BRANCH = "urn:babel:docs:branch";
const LEAF = "urn:babel:docs:leaf";
const TOP_ID = "top";
const TOP_QUEUE = "default";
const PART_QUEUES = ["first", "second", "third", "fourth"];
const MAX_DEPTH = 3;
const HOUR = 3_600_000;
const DAY = 24 * HOUR;
/** The default of `keepMs`. */
const KEEP_MS = HOUR;
/** Longer than a default deadline. The half day keeps its end away from any shift. */
const PART_DELAY_MS = 9.5 * DAY;
/** The faults stop after this time, so that a shift can finish its work. */
const FAULTY_MS = 20_000;
const MAX_SHIFTS = 100;

export class LongHistory {
  readonly #world: World;
  readonly #audit: Audit;
  readonly #operator: Process;
  /** Whether each task's lists begin with a delayed part. Any of its lists may be the stored one. */
  readonly #delaysByName = new Map<string, boolean>();
  /** The latest time at which a delayed part becomes due. */
  #lastDueAtMs = 0;

  constructor(world: World) {
    this.#world = world;
    this.#audit = new Audit(world);
    this.#audit.allowsFailedParts = world.pick(true, false);
    this.#operator = world.spawn("operator");
  }

  async play(): Promise<string[]> {
    const world = this.#world;
    const audit = this.#audit;
    const task: Task = { name: TOP_ID, depth: 0, traceId: world.uuid() };
    audit.published(TOP_ID, task);
    await world.broker.publish(BRANCH, task, { messageId: TOP_ID, traceId: task.traceId });

    await this.#progress(world.pick(2, 4, MAX_SHIFTS, MAX_SHIFTS));
    if (audit.violations.length === 0 && audit.unfinishedIds().length > 0) await this.#goIdle();
    if (audit.violations.length === 0) await this.#recover();

    await world.stop([this.#operator]);
    await world.broker.close();
    return audit.violations;
  }

  get #topState(): string | undefined {
    return this.#audit.records.get(TOP_ID)?.state;
  }

  /** Runs shifts until all jobs have ended, or `maxShifts` have run. */
  async #progress(maxShifts: number): Promise<void> {
    const world = this.#world;
    const audit = this.#audit;
    await this.#runShift([TOP_QUEUE], FAULTY_MS);
    for (let shift = 1; shift < maxShifts && audit.unfinishedIds().length > 0; shift++) {
      await world.clock.advance(world.pick(2, 3, 5, 5) * DAY);
      // If no queue has work, the tree is waiting for a delayed part.
      const queues = await this.#findQueuesWithWork(PART_QUEUES);
      const opened = queues.length > 0 ? [world.pick(...queues)] : [];
      await this.#runShift([TOP_QUEUE, ...opened], FAULTY_MS);
      this.#checkNoParentGaveUp();
      if (audit.violations.length > 0) return;
    }
    if (maxShifts === MAX_SHIFTS) audit.checkEnded();
    if (this.#topState === "done" && world.clock.elapsed() > 15 * DAY) {
      world.occurred.add("top done after two weeks");
    }
  }

  #checkNoParentGaveUp(): void {
    const audit = this.#audit;
    const unfinishedIds = audit.unfinishedIds();
    for (const id of unfinishedIds) {
      const { parentId } = audit.records.get(id)!;
      if (parentId === undefined || unfinishedIds.includes(parentId)) continue;
      audit.check(false, 9, `${audit.nameOf(parentId)} has given up on ${audit.nameOf(id)}`);
    }
  }

  /** Lets the parents give up, and then runs the late parts. */
  async #goIdle(): Promise<void> {
    const world = this.#world;
    const audit = this.#audit;
    await world.clock.advance(Math.max(0, this.#lastDueAtMs - world.clock.now()) + 8 * DAY);
    audit.hasBeenIdle = true;
    await this.#runShift([TOP_QUEUE]);
    const state = this.#topState;
    const expected = audit.allowsFailedParts ? "done" : "failed";
    audit.check(state === expected, 10, `the top is ${state} after eight idle days`);

    const waitMs = world.pick(0, DAY);
    await world.clock.advance(waitMs);
    if (audit.unfinishedIds().length > 0) {
      const hasExpired = state === "done" && waitMs > KEEP_MS;
      world.occurred.add(`late part of a ${hasExpired ? "top that has expired" : `${state} top`}`);
    }
    await this.#runShift([TOP_QUEUE, ...PART_QUEUES]);
    audit.checkEnded();
    if (state === "done") await this.#checkExpiry();
  }

  async #recover(): Promise<void> {
    const world = this.#world;
    if (this.#topState !== "failed") return;
    await world.advanceUntil(
      planRetryJobs(this.#operator.bq, { id: TOP_ID }).then((plan) => plan.apply()),
    );
    await this.#runShift([TOP_QUEUE, ...PART_QUEUES]);
    const state: string | undefined = this.#topState;
    this.#audit.check(state === "done", 8, `the top is ${state} after a retry without faults`);
    await this.#checkExpiry();
    world.occurred.add("recovery");
  }

  /** Only for a top that was done without faults, because a fault may leave parts for longer. */
  async #checkExpiry(): Promise<void> {
    const { store, clock } = this.#world;
    for (const { id, queue, dueAtMs } of await store.list("jobs memory:", { max: 1_000 })) {
      const name = this.#audit.nameOf(id.slice(queue.length + 1));
      const keptMs = dueAtMs - clock.now();
      this.#audit.check(keptMs <= KEEP_MS, 11, `${name} is kept for another ${keptMs} ms`);
    }
  }

  /** Runs a worker on each queue until they have no work. Faults occur for the first `faultyMs`. */
  async #runShift(queues: readonly string[], faultyMs = 0): Promise<void> {
    const world = this.#world;
    world.note(`a shift begins on ${queues}`);
    const workers: Process[] = [];
    world.hasFaults = faultyMs > 0;
    for (const queue of queues) this.#startWorker(queue, workers);
    await world.clock.advance(faultyMs);
    world.hasFaults = false;
    await world.advanceWhile(async () => (await this.#findQueuesWithWork(queues)).length > 0);
    await world.stop(workers);
  }

  /** Returns the queues that have a message, or a timer that is due within an hour. */
  async #findQueuesWithWork(queues: readonly string[]): Promise<string[]> {
    const { broker, store, clock } = this.#world;
    const found: string[] = [];
    for (const queue of queues) {
      const { ready, delayed = 0, inFlight = 0 } = await broker.size(queue);
      const timers = await store.list(`memory:${queue}`, { max: 100 });
      const hasTimer = timers.some(({ dueAtMs }) => dueAtMs < clock.now() + HOUR);
      if (hasTimer || ready + delayed + inFlight > 0) found.push(queue);
    }
    return found;
  }

  /** Starts a worker, and adds it to `workers`. One that is killed is replaced. */
  #startWorker(queue: string, workers: Process[]): void {
    const world = this.#world;
    const audit = this.#audit;
    const worker = world.spawn("worker", { onDeath: () => this.#startWorker(queue, workers) });
    const work = async (task: Task, ctx: JobContext): Promise<string> => {
      world.note(`${worker.name} runs ${task.name}, attempt ${ctx.attempt}`);
      audit.checkRun(task, ctx);
      await worker.clock.sleep(world.pick(1, 100, 600));
      await worker.mayDie("in a job", 0.02);
      return task.name;
    };
    const join = async (task: Task, ctx: JobContext): Promise<string> => {
      audit.checkJoin(task, await ctx.parts());
      return await work(task, ctx);
    };
    worker.jobs.handle<Task>(LEAF, work).handle<Task>(BRANCH, join, {
      allowFailedParts: audit.allowsFailedParts,
      after: async (task, ctx) => {
        await work(task, ctx);
        return this.#buildList(task, ctx.messageId);
      },
    });
    workers.push(worker);
    void worker.bq.run({ queue, concurrency: 2 });
  }

  #buildList(owner: Task, ownerId: string): JobPart[] {
    const world = this.#world;
    const size = world.pick(2, 3);
    const list = this.#audit.listed(owner, ownerId, size);
    const depth = owner.depth + 1;
    if (world.clock.elapsed() > 7 * DAY) world.occurred.add("split after a week");
    const hasDelay = this.#delaysByName.get(owner.name) ?? world.injects("delayed part", 0.2);
    this.#delaysByName.set(owner.name, hasDelay);
    if (hasDelay) this.#lastDueAtMs = world.clock.now() + PART_DELAY_MS;
    return Array.from({ length: size }, (_, index) => ({
      message: depth < MAX_DEPTH ? world.pick(BRANCH, LEAF) : LEAF,
      data: { name: `L${list}.${index}`, list, depth, traceId: owner.traceId } satisfies Task,
      queue: world.pick(...PART_QUEUES),
      ...(hasDelay && index === 0 && { delayMs: PART_DELAY_MS }),
    }));
  }
}
