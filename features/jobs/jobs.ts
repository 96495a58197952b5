/**
 * `Jobs`, the public API of jobs. It validates arguments, hooks into the client, and delegates:
 * `publishing.ts` publishes a job, `job_worker.ts` runs it, and `record_store.ts` keeps its _record_
 * (state, progress and result) in the _companion_, a store alongside the broker.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import { BabelQueueError, DecryptError } from "../../core/errors.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  duration,
  flag,
  oneOf,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import type { Outbox } from "../../outbox/mod.ts";
import type { HandlerContext, MessageContext } from "../../runtime/api/context.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import type { MessageDefinition } from "../../runtime/api/message.ts";
import type { Middleware } from "../../runtime/api/plugin.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import type { Link } from "../companion/link.ts";
import { cancelJob } from "./cancelling.ts";
import { CommittedJobs, type JobView } from "./committed_jobs.ts";
import { failJobOfMessage } from "./ending.ts";
import { eraseJob } from "./erasing.ts";
import { GroupPublisher } from "./group_publishing.ts";
import { Groups } from "./groups.ts";
import type { JobRoute } from "./handler_calls.ts";
import type { RetryRules } from "./job_attempt.ts";
import { JobWorker } from "./job_worker.ts";
import { MessageEnds } from "./message_ends.ts";
import { PartBuilder } from "./new_parts.ts";
import { hasLockedResult, Opener } from "./opening.ts";
import { checkJobOptions, checkOutbox } from "./option_checks.ts";
import { writeRow } from "./outbox_rows.ts";
import { failedPartIn } from "./part_check.ts";
import { PlainHandlerCheck } from "./plain_handlers.ts";
import { JobPublisher } from "./publishing.ts";
import { isUsableId, MAX_ID_LENGTH, type Retention, statusOf } from "./record_format.ts";
import { Records } from "./record_store.ts";
import { RowStarts } from "./row_starts.ts";
import { snapshotOf, withSnapshots } from "./snapshot.ts";
import type {
  AnyDefinition,
  HandlerOf,
  InputOf,
  JobId,
  NoJob,
  OnlyJob,
  ProgressOf,
  ResultOf,
  StatusOf,
  Typed,
} from "./typed.ts";
import type {
  JobHandleOptions,
  JobHandler,
  JobPublishOptions,
  JobsOptions,
  JobStatus,
  JobWatchOptions,
} from "./types.ts";
import { unknownJobError, watchJob } from "./watching.ts";

type Message = string | MessageDefinition<unknown, unknown>;

/** The objects that need the companion. With `companion: true`, its code loads asynchronously. */
interface Services {
  readonly records: Records;
  readonly groups: Groups;
  readonly parts: PartBuilder;
  readonly publisher: JobPublisher;
  readonly groupPublisher: GroupPublisher;
  readonly messageEnds: MessageEnds;
  readonly rowStarts: RowStarts;
  /** Set if there is an outbox. */
  readonly committedJobs: CommittedJobs | undefined;
  worker?: JobWorker;
}

/**
 * Publishes, runs and tracks jobs. A job is an ordinary message with a record in the companion.
 * Create an instance in both publishers and workers.
 *
 * @example Zip an album when its photos are resized
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { Jobs } from "@bq/core/jobs";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { companion: true });
 * const jobs = new Jobs(bq);
 * jobs.handle("urn:babel:photos:resize", ({ name }) => `small-${name}`);
 * jobs.handle("urn:babel:albums:zip", async (_, ctx) => (await ctx.parts()).map((part) => part.result), {
 *   after: () => ["a.jpg", "b.jpg"].map((name) => ({ message: "urn:babel:photos:resize", data: { name } })),
 * });
 * const id = await jobs.publish("urn:babel:albums:zip", {});
 * const running = bq.run();
 * assert.deepEqual(await jobs.result(id), ["small-a.jpg", "small-b.jpg"]);
 * await bq.close();
 * await running;
 * ```
 */
export class Jobs {
  readonly #client: ClientInternals;
  readonly #retention: Retention;
  readonly #outbox: Outbox | undefined;
  readonly #opener: Opener;
  #services: Services | undefined;

