/**
 * Plays one history for `outbox_model_test.ts`. Publishers, readers and an operator act at random
 * while the world injects faults. Then the faults stop, and everything must come to rest.
 *
 * @module
 */

import { BabelQueueError, NonRetriableError } from "@bq/core";
import type { TimerSwap } from "@bq/core/companion";
import type { Jobs } from "@bq/core/jobs";
import { decodeRecord } from "../../../../features/jobs/record_format.ts";
import { Audit, describe, isUnfinished, type Publish, type View, viewOf } from "./audit.ts";
import type { Transaction } from "./table.ts";
import type { Process, World } from "./world.ts";

const URN = "urn:babel:reports:build";
const IDS = ["a", "b", "c", "d"];

const decoder = new TextDecoder();

export class History {
  readonly #world: World;
  readonly #audits: Audit[];
  readonly #publisher: Process;
  readonly #operator: Process;
  readonly #failureRate: number;
  readonly #stopReaders = new AbortController();

  constructor(world: World) {
    this.#world = world;
    this.#audits = IDS.map((id) => new Audit(world, id));
    this.#publisher = world.spawn();
    this.#operator = world.spawn();
    this.#failureRate = world.pick(0.2, 0.5, 0.8);
    world.onSwap = (swap) => this.#noteSwap(swap);
    world.table.onClaim = ({ body }) => {
      const [audit, row] = this.#publishIn(body)!;
      world.note(`${row.name} is claimed`);
      audit.noteClaim(row);
    };
    world.table.onDelete = ({ body }) => {
      const [audit, row] = this.#publishIn(body)!;
      world.note(`${row.name} is deleted`);
      audit.checkDeletion(row);
    };
  }

