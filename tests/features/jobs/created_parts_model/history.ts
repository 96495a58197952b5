/**
 * Plays a history of some minutes for `created_parts_model_test.ts`, in three phases:
 *
 * 1. Publishers and an operator act at random, while the world injects faults.
 * 2. The faults stop. Every job must end, and leave nothing behind.
 * 3. The operator retries the jobs that have failed, which must then succeed.
 *
 * @module
 */

import { NonRetriableError } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import type { JobContext, JobPart } from "@bq/core/jobs";
import { planRedrive, planRetryJobs, type Report, search } from "@bq/core/operations";
import { bytes } from "../../../fixtures/bytes.ts";
import { Audit, type Task } from "./audit.ts";
import type { Process, World } from "./world.ts";

/** Jobs with this URN have `after`. */
const BRANCH = "urn:babel:docs:branch";
const LEAF = "urn:babel:docs:leaf";
const IDS = ["a", "b"];
const MAX_DEPTH = 3;

export class History {
  readonly #world: World;
  readonly #audit: Audit;
  readonly #publisher: Process;
  readonly #operator: Process;
  /**
   * Cancels parts with a clock that is behind, so a cancel's time does not stop their messages, and
   * only the state does. The manual allows a reused id to go wrong then, but parts reuse no id.
   */
  readonly #laggingOperator: Process;
  readonly #workers: Process[] = [];
  readonly #marks: InMemoryStore | undefined;
  readonly #concurrency: number;
  readonly #failureRate: number;
  /** The names of the messages from `bq.publish` that must not be lost, by id. */
  readonly #owed = new Map<string, string[]>();
  readonly #cancelledIds = new Set<string>();

  constructor(world: World) {
    this.#world = world;
    this.#audit = new Audit(world);
    this.#publisher = world.spawn("publisher");
    this.#operator = world.spawn("operator");
    this.#laggingOperator = world.spawn("lagging operator", { lagMs: 10 * 60_000 });
    this.#marks = world.pick(true, false) ? new InMemoryStore({ clock: world.clock }) : undefined;
    this.#concurrency = world.pick(1, 1, 4);
    this.#failureRate = world.pick(0, 0.05, 0.15, 0.15);
  }