  /**
   * Adds jobs to a client. A job is a message whose state, progress and result you can read by its
   * id. They are stored in the client's `companion`, which publishers and workers must share.
   *
   * Create an instance in both. Register handlers with `jobs.handle`, because a handler from
   * `bq.handle` refuses a job.
   *
   * @param bq A client with the option `companion`.
   * @param options How long records are kept, and the outbox for jobs in transactions.
   * @throws {BabelQueueError} `unsupported` without a companion; `invalid_option`.
   */
  constructor(bq: BabelQueue, options: JobsOptions = {}) {
    // JavaScript callers can pass anything, so check for the internal method that `handle` needs.
    if (bq?.internals?.handleInside === undefined) refuseOption("bq", bq, "a BabelQueue");
    this.#client = bq.internals;
    const { outbox, ...retention } = checkOptions(options, {
      keepMs: duration(1),
      keepFailedMs: duration(1),
      outbox: (_, value) => checkOutbox(value as Outbox, this.#client),
    });
    this.#outbox = outbox;
    this.#opener = new Opener(this.#client);
    this.#retention = retention;
    if (this.#client.companion === undefined) {
      const reason = "job records are stored in the companion";
      throw new BabelQueueError(
        "unsupported",
        `Cannot track jobs without the option 'companion': ${reason}`,
      );
    }
    const link = this.#client.companionNow();
    if (link !== undefined) this.#getOrCreateServices(link);
    // A failure to load is reported later, by each call that needs the companion.
    else this.#loadServices().catch(() => {});
    // Fail a job whose message is dead-lettered or dropped without an `onFinalFailure` call.
    this.#client.beforeEnd((...args) =>
      this.#services
        ? this.#services.messageEnds.recordEnd(...args)
        : this.#loadServices().then(({ messageEnds }) => messageEnds.recordEnd(...args), () => {})
    );
    const plainHandlers = new PlainHandlerCheck(async () => (await this.#loadServices()).records);
    this.#client.beforePlainHandler((ctx) => plainHandlers.check(ctx));
    this.#client.startJobRows = async (rows) => (await this.#loadServices()).rowStarts.start(rows);
  }

  // The order of the overloads below matters. Users' subclasses and test doubles declare only a
  // method's untyped form. They compile only if that overload comes last, and both forms have the
  // same number of type parameters, without constraints. An id of type `any` matches the first
  // overload, so the methods that read a job also start with an untyped overload.

  /**
   * Registers a job handler, like `bq.handle`. The handler's return value is the job's result, and
   * `ctx.progress` reports its progress. Both must have the types that the {@linkcode Job} declares.
   */
  handle<Definition, Output>(
    message: Definition & AnyDefinition<Output> & OnlyJob<Definition>,
    handler: NoInfer<HandlerOf<Definition, Output>>,
    options?: NoInfer<JobHandleOptions<Output, ProgressOf<JobId<Definition>>>>,
  ): this;
  /**
   * Registers a job handler, like `bq.handle`. The handler's return value is the job's result. A
   * message that was not published with `jobs.publish` is tracked too, from its first run.
   *
   * @param message The URN, or a definition whose schema gives the data's type.
   * @param handler Receives the data, and a context with `progress` and `parts`.
   * @param options The options of `bq.handle`, plus `after`, which creates the job's parts.
   * @returns This instance.
   * @throws {BabelQueueError} the same errors as `bq.handle`.
   *
   * @example Report progress, and return a result
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true });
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
    options?: NoInfer<JobHandleOptions<Output>>,
  ): this;
  handle<Input = JsonObject, Output = Input>(
    message: string | MessageDefinition<Input, Output>,
    handler: NoInfer<JobHandler<Output>>,
    jobOptions: NoInfer<JobHandleOptions<Output>> = {},
  ): this {
    callable("handler", handler);
    const { after, allowFailedParts, ...options } = jobOptions ?? {};
    if (after !== undefined) callable("after", after);
    if (allowFailedParts !== undefined) flag("allowFailedParts", allowFailedParts);
    const route = { handler, after, allowFailedParts } as JobRoute;
    const { maxAttempts = this.#client.maxAttempts, onFinalFailure } = options;
    if (onFinalFailure !== undefined) callable("onFinalFailure", onFinalFailure);
    const retries: RetryRules = {
      maxAttempts,
      delayMsAfter: (attempt) => this.#client.retryDelayMs(attempt, options),
    };
    const asMessageContext = (ctx: HandlerContext): MessageContext => ctx as MessageContext;
    const jobMiddleware: Middleware = (ctx, next) => {
      const worker = this.#services?.worker;
      if (worker === undefined) return this.#loadWorker().then(() => jobMiddleware(ctx, next));
      return worker.runDelivery(asMessageContext(ctx), next, retries, jobMiddleware);
    };
    // The middleware runs outside all plugins, so it has loaded the worker before the handler runs.
    this.#client.handleInside(
      jobMiddleware,
      message as Message,
      (data, ctx) => this.#services!.worker!.callHandler(route, data, asMessageContext(ctx)),
      {
        ...options,
        onFinalFailure: async (error, ctx) => {
          const worker = await this.#loadWorker();
          const hasJobFailed = await worker.storeFailure(error, asMessageContext(ctx));
          if (hasJobFailed) await onFinalFailure?.(error, ctx);
        },
      },
    );
    // Create the worker now, so that expired records are removed even if no job arrives. A failure
    // to load is reported later, by each call that needs the companion.
    this.#loadWorker().catch(() => {});
    return this;
  }

  /**
   * Publishes a {@linkcode Job}, like `bq.publish`, and stores its record. The returned id carries
   * the job's types to `status`, `watch` and `result`. A repeat with the same `messageId` publishes
   * nothing while the job waits or runs. Once the job has ended, `restart` decides.
   */
  publish<Definition>(
    message: Definition & AnyDefinition & OnlyJob<Definition>,
    data: NoInfer<InputOf<Definition>>,
    options?: JobPublishOptions,
  ): Promise<JobId<Definition>>;
  /**
   * Publishes a job, like `bq.publish`, and stores its record.
   *
   * With `messageId`, a repeat is safe: it publishes nothing while the job waits, runs or is done,
   * except for parts that an earlier call failed to store. A failed or cancelled job is restarted,
   * unless `restart` is false. With `restart: "finished"`, a done job is restarted too.
   *
   * With `transaction`, it only writes a row to the outbox. A relay applies those rules later. If a
   * job's whole handler is `withTransaction(...)`, it may publish its own id in that transaction,
   * with `restart: "finished"`. That run starts after the job's end, unless the job is cancelled.
   *
   * @param message The URN, or a definition whose schema the data must satisfy.
   * @param data The payload.
   * @param options The options of `bq.publish`, plus the parts that the job waits for.
   * @returns The id of the job, which is `meta.id` of its message.
   * @throws {BabelQueueError} the errors of `bq.publish`; `connection` when the companion is down;
   *   `publish_uncertain` when a companion over HTTP did not confirm the job, which may still run;
   *   `job_cancelled` for the id of a cancelled job whose message is still in flight;
   *   `invalid_option` for the id of a job with another URN.
   *
   * @example A unique job: the second call publishes nothing
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true });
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
    let settings = checkJobOptions(options);
    // Nothing may be awaited before this, because a SQLite transaction can be synchronous.
    if (settings.transaction !== undefined) {
      return await writeRow(this.#outbox, message as Message, data, settings);
    }
    if (this.#services === undefined) {
      // The caller may modify these objects while the companion loads.
      data = snapshotOf(data);
      settings = withSnapshots(settings);
    }
    const { publisher, groupPublisher } = this.#services ?? await this.#loadServices();
    return await (settings.after === undefined
      ? publisher.publishOne(message as Message, data, settings)
      : groupPublisher.publishGroup(message as Message, data, settings, (id) => this.cancel(id)));
  }

  /**
   * Reads the state, progress and result of a job. Returns undefined if the job has no record. The
   * record of a done job expires after `keepMs`, an hour by default.
   */
  status<Result = unknown>(id: string & NoJob): Promise<JobStatus<Result> | undefined>;
  /**
   * Reads the state, progress and result of a job, typed by its {@linkcode JobId}. Returns undefined
   * if the job has no record. The record of a done job expires after `keepMs`, an hour by default.
   */
  status<Id>(id: Id & string & Typed): Promise<StatusOf<Id> | undefined>;
  /**
   * Reads the state, progress and result of a job. The record of a done job expires after
   * `keepMs`, an hour by default.
   *
   * @param id The id of the job.
   * @returns The status, or undefined if the job has no record or the record has expired.
   * @throws {ConnectionError} when the companion is down.
   *
   * @example Look up a job
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true });
   * const jobs = new Jobs(bq);
   * const id = await jobs.publish("urn:babel:users:export", { user: 7 });
   * const status = await jobs.status(id);
   * assert.equal(status?.state, "waiting");
   * await bq.close();
   * ```
   */
  status<Result = unknown>(id: string): Promise<JobStatus<Result> | undefined>;
  async status<Result = unknown>(id: string): Promise<JobStatus<Result> | undefined> {
    const { record, committed } = await this.#read(id);
    const status = record ? await this.#opener.openStatus(statusOf(id, record)) : committed;
    return status as JobStatus<Result> | undefined;
  }

  /**
   * Reads the status of each part of a job, in the order of `after`.
   *
   * @param id The id of the job.
   * @returns One status per part, or an empty list for a job without parts.
   * @throws {BabelQueueError} `unknown_job` if the job has no record; `connection`.
   *
   * @example See how far each part is
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true });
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
    const { record, committed } = await this.#read(id);
    if (committed !== undefined) return [];
    if (record === undefined) throw unknownJobError(id);
    const { groups } = await this.#loadServices();
    const statuses = await groups.readPartStatuses(record);
    return await this.#opener.openStatuses(statuses) as JobStatus<Result>[];
  }

  /** Yields the status of a job, and then each change, until the job has ended. */
  watch<Result = unknown>(
    id: string & NoJob,
    options?: JobWatchOptions,
  ): AsyncGenerator<JobStatus<Result>, void>;
  /** Yields each status of a job until it has ended, with the types of its {@linkcode JobId}. */
  watch<Id>(id: Id & string & Typed, options?: JobWatchOptions): AsyncGenerator<StatusOf<Id>, void>;
  /**
   * Yields the status of a job, and then each change that it sees, until the job has ended. If the
   * companion is down, it keeps waiting.
   *
   * @param id The id of the job.
   * @param options `signal` stops the iteration without an error. With `ifUnknown: "wait"`, it
   *   waits for a job that has no record yet.
   * @returns The statuses. The last one is final.
   * @throws {BabelQueueError} `unknown_job` if the job has no record; `closed`.
   *
   * @example Follow the progress
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   *
   * const bq = new BabelQueue(memory(), { companion: true });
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
    const statuses = this.#watch(id, options, (status) => this.#opener.openStatus(status));
    yield* statuses as AsyncGenerator<JobStatus<Result>, void>;
  }

  async *#watch(
    id: string,
    options: JobWatchOptions,
    open: (status: JobStatus) => Promise<JobStatus>,
  ): AsyncGenerator<JobStatus, void> {
    const settings = checkOptions(options, {
      signal: abortSignal,
      ifUnknown: oneOf("throw", "wait"),
    });
    const { records, committedJobs } = await this.#loadServices();
    yield* watchJob(records, validateId(id), settings, committedJobs, open);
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
   * @param options If `signal` aborts, the call rejects with its reason. The job is not cancelled.
   * @returns The handler's return value.
   * @throws {BabelQueueError} `job_failed`, `job_cancelled`, and the errors of `watch`.
   *   `invalid_data` if the job is done, but its result could not be stored.
   * @throws {DecryptError} if the result is encrypted, and this client lacks the key.
   *
   * @example Wait for at most 30 seconds
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true });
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
    // Decrypting the progress could cost a call to a key service, and nobody would see it.
    const openResult = (status: JobStatus): Promise<JobStatus> =>
      this.#opener.openStatus({ ...status, progress: undefined });
    for await (const status of this.#watch(id, options, openResult)) {
      const { state, result, error } = status;
      if (state === "done" && error === undefined) return result as Result;
      const errorPrefix = `Cannot get the result of job '${id}'`;
      if (state === "done" && hasLockedResult(status)) {
        throw new DecryptError(`${errorPrefix}. ${error!.message}`);
      }
      if (state === "done") {
        const message = `${errorPrefix}: the job is done, but has no result. ${error!.message}`;
        throw new BabelQueueError("invalid_data", message, { cause: error });
      }
      if (state === "cancelled") {
        throw new BabelQueueError("job_cancelled", `${errorPrefix}: it was cancelled`);
      }
      if (state === "failed") {
        const reason = error?.message ?? "its error has been erased";
        const message = `${errorPrefix}: it failed: ${reason}${await this.#quotePart(reason)}`;
        throw new BabelQueueError("job_failed", message, { cause: error });
      }
    }
    // `watch` returns without a final status only if the signal has aborted.
    throw options.signal!.reason;
  }

  /** Returns a sentence with the error of the part that failed its parent, or "" if there is none. */
  async #quotePart(parentError: string): Promise<string> {
    const partId = failedPartIn(parentError);
    if (partId === undefined) return "";
    const { records } = await this.#loadServices();
    // An outage of the store must not hide that the job has failed.
    const part = await records.read(partId).then(({ record }) => record, () => undefined);
    return part?.state === "failed" && part.error
      ? `. The part's error: ${part.error.message}`
      : "";
  }

  /**
   * Cancels a job and its parts, to any depth. A waiting job never starts, unless it is just about to. A running
   * job has its `ctx.signal` aborted within a second. The job's message is neither retried nor
   * dead-lettered.
   *
   * @param id The id of the job.
   * @returns True if this call cancelled an unfinished job. For an id without a record it returns
   *   false, but still cancels the id, in case its message is in flight.
   * @throws {ConnectionError} when the companion is down.
   *
   * @example Cancel a job that waits
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true });
   * const jobs = new Jobs(bq);
   * const id = await jobs.publish("urn:babel:users:export", { user: 7 });
   * assert.equal(await jobs.cancel(id), true);
   * assert.equal((await jobs.status(id))?.state, "cancelled");
   * await bq.close();
   * ```
   */
  async cancel(id: string): Promise<boolean> {
    const { records, groups, committedJobs } = await this.#loadServices();
    validateId(id);
    return await (committedJobs?.cancel(groups, id) ?? cancelJob(records, groups, id));
  }

  /**
   * Removes the result, progress and error of a job and its parts. A done job stays `done`, with
   * the result `undefined`. Any other job, and a part that loses a result, becomes `cancelled`.
   * Messages and dead letters are not removed from the broker.
   *
   * @param id The id of the job.
   * @returns False until the message of a cancelled job has been dropped, because its handler may
   *   still store a result. In that case, call it again later. True for an id without a record.
   * @throws {ConnectionError} when the companion is down.
   *
   * @example Erase the result of a job
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Jobs } from "@bq/core/jobs";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true });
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
    const { records, groups, committedJobs } = await this.#loadServices();
    validateId(id);
    const rows = await committedJobs?.findRowsToSpend(id) ?? [];
    if (rows.length > 0) {
      // Cancelling a committed job replaces the record of an earlier job, which names its parts.
      await eraseJob(records, groups, id);
      await committedJobs!.spend(id, rows);
    }
    return await eraseJob(records, groups, id);
  }

  async #read(id: string): Promise<JobView> {
    const { records, committedJobs } = await this.#loadServices();
    return await (committedJobs ?? records).read(validateId(id));
  }

  async #loadServices(): Promise<Services> {
    return this.#getOrCreateServices((await this.#client.companion)!);
  }

  async #loadWorker(): Promise<JobWorker> {
    const services = await this.#loadServices();
    const { records, groups, parts } = services;
    return services.worker ??= new JobWorker(this.#client, records, groups, parts, this.#retention);
  }

  #getOrCreateServices(link: object): Services {
    if (this.#services !== undefined) return this.#services;
    const records = new Records(link as Link, true);
    const publisher = new JobPublisher(this.#client, records);
    const parts = new PartBuilder(this.#client, records);
    const groups = new Groups(records);
    const groupPublisher = new GroupPublisher(this.#client, records, parts, groups);
    const messageEnds = new MessageEnds(
      records.link,
      (message) => failJobOfMessage(records, groups, message, this.#retention),
    );
    // A timer that cannot be published is parked (set aside), which fails its job too.
    records.link.releaser.beforePark = (...args) => messageEnds.recordEnd(...args);
    const rowStarts = new RowStarts(records, publisher);
    const committedJobs = this.#outbox && new CommittedJobs(records, this.#outbox);
    this.#services = {
      records,
      groups,
      parts,
      publisher,
      groupPublisher,
      messageEnds,
      rowStarts,
      committedJobs,
    };
    return this.#services;
  }
}

function validateId(id: string): string {
  if (typeof id === "string" && isUsableId(id)) return id;
  return refuseOption("id", id, `a string of 1 to ${MAX_ID_LENGTH} characters`);
}
