/**
 * The jobs of a client.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import { BabelQueueError } from "../../core/errors.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  duration,
  oneOf,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import type { HandlerContext, MessageContext } from "../../runtime/api/context.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import type { MessageDefinition } from "../../runtime/api/message.ts";
import type { Middleware } from "../../runtime/api/plugin.ts";
import type { HandleOptions } from "../../runtime/api/router.ts";
import { markCurrentJobs } from "../../runtime/api/other_releases.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import type { Link } from "../companion/link.ts";
import { cancelJob } from "./cancelling.ts";
import { endJobOf } from "./ending.ts";
import { eraseJob } from "./erasing.ts";
import { Groups } from "./groups.ts";
import { JobWorker } from "./job_worker.ts";
import { MessageEnds } from "./message_ends.ts";
import { checkedOptions, JobPublisher } from "./publishing.ts";
import { MAX_ID_LENGTH, type Retention, statusOf } from "./record.ts";
import { Records } from "./records.ts";
import { snapshotOf, withSnapshots } from "./snapshot.ts";
import type {
  AnyDefinition,
  HandlerOf,
  InputOf,
  JobId,
  NoJob,
  OnlyJob,
  ResultOf,
  StatusOf,
  Typed,
} from "./typed.ts";
import type {
  JobHandler,
  JobPublishOptions,
  JobsOptions,
  JobStatus,
  JobWatchOptions,
} from "./types.ts";
import { changesOf, unknownJob } from "./watching.ts";

type Message = string | MessageDefinition<unknown, unknown>;

/** The parts that need the companion. That of `companion: true` is loaded after the client is made. */
interface Parts {
  readonly records: Records;
  readonly groups: Groups;
  readonly publisher: JobPublisher;
  readonly ends: MessageEnds;
  worker?: JobWorker;
}

/**
 * Publishes, runs and follows jobs. A job is an ordinary message with a record in the companion,
 * so make one of these in publishers and in workers.
 *
 * @example Zip an album when its photos are resized
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { Jobs } from "@bq/core/jobs";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { companion: true, deadLetter: true });
 * const jobs = new Jobs(bq);
 * jobs.handle("urn:babel:photos:resize", ({ name }) => `small-${name}`);
 * jobs.handle("urn:babel:albums:zip", async (_, ctx) => (await ctx.parts()).map((part) => part.result));
 * const after = ["a.jpg", "b.jpg"].map((name) => ({ message: "urn:babel:photos:resize", data: { name } }));
 * const id = await jobs.publish("urn:babel:albums:zip", {}, { after });
 * const running = bq.run();
 * assert.deepEqual(await jobs.result(id), ["small-a.jpg", "small-b.jpg"]);
 * await bq.close();
 * await running;
 * ```
 */
export class Jobs {
  readonly #client: ClientInternals;
  readonly #retention: Retention;
  #parts: Parts | undefined;