  async play(): Promise<string[]> {
    const world = this.#world;
    const audits = this.#audits;
    this.#startWorker();
    world.startRelay();
    world.startRelay();
    await world.advanceUntil(Promise.all(audits.map((audit) => this.#act(audit))));

    world.hasFaults = false;
    world.note("the faults stop");
    const isBusy = ({ waitingRows, current }: Audit): boolean =>
      waitingRows.length > 0 || isUnfinished(current);
    await world.advanceWhile(() => Promise.resolve(audits.some(isBusy)));
    for (const audit of audits) audit.checkRest();
    this.#stopReaders.abort();
    await world.advanceUntil(Promise.all(audits.map((audit) => this.#read(audit, "status"))));

    await world.stop();
    return audits.flatMap(({ violations }) => violations);
  }

  /** Finds the publish whose name occurs in an encoded message. */
  #publishIn(text: string): [Audit, Publish] | undefined {
    for (const audit of this.#audits) {
      const publish = audit.publishes.find(({ name }) => text.includes(name));
      if (publish !== undefined) return [audit, publish];
    }
  }

  /** A swap holds a job's record, followed by the job's message if the swap starts the job. */
  #noteSwap({ timers: [entry, message] }: TimerSwap): void {
    const record = entry && decodeRecord(entry.data);
    if (entry === undefined || record === undefined) return;
    const audit = this.#audits.find(({ id }) => entry.id.endsWith(` ${id}`))!;
    const started = message && this.#publishIn(decoder.decode(message.data))?.[1];
    const view = viewOf(record);
    this.#world.note(
      `${audit.id} is ${describe(view)}${started ? `: ${started.name} starts` : ""}`,
    );
    audit.noteWrite(view, started);
  }

  #startWorker(): void {
    const world = this.#world;
    const { bq, jobs } = world.spawn();
    jobs.handle<{ name: string }>(URN, async ({ name }, { attempt }) => {
      const [audit, publish] = this.#publishIn(name)!;
      world.note(`${name} runs, attempt ${attempt}`);
      if (attempt === 1) audit.checkRun(publish);
      await world.clock.sleep(world.pick(1, 1, 100, 600, 2_000));
      if (attempt === 1 && world.random() < 0.1) throw new Error("busy");
      if (world.random() < this.#failureRate) throw new NonRetriableError(name);
      return name;
    });
    void bq.run({ concurrency: world.pick(1, 4, 4) });
  }

  /** Acts on one id. A step often follows the previous one immediately, and sometimes overlaps it. */
  async #act(audit: Audit): Promise<void> {
    const world = this.#world;
    const transact = (): Promise<void> => this.#transact(audit);
    const steps = [
      ...[transact, transact, transact, transact, transact],
      () => this.#publishDirectly(audit),
      () => this.#read(audit, "status"),
      () => this.#read(audit, "status"),
      () => void world.track(this.#read(audit, "watch")),
      () => void world.track(this.#read(audit, "result")),
      // A cancel excuses the loss of earlier rows, so some ids have none.
      ...world.pick([], [() => this.#stop(audit, "cancel"), () => this.#stop(audit, "erase")]),
      ...world.pick([], [() => this.#stop(audit, "cancel")]),
    ];
    for (let remaining = world.pick(8, 16, 24); remaining > 0; remaining--) {
      const step = world.track(Promise.resolve(world.pick(...steps)()));
      if (world.random() < 0.7) await step;
      const pauseMs = world.pick(0, 0, 0, 5, 200, 700, 2_000);
      if (pauseMs > 0) await world.clock.sleep(pauseMs);
    }
  }

  async #publish(audit: Audit, transaction?: Transaction): Promise<Publish> {
    const world = this.#world;
    const restart = world.pick<Publish["restart"]>(true, true, false, "finished", "finished");
    const publish = audit.beginPublish(transaction ? "row" : "direct publish", restart);
    const delayMs = world.pick(0, 0, 0, 0, 1_500);
    world.note(`${publish.name} is a ${publish.kind}, restart: ${restart}, delayMs: ${delayMs}`);
    await this.#publisher.jobs.publish(URN, { name: publish.name }, {
      messageId: audit.id,
      restart,
      ...(delayMs > 0 && { delayMs }),
      ...(transaction && { transaction }),
    });
    return publish;
  }

  async #publishDirectly(audit: Audit): Promise<void> {
    try {
      await this.#publish(audit);
    } catch (error) {
      // The id of a cancelled job stays in use until its message is dropped.
      if (codeOf(error) !== "job_cancelled") audit.violate(8, `a publish throws ${error}`);
    }
  }

  /** Writes one or two rows. A transaction that stays open finishes in the background. */
  async #transact(audit: Audit): Promise<void> {
    const world = this.#world;
    const transaction: Transaction = [];
    const rows = [await this.#publish(audit, transaction)];
    if (world.random() < 0.15) rows.push(await this.#publish(audit, transaction));
    const names = rows.map(({ name }) => name).join(" ");
    if (world.injects("rollback", 0.2)) return world.note(`${names} is rolled back`);
    const commit = (): Promise<void> => {
      world.note(`${names} is committed`);
      for (const row of rows) audit.noteCommit(row);
      return world.table.commit(transaction);
    };
    const openMs = world.pick(0, 0, 0, 0, 300, 4_000);
    if (openMs === 0) await commit();
    else void world.track(world.clock.sleep(openMs).then(commit));
  }

  async #stop(audit: Audit, method: "cancel" | "erase"): Promise<void> {
    this.#noteCall(audit, method);
    await audit.checkStop(method, () => this.#operator.jobs[method](audit.id))
      .catch((error) => audit.violate(8, `${method} throws ${error}`));
  }

  /** Reads in a new process, so that the world can tell which records this reader has seen. */
  async #read(audit: Audit, method: "status" | "watch" | "result"): Promise<void> {
    const world = this.#world;
    const reader = `${method}@${audit.tick()}`;
    const called = audit.tick();
    const reads: Audit["current"][] = [];
    const rowsAtCall = audit.waitingRows;
    const { bq, jobs } = world.spawn({
      onRead: () => void reads.push(audit.current),
      onLookup() {
        if (
          rowsAtCall.some(({ started, deleted }) =>
            started > called && started < deleted && deleted < Infinity
          )
        ) {
          world.occurred.add("row is started and deleted during a lookup");
        }
      },
    });
    this.#noteCall(audit, method, reader);
    const { signal } = this.#stopReaders;
    try {
      for await (const view of viewsOf(jobs, method, audit.id, signal)) {
        world.note(`${reader} of ${audit.id} reports ${describe(view)}`);
        if (method === "status" || isUnfinished(view)) audit.checkView(reader, view, called);
        else audit.checkEnd(reader, view, called, reads);
      }
      if (method !== "status" && signal.aborted) audit.violate(8, `${reader} never finishes`);
    } catch (error) {
      audit.violate(8, `${reader} throws ${error}`);
    }
    await bq.close();
  }

  #noteCall({ id, waitingRows }: Audit, method: string, label: string = method): void {
    this.#world.note(`${label} of ${id} is called`);
    if (waitingRows.length > 0) this.#world.occurred.add(`${method} while a row waits`);
  }
}

const codeOf = (error: unknown): string | undefined =>
  error instanceof BabelQueueError ? error.code : undefined;

/** Yields what a reading method reports, whether it returns, yields or throws that. */
async function* viewsOf(
  jobs: Jobs,
  method: "status" | "watch" | "result",
  id: string,
  signal: AbortSignal,
): AsyncGenerator<View> {
  try {
    if (method === "status") yield viewOf(await jobs.status(id));
    else if (method === "result") yield { state: "done", name: await jobs.result(id, { signal }) };
    else for await (const status of jobs.watch(id, { signal })) yield viewOf(status);
  } catch (error) {
    const code = codeOf(error);
    const cause = (error as Error).cause as Error | undefined;
    if (code === "unknown_job") yield { state: "none" };
    else if (code === "job_cancelled") yield { state: "cancelled" };
    else if (code === "job_failed") yield { state: "failed", name: cause?.message };
    else throw error;
  }
}