  async play(): Promise<string[]> {
    const world = this.#world;
    const workerCount = world.pick(1, 2, 2);
    for (let n = 0; n < workerCount; n++) this.#startWorker();
    const setup = workerCount * this.#concurrency === 1 ? "one slot" : "several slots";
    world.occurred.add(setup).add(this.#marks ? "idempotent" : "not idempotent");
    world.note(`${workerCount} × ${this.#concurrency} slots, idempotent: ${!!this.#marks}`);

    await this.#world.advanceUntil(Promise.all(IDS.map((id) => this.#act(id))));

    world.hasFaults = false;
    world.note("the faults stop");
    await this.#settle();
    await this.#checkNoPublishLost();

    if (this.#audit.violations.length === 0) await this.#recover();

    await world.stop([...this.#workers, this.#publisher, this.#operator, this.#laggingOperator]);
    await world.broker.close();
    return this.#audit.violations;
  }

  #startWorker(): void {
    const world = this.#world;
    const audit = this.#audit;
    const worker = world.spawn("worker", { onDeath: () => this.#startWorker() });
    const work = async (step: string, task: Task, ctx: JobContext): Promise<void> => {
      await worker.mayDie(`in ${step}`, 0.02);
      world.note(`${worker.name} runs ${step} of ${task.name}, attempt ${ctx.attempt}`);
      audit.checkRun(task, ctx);
      if (step === "a join") audit.checkJoin(task, await ctx.parts());
      await worker.clock.sleep(world.pick(1, 1, 100, 600, 2_500));
      await worker.mayDie(`in ${step}`, 0.02);
      if (world.injects(`${step} throws`, this.#failureRate)) throw new Error("busy");
      if (world.injects(`${step} fails for good`, this.#failureRate)) {
        throw new NonRetriableError("broken");
      }
    };
    const handler = (step: string) => async (task: Task, ctx: JobContext): Promise<string> => {
      await work(step, task, ctx);
      audit.served.add(task.name);
      return task.name;
    };
    if (this.#marks) worker.bq.use(idempotent(this.#marks, { clock: worker.clock }));
    worker.jobs.handle<Task>(LEAF, handler("a leaf")).handle<Task>(BRANCH, handler("a join"), {
      after: async (task, ctx) => {
        await work("after", task, ctx);
        await this.#raceWithSplit(worker, ctx);
        return this.#buildList(task, ctx.messageId);
      },
    });
    this.#workers.push(worker);
    void worker.bq.run({ concurrency: this.#concurrency });
  }

  /** Sometimes lets a duplicate or a cancel reach the job between its `after` and its split. */
  async #raceWithSplit(worker: Process, { queue, envelope, messageId }: JobContext): Promise<void> {
    const world = this.#world;
    if (world.injects("duplicate during after", 0.15)) {
      await world.broker.publishRaw(queue, bytes(JSON.stringify(envelope)));
      await worker.clock.sleep(world.pick(600, 2_500, 4_000));
    } else if (world.injects("cancel during after", 0.08)) {
      void world.track(this.#cancel(messageId, this.#audit.topOf(messageId)));
      // The split must begin before the worker's polling notices the cancel.
      await worker.clock.sleep(world.pick(1, 20, 100));
    }
  }

  /** Returns a new list at each call, even for the same task. */
  #buildList(owner: Task, ownerId: string): JobPart[] {
    const world = this.#world;
    const size = world.injects("empty list", 0.05) ? 0 : world.pick(1, 2, 2, 3);
    const list = this.#audit.listed(owner, ownerId, size);
    const depth = owner.depth + 1;
    world.note(`${owner.name} returns L${list} with ${size} parts`);
    return Array.from({ length: size }, (_, index) => ({
      message: depth < MAX_DEPTH ? world.pick(BRANCH, LEAF, LEAF) : LEAF,
      data: { name: `L${list}.${index}`, list, depth, traceId: owner.traceId } satisfies Task,
    }));
  }

  /** Publishes an id, and then acts on its job a few times. */
  async #act(id: string): Promise<void> {
    const world = this.#world;
    const anyPart = (): string => world.pick(id, ...this.#audit.descendantsOf(id));
    const failedPart = (): string =>
      world.pick(id, ...this.#audit.descendantsOf(id).filter((part) => this.#hasFailed(part)));
    await this.#publish(id, 0);
    for (let step = 1, stepCount = world.pick(2, 5, 9); step <= stepCount; step++) {
      await world.clock.sleep(world.pick(5, 200, 1_000, 3_000, 8_000, 15_000));
      await world.pick(
        () => this.#publish(id, step),
        () => this.#publish(id, step),
        () => this.#cancel(world.pick(id, anyPart()), id),
        () => this.#retry(id),
        () => this.#retry(failedPart()),
        () => this.#redrive(undefined),
        () => this.#redrive(failedPart()),
      )();
    }
  }

  #hasFailed(id: string): boolean {
    return this.#audit.records.get(id)?.state === "failed";
  }

  async #publish(messageId: string, step: number): Promise<void> {
    const world = this.#world;
    const { bq, jobs } = this.#publisher;
    const task: Task = { name: `${messageId}${step}`, depth: 0, traceId: world.uuid() };
    const options = { messageId, traceId: task.traceId };
    const way = world.pick("bq.publish", "bq.publish", "jobs.publish", "jobs.publish", "restart");
    this.#audit.published(messageId, task);
    world.note(`${way} of ${task.name}`);
    if (step > 0) world.occurred.add(`repeated ${way}`);
    if (way === "bq.publish") {
      await bq.publish(BRANCH, task, options);
      this.#owed.set(messageId, [...this.#owed.get(messageId) ?? [], task.name]);
      return;
    }
    await jobs.publish(BRANCH, task, { ...options, restart: way !== "restart" || "finished" })
      .catch((error) => world.note(`the publish of ${task.name} throws ${error.code}`));
  }

  /** Repeats a call that a fault has interrupted, as the manual asks for cancels and retries. */
  async #repeat(what: string, call: () => Promise<boolean>): Promise<void> {
    this.#world.note(what);
    while (!await call().catch((error) => void this.#world.note(`${what} throws ${error}`))) {
      await this.#world.clock.sleep(1_000);
    }
    this.#world.note(`${what} returns`);
  }

  #cancel(id: string, rootId: string): Promise<void> {
    this.#cancelledIds.add(rootId);
    const { jobs } = id === rootId ? this.#operator : this.#laggingOperator;
    return this.#repeat(`the cancel of ${this.#audit.nameOf(id)}`, async () => {
      if (await jobs.cancel(id)) {
        this.#world.occurred.add(id === rootId ? "cancel" : "cancel of a part");
      }
      this.#audit.checkCancel(id);
      return true;
    });
  }

  #retry(id: string): Promise<void> {
    return this.#repeat(`the retry of ${this.#audit.nameOf(id)}`, async () => {
      const plan = await planRetryJobs(this.#operator.bq, { id });
      this.#world.note(`it plans ${plan.count}, and skips ${JSON.stringify(plan.skipped)}`);
      return this.#isComplete(IDS.includes(id) ? "retry" : "retry of a part", await plan.apply());
    });
  }

  #redrive(id: string | undefined): Promise<void> {
    return this.#repeat(`the redrive of ${id ? this.#audit.nameOf(id) : "all"}`, async () => {
      const options = id === undefined ? {} : { where: `id:${id}` };
      const plan = await planRedrive(this.#operator.bq, "default.dlq", options);
      return this.#isComplete("redrive", await plan.apply());
    });
  }

  #isComplete(action: string, { done, failed, error }: Report): boolean {
    if (done > 0 && this.#world.hasFaults) this.#world.occurred.add(action);
    return failed === 0 && error === undefined;
  }

  /** Waits until all jobs have ended, and no message or timer is left. */
  async #settle(): Promise<void> {
    await this.#world.advanceWhile(async () =>
      this.#audit.unfinishedIds().length > 0 || (await this.#findLeftovers()).length > 0
    );
    this.#audit.checkEnded();
    const leftovers = await this.#findLeftovers();
    this.#audit.check(leftovers.length === 0, 6, `left behind: ${leftovers}`);
  }