  /**
   * Adds jobs to a client. A job is a message whose state, progress and result you can read by its
   * id. They are stored in the client's `companion`, which publishers and workers must share.
   *
   * Create one in both, and register handlers with `jobs.handle`, because `bq.handle` leaves a job
   * `waiting`.
   *
   * @param bq A client with the option `companion`.
   * @param options The times for which records are kept.
   * @throws {BabelQueueError} `unsupported` without a companion, or for a store without `swap` or
   *   `find`; `invalid_option`.
   */
  constructor(bq: BabelQueue, options: JobsOptions = {}) {
    this.#retention = checkOptions(options, { keepMs: duration(1), keepFailedMs: duration(1) });
    if (bq?.internals?.handleInside === undefined) refuseOption("bq", bq, "a BabelQueue");
    this.#client = bq.internals;
    if (this.#client.companion === undefined) {
      const why = "their records are kept there";
      throw new BabelQueueError(
        "unsupported",
        `Cannot follow jobs without the option 'companion': ${why}`,
      );
    }
    const link = this.#client.companionNow?.();
    if (link !== undefined) this.#partsOf(link);
    // Each call that needs the companion reports its failure.
    else this.#loaded().catch(() => {});
    this.#client.beforeEnd?.((...end) =>
      this.#parts
        ? this.#parts.ends.note(...end)
        : this.#loaded().then(({ ends }) => ends.note(...end), () => {})
    );
  }

  // Subclasses and test doubles declare only the untyped form of a method. They compile as long as
  // that overload is the last, and both have equally many type parameters, without constraints.
  // An id of type `any` takes the first overload, so the methods that read a job also start with an untyped one.

  /** Registers the handler of a {@linkcode Job}, whose result and progress must have its types. */
  handle<Definition, Output>(
    message: Definition & AnyDefinition<Output> & OnlyJob<Definition>,
    handler: NoInfer<HandlerOf<Definition & object, Output>>,
    options?: HandleOptions,
  ): this;
  /**
   * Registers the handler of a job, as `bq.handle` does. What it returns is the job's result. It
   * also follows a message that was published in any other way, from its first run.
   *
   * @param message The URN, or a definition whose schema gives the data's type.
   * @param handler Gets the data, and a context with `progress` and `parts`.
   * @param options Those of `bq.handle`.
   * @returns These jobs.
   * @throws {BabelQueueError} as `bq.handle`.
   *
   * @example Report progress, and return a result
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true, deadLetter: true });
   * const jobs = new Jobs(bq);
   * jobs.handle<{ user: number }>("urn:babel:users:export", ({ user }, ctx) => {
   *   ctx.progress({ percent: 50 });
   *   return { url: `/files/${user}.csv` };
   * });
   * const id = await jobs.publish("urn:babel:users:export", { user: 7 });
   * await bq.consume();
   * assert.deepEqual(await jobs.result(id), { url: "/files/7.csv" });
   * await bq.close();
   * ```
   */
  handle<Input = JsonObject, Output = Input>(
    message: string | (MessageDefinition<Input, Output> & NoJob),
    handler: NoInfer<JobHandler<Output>>,
    options?: HandleOptions,
  ): this;
  handle<Input = JsonObject, Output = Input>(
    message: string | MessageDefinition<Input, Output>,
    handler: NoInfer<JobHandler<Output>>,
    options: HandleOptions = {},
  ): this {
    callable("handler", handler);
    const { maxAttempts = this.#client.maxAttempts, onFinalFailure } = options ?? {};
    if (onFinalFailure !== undefined) callable("onFinalFailure", onFinalFailure);
    const own = (ctx: HandlerContext): MessageContext => ctx as MessageContext;
    const around: Middleware = async (ctx, next) =>
      await (this.#parts?.worker ?? await this.#worker())
        .around(own(ctx), next, maxAttempts, () => own(ctx).leaveSlot(around));
    this.#client.handleInside!(
      markCurrentJobs(around),
      message as Message,
      (data, ctx) => this.#parts!.worker!.inside(handler as JobHandler<unknown>, data, own(ctx)),
      {
        ...options,
        onFinalFailure: async (error, ctx) => {
          await (await this.#worker()).failed(error, own(ctx));
          await onFinalFailure?.(error, ctx);
        },
      },
    );
    // An idle worker removes expired records too. Each call that needs the companion reports its failure.
    this.#worker().catch(() => {});
    return this;
  }

  /**
   * Publishes a {@linkcode Job}, as `bq.publish` does, and stores its record. The returned id
   * carries the job's types to `status`, `watch` and `result`. A repeat with the same `messageId`
   * publishes nothing while the job waits or runs; after its end, `restart` decides.
   */
  publish<Definition>(
    message: Definition & AnyDefinition & OnlyJob<Definition>,
    data: NoInfer<InputOf<Definition & object>>,
    options?: JobPublishOptions,
  ): Promise<JobId<Definition>>;
  /**
   * Publishes a job, as `bq.publish` does, and stores its record.
   *
   * With `messageId`, a repeat is safe: it publishes nothing while the job waits, runs or is done,
   * and completes a job whose parts were not all stored. A job that has failed or was cancelled
   * starts anew, unless `restart` is false. With `restart: "finished"`, a done job does too.
   *
   * @param message The URN, or a definition whose schema the data must satisfy.
   * @param data The payload.
   * @param options Those of `bq.publish`, and the parts that the job waits for.
   * @returns The id of the job, which is `meta.id` of its message.
   * @throws {BabelQueueError} as `bq.publish`; `connection` when the companion is down;
   *   `publish_uncertain` when a companion over HTTP has not confirmed a job that may run;
   *   `job_cancelled` for the id of a cancelled job whose message is still on its way;
   *   `invalid_option` for the id of a job with another URN.
   *
   * @example A unique job: the second call publishes nothing
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true, deadLetter: true });
   * const jobs = new Jobs(bq);
   * await jobs.publish("urn:babel:users:export", { user: 7 }, { messageId: "export-7" });
   * await jobs.publish("urn:babel:users:export", { user: 7 }, { messageId: "export-7" });
   * assert.equal((await bq.size()).ready, 1);
   * await bq.close();
   * ```
   */
  publish<Input = object>(
    message: string | MessageDefinition<Input, unknown>,
    data: NoInfer<Input>,
    options?: JobPublishOptions,
  ): Promise<string>;
  async publish<Input = object>(
    message: string | MessageDefinition<Input, unknown>,
    data: NoInfer<Input>,
    options: JobPublishOptions = {},
  ): Promise<string> {
    let checked = checkedOptions(options);
    if (this.#parts === undefined) {
      data = snapshotOf(data);
      checked = withSnapshots(checked);
    }
    const { publisher } = this.#parts ?? await this.#loaded();
    return await (checked.after === undefined
      ? publisher.publishOne(message as Message, data, checked)
      : publisher.publishGroup(message as Message, data, checked, (id) => this.cancel(id)));
  }

  /** Reads the status of a job; undefined when it has no record. */
  status<Result = unknown>(id: string & NoJob): Promise<JobStatus<Result> | undefined>;
  /** Reads the status of a job, with the types of its {@linkcode JobId}. */
  status<Id>(id: Id & string & Typed): Promise<StatusOf<Id> | undefined>;
  /**
   * Reads the state, progress and result of a job. The record of a finished job expires after
   * `keepMs`, an hour by default.
   *
   * @param id The id of the job.
   * @returns Undefined when it has no record, or that has expired.
   * @throws {ConnectionError} when the companion is down.
   *
   * @example Look up a job
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true, deadLetter: true });
   * const jobs = new Jobs(bq);
   * const id = await jobs.publish("urn:babel:users:export", { user: 7 });
   * const status = await jobs.status(id);
   * assert.equal(status?.state, "waiting");
   * await bq.close();
   * ```
   */
  status<Result = unknown>(id: string): Promise<JobStatus<Result> | undefined>;
  async status<Result = unknown>(id: string): Promise<JobStatus<Result> | undefined> {
    const { records } = await this.#loaded();
    const { record } = await records.read(checkedId(id));
    return record && statusOf(id, record) as JobStatus<Result>;
  }

  /**
   * Reads the status of each part of a job, in the order of `after`.
   *
   * @param id The id of the job.
   * @returns An empty list for a job without parts.
   * @throws {BabelQueueError} `unknown_job` when it has no record; `connection`.
   *
   * @example See how far each part is
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true, deadLetter: true });
   * const jobs = new Jobs(bq);
   * const after = ["a.jpg", "b.jpg"].map((name) => ({
   *   message: "urn:babel:photos:resize",
   *   data: { name },
   * }));
   * const id = await jobs.publish("urn:babel:albums:zip", {}, { after });
   * const parts = await jobs.parts(id);
   * assert.deepEqual(parts.map((part) => part.state), ["waiting", "waiting"]);
   * await bq.close();
   * ```
   */
  async parts<Result = unknown>(id: string): Promise<JobStatus<Result>[]> {
    const { records, groups } = await this.#loaded();
    const { record } = await records.read(checkedId(id));
    if (record === undefined) throw unknownJob(id);
    return await groups.partsOf(record) as JobStatus<Result>[];
  }

  /** Yields the status of a job, and then each change, until the job has ended. */
  watch<Result = unknown>(
    id: string & NoJob,
    options?: JobWatchOptions,
  ): AsyncGenerator<JobStatus<Result>, void>;
  /** Yields each status of a job until it has ended, with the types of its {@linkcode JobId}. */
  watch<Id>(id: Id & string & Typed, options?: JobWatchOptions): AsyncGenerator<StatusOf<Id>, void>;
  /**
   * Yields the status of a job, and then each change that it sees, until the job has ended. It
   * waits through an outage of the companion.
   *
   * @param id The id of the job.
   * @param options `signal` ends the iteration, without an error. `ifUnknown` can wait for a record.
   * @returns The statuses. The last one is final.
   * @throws {BabelQueueError} `unknown_job` when it has no record; `closed`.
   *
   * @example Follow the progress
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   *
   * const bq = new BabelQueue(memory(), { companion: true, deadLetter: true });
   * const jobs = new Jobs(bq);
   * jobs.handle("urn:babel:users:export", (_, ctx) => ctx.progress({ percent: 100 }));
   * const running = bq.run();
   * const id = await jobs.publish("urn:babel:users:export", { user: 7 });
   * for await (const { state, progress } of jobs.watch(id)) console.log(state, progress);
   * await bq.close();
   * await running;
   * ```
   */
  watch<Result = unknown>(
    id: string,
    options?: JobWatchOptions,
  ): AsyncGenerator<JobStatus<Result>, void>;
  async *watch<Result = unknown>(
    id: string,
    options: JobWatchOptions = {},
  ): AsyncGenerator<JobStatus<Result>, void> {
    const checked = checkOptions(options, {
      signal: abortSignal,
      ifUnknown: oneOf("throw", "wait"),
    });
    const { records } = await this.#loaded();
    yield* changesOf(records, checkedId(id), checked) as AsyncGenerator<JobStatus<Result>, void>;
  }

  /**
   * Waits for the result of a job. Throws if the job fails or is cancelled. It has no timeout, so
   * pass a `signal`.
   */
  result<Result = unknown>(id: string & NoJob, options?: JobWatchOptions): Promise<Result>;
  /**
   * Waits for the result of a job, which has the type of its {@linkcode JobId}. Throws if the job
   * fails or is cancelled. It has no timeout, so pass a `signal`.
   */
  result<Id>(id: Id & string & Typed, options?: JobWatchOptions): Promise<ResultOf<Id>>;
  /**
   * Waits for the result of a job. Throws if the job fails or is cancelled. It has no timeout, so
   * pass a `signal`.
   *
   * @param id The id of the job.
   * @param options `signal` ends the wait with its reason. The job goes on.
   * @returns The value that its handler returned.
   * @throws {BabelQueueError} `job_failed`, `job_cancelled`, and as `watch`.
   *
   * @example Wait for at most 30 seconds
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true, deadLetter: true });
   * const jobs = new Jobs(bq);
   * jobs.handle("urn:babel:users:export", ({ user }) => `/files/${user}.csv`);
   * const running = bq.run();
   * const id = await jobs.publish("urn:babel:users:export", { user: 7 });
   * const url = await jobs.result<string>(id, { signal: AbortSignal.timeout(30_000) });
   * assert.equal(url, "/files/7.csv");
   * await bq.close();
   * await running;
   * ```
   */
  result<Result = unknown>(id: string, options?: JobWatchOptions): Promise<Result>;
  async result<Result = unknown>(id: string, options: JobWatchOptions = {}): Promise<Result> {
    for await (const { state, result, error } of this.watch<Result>(id, options)) {
      if (state === "done") return result as Result;
      const start = `Cannot get the result of job '${id}'`;
      if (state === "cancelled") {
        throw new BabelQueueError("job_cancelled", `${start}: it was cancelled`);
      }
      if (state === "failed") {
        throw new BabelQueueError("job_failed", `${start}: it failed: ${error?.message}`, {
          cause: error,
        });
      }
    }
    throw options.signal!.reason;
  }

  /**
   * Cancels a job and its parts. One that waits never starts, and one that runs has its
   * `ctx.signal` aborted within a second. Its message is neither retried nor dead-lettered.
   *
   * @param id The id of the job.
   * @returns True if this call has cancelled a job that had not ended. An id without a record gives
   *   false, and is cancelled all the same, in case its message is on its way.
   * @throws {ConnectionError} when the companion is down.
   *
   * @example Cancel a job that waits
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true, deadLetter: true });
   * const jobs = new Jobs(bq);
   * const id = await jobs.publish("urn:babel:users:export", { user: 7 });
   * assert.equal(await jobs.cancel(id), true);
   * assert.equal((await jobs.status(id))?.state, "cancelled");
   * await bq.close();
   * ```
   */
  async cancel(id: string): Promise<boolean> {
    const { records, groups } = await this.#loaded();
    return await cancelJob(records, groups, checkedId(id));
  }

  /**
   * Removes the result, progress and error of a job and its parts. A done job stays `done`, with
   * the result `undefined`. Any other job, and every part, becomes `cancelled`. It removes no
   * message or dead letter from the broker.
   *
   * @param id The id of the job.
   * @returns False until the message of a cancelled job has been dropped, because its handler may
   *   still store a result. Call it again then. An id without a record gives true.
   * @throws {ConnectionError} when the companion is down.
   *
   * @example Erase the result of a job
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true, deadLetter: true });
   * const jobs = new Jobs(bq);
   * jobs.handle("urn:babel:users:export", () => "ada@example.com");
   * const id = await jobs.publish("urn:babel:users:export", { user: 7 });
   * await bq.consume();
   * assert.equal(await jobs.erase(id), true);
   * assert.equal(await jobs.result(id), undefined);
   * await bq.close();
   * ```
   */
  async erase(id: string): Promise<boolean> {
    const { records, groups } = await this.#loaded();
    return await eraseJob(records, groups, checkedId(id));
  }

  async #loaded(): Promise<Parts> {
    return this.#partsOf((await this.#client.companion)!);
  }

  async #worker(): Promise<JobWorker> {
    const parts = await this.#loaded();
    return parts.worker ??= new JobWorker(parts.records, parts.groups, this.#retention);
  }

  #partsOf(link: object): Parts {
    if (this.#parts !== undefined) return this.#parts;
    const records = new Records(link as Link);
    const publisher = new JobPublisher(this.#client, records);
    const groups = new Groups(records);
    const ends = new MessageEnds(
      records.link,
      (end) => endJobOf(records, groups, end, this.#retention),
    );
    records.link.releaser.beforePark = (...end) => ends.note(...end);
    return this.#parts = { records, groups, publisher, ends };
  }
}

function checkedId(id: string): string {
  if (typeof id === "string" && id !== "" && id.length <= MAX_ID_LENGTH) return id;
  return refuseOption("id", id, `a string of 1 to ${MAX_ID_LENGTH} characters`);
}