  async #findLeftovers(): Promise<string[]> {
    const { broker, store } = this.#world;
    const { ready, delayed, inFlight } = await broker.size();
    const messageCount = ready + (delayed ?? 0) + (inFlight ?? 0);
    const timerQueues = (await store.queues()).filter((queue) => !queue.startsWith("jobs "));
    const timers = await Promise.all(timerQueues.map((queue) => store.list(queue, { max: 10 })));
    return [
      ...messageCount > 0 ? [`${messageCount} messages`] : [],
      ...timers.flat().map(({ data }) => `the timer ${new TextDecoder().decode(data)}`),
    ];
  }

  /** Checks that each message from `bq.publish` ran, unless a mark or a cancel may have stopped it. */
  async #checkNoPublishLost(): Promise<void> {
    if (this.#marks) return;
    const letters = await Array.fromAsync(search(this.#world.broker, "default.dlq"));
    const deadNames = letters.map(({ data }) => (data as Task).name);
    for (const [id, names] of this.#owed) {
      for (const name of this.#cancelledIds.has(id) ? [] : names) {
        this.#audit.check(
          this.#audit.served.has(name) || deadNames.includes(name),
          7,
          `${name} is lost`,
        );
      }
    }
  }

  /** Retries each failed job that has no cancelled part. */
  async #recover(): Promise<void> {
    const audit = this.#audit;
    const stateOf = (id: string): string | undefined => audit.records.get(id)?.state;
    const failedIds = IDS.filter((id) =>
      stateOf(id) === "failed" && !audit.descendantsOf(id).map(stateOf).includes("cancelled")
    );
    if (failedIds.length === 0) return;
    await this.#world.advanceUntil(Promise.all(failedIds.map((id) => this.#retry(id))));
    await this.#settle();
    for (const id of failedIds) {
      audit.check(
        stateOf(id) === "done",
        8,
        `${id} is ${stateOf(id)} after a retry without faults`,
      );
    }
    this.#world.occurred.add("recovery");
  }
}
