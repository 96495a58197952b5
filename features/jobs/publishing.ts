/**
 * Publishes a job: its record, its message, and those of its parts.
 *
 * A job with a new id has its record stored first, and is then published as usual. Where a publish may be repeated,
 * because the caller gave the id or the job has parts, the message is stored as a timer in one step with its record.
 * A repeat then completes what is missing, and doubles nothing. For a new job without a delay or parts, that timer is
 * only a spare.
 *
 * @module
 */

import { BabelQueueError, PublishUncertainError } from "../../core/errors.ts";
import { projectionOf } from "../../core/projection.ts";
import { codeOf } from "../../core/thrown.ts";
import {
  checkOptions,
  duration,
  type OptionCheck,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import type { ClientInternals, EncodedMessage } from "../../runtime/api/internals.ts";
import { type MessageDefinition, queueOf } from "../../runtime/api/message.ts";
import {
  anything,
  PUBLISH_CHECKS,
  type PublishOptions,
} from "../../runtime/api/publish_options.ts";
import { namingItem, reportThrown } from "../../runtime/publish/publish_errors.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { isUncertain } from "../companion/store/store_calls.ts";
import { inheritedCancel } from "./cancelling.ts";
import { DirectSends } from "./direct_sends.ts";
import { DEFAULT_DEADLINE_MS, newGroup, partIdsOf } from "./groups.ts";
import { isFinal, type JobRecord, statusOf, UNFINISHED_MS } from "./record.ts";
import type { Found, Records } from "./records.ts";
import { withSnapshots } from "./snapshot.ts";
import { newStart } from "./starts.ts";
import type { JobPart, JobPublishOptions } from "./types.ts";

const MAX_PARTS = 20_000;
/** The timer of a message that is published directly is due so many milliseconds after that publish has timed out. */
const SPARE_MS = 15_000;

type Message = string | MessageDefinition<unknown, unknown>;
/** A message after the plug-ins. It has the time of its option `at`, if there is one. */
type Ready = EncodedMessage & { readonly dueAtMs?: number; readonly messageVersion?: string };
type Restart = JobPublishOptions["restart"];

function refusing(why: string): OptionCheck {
  return (name, value) => void (value === false || refuseOption(name, value, why));
}

function checkRestart(name: string, value: unknown): void {
  if (typeof value === "boolean" || value === "finished") return;
  refuseOption(name, value, 'true, false or "finished"');
}

/** @throws {BabelQueueError} `invalid_option`. */
export function checkedOptions(given: JobPublishOptions): JobPublishOptions {
  const cancelable = refusing("left out, because jobs.cancel() cancels any job");
  const { timeoutMs: _timeoutMs, signal: _signal, ...ofMessage } = PUBLISH_CHECKS;
  const ofPart = {
    ...ofMessage,
    cancelable,
    messageId: refusing("left out, because the id of a part is derived from its job"),
    message: anything,
    data: anything,
  };
  const checks = {
    ...PUBLISH_CHECKS,
    cancelable,
    restart: checkRestart,
    deadlineMs: duration(1),
    after: anything,
  };
  const { after, ...options } = checkOptions(given, checks);
  if (options.restart !== undefined && options.messageId === undefined) {
    refuseOption("restart", options.restart, "left out without 'messageId'");
  }
  if (after === undefined) {
    const { deadlineMs } = options;
    if (deadlineMs !== undefined) {
      refuseOption("deadlineMs", deadlineMs, "left out without 'after'");
    }
    return options;
  }
  if (!Array.isArray(after)) refuseOption("after", after, "an array of parts");
  if (after.length > MAX_PARTS) refuseOption("after.length", after.length, `at most ${MAX_PARTS}`);
  const parts = Array.from(after, (part, at) => checkOptions(part, ofPart, `after[${at}].`));
  return { ...options, after: parts.map(withSnapshots) };
}

/** Publishes the jobs of one client. */
export class JobPublisher {
  readonly #client: ClientInternals;
  readonly #records: Records;
  readonly #direct: DirectSends;
  #hasWarned = false;

  constructor(client: ClientInternals, records: Records) {
    this.#client = client;
    this.#records = records;
    this.#direct = new DirectSends(client, records);
  }

  /** Publishes a job without parts. */
  async publishOne(message: Message, data: unknown, given: JobPublishOptions): Promise<string> {
    const { restart, ...options } = given;
    const { messageId, timeoutMs = 30_000 } = options;
    const records = this.#records;
    /** What was stored for a message whose publish fails with the broker. */
    let direct: { record: ReturnType<Records["timerOf"]>; spare: StoredTimer[] } | undefined;
    let tidying: PromiseWithResolvers<boolean> | undefined;
    const write = async (encoded: Ready): Promise<void | "unsent" | "send"> => {
      const ready = this.#versioned(encoded, restart);
      const { id, key } = ready;
      const dueAtMs = this.#dueAtMs(ready);
      const isRepeatable = messageId !== undefined;
      for (let found: Found = {};; found = await records.read(id)) {
        if (!startsAnew(ready, found.record, restart)) return "unsent";
        const isNew = !ready.delayMs && found.version === undefined;
        // Several workers release timers side by side, so a timer would not keep the order of a key.
        // "finished" promises no order, and the answer "send" would publish the body without its version.
        const keepsOrder = isNew && key != null && restart !== "finished";
        const needsBroker = !isRepeatable || keepsOrder;
        const isDirect = needsBroker || (isNew && !this.#direct.isBrokerDown);
        const atMs = isDirect ? dueAtMs + timeoutMs + SPARE_MS : dueAtMs;
        const timers = isRepeatable ? [this.#timerOf(ready, atMs, found)] : [];
        const record = this.#waiting(ready, dueAtMs, {
          timerId: isDirect ? undefined : timers[0]!.id,
          ...inherited(found.record, ready),
        });
        const written = await records.replace(id, found, { record, timers }).catch((error) => {
          // A record without a timer starts nothing.
          throw isRepeatable ? publishErrorOf(error, records) : error;
        });
        if (written === undefined) continue;
        if (!isDirect) return;
        if (!needsBroker) {
          const { queue, body, headers } = ready;
          const message = {
            queue,
            id,
            body,
            ...(headers && { headers }),
            ...(key != null && { key }),
          };
          return await this.#direct.send(message, written, timers[0]!, timeoutMs);
        }
        direct = { record: records.timerOf(id, written.version!), spare: timers };
        if (isRepeatable) {
          tidying ??= Promise.withResolvers();
          this.#direct.spares.track(tidying.promise);
        }
        return "send";
      }
    };
    try {
      const id = await this.#client.publishInto(write, message, data, options);
      await this.#direct.remove(direct?.spare ?? []);
      return id;
    } catch (error) {
      const isUnsent = direct !== undefined && codeOf(error) !== "publish_uncertain";
      if (isUnsent) await this.#direct.remove([direct!.record, ...direct!.spare]);
      tidying?.resolve(isUnsent);
      throw error;
    } finally {
      tidying?.resolve(true);
    }
  }

  /**
   * Publishes a job and its parts.
   *
   * @param abandon Called with the id of a job whose parts were not all stored, if no repeat can complete it.
   */
  async publishGroup(
    message: Message,
    data: unknown,
    given: JobPublishOptions,
    abandon: (id: string) => Promise<unknown>,
  ): Promise<string> {
    const { after = [], deadlineMs = DEFAULT_DEADLINE_MS, restart, ...options } = given;
    const records = this.#records;
    const ready = this.#versioned(await this.#ready(message, data, options), restart);
    const { id } = ready;
    const failed = (error: unknown): never => {
      reportThrown(this.#client, ready.queue, error);
      throw error;
    };
    const writeFailed = (error: Error): never => failed(publishErrorOf(error, records));
    while (true) {
      const found = options.messageId === undefined ? {} : await records.read(id).catch(failed);
      const isNew = startsAnew(ready, found.record, restart);
      if (!isNew && isFinal(found.record?.state)) return id;
      const parent = isNew ? this.#parent(ready, after.length, deadlineMs, found) : undefined;
      const { group, expiresAtMs } = parent?.record ?? found.record!;
      if (group?.total !== after.length) {
        throw new BabelQueueError(
          "invalid_option",
          `Cannot publish job '${id}' with ${after.length} parts: it waits already, with ${
            group?.total ?? 0
          }`,
        );
      }
      const parts = await this.#readyParts(after, partIdsOf(group), options);
      this.#warnOfQueue(after, parts, options.queue);
      const writes = parts.map((part) => {
        const timer = this.#timerOf(part, this.#dueAtMs(part));
        const record = this.#waiting(part, timer.dueAtMs, { timerId: timer.id, parentId: id });
        // A part's record outlives the run of its parent.
        const lasting = { ...record, expiresAtMs: Math.max(record.expiresAtMs, expiresAtMs) };
        return { id: part.id, record: lasting, timers: [timer] };
      });
      options.signal?.throwIfAborted();
      if (parent && !await records.replace(id, found, parent).catch(writeFailed)) continue;
      const caller = {};
      const stored = await Promise.allSettled(
        writes.map((write) => records.replace(write.id, {}, write, caller)),
      );
      const failure = stored.find((one) => one.status === "rejected");
      if (failure === undefined) return id;
      if (options.messageId === undefined) await abandon(id).catch(() => {});
      return writeFailed(failure.reason);
    }
  }

  #parent(
    ready: Ready,
    total: number,
    deadlineMs: number,
    found: Found,
  ): { record: JobRecord; timers: StoredTimer[] } {
    const notBeforeMs = this.#dueAtMs(ready);
    const dueAtMs = Math.max(notBeforeMs, total > 0 ? this.#records.now() + deadlineMs : 0);
    const timer = this.#timerOf(ready, dueAtMs, found);
    const group = { ...newGroup(total), notBeforeMs, deadlineMs };
    const record = this.#waiting(ready, timer.dueAtMs, {
      timerId: timer.id,
      group,
      ...inherited(found.record, ready),
    });
    return { record, timers: [timer] };
  }

  /** Parts do not inherit the queue of their job, and the default queue may have no worker. */
  #warnOfQueue(
    given: readonly JobPart[],
    parts: readonly Ready[],
    queue: string | undefined,
  ): void {
    const { queue: byDefault } = this.#client;
    if (this.#hasWarned || queue === undefined || queue === byDefault) return;
    this.#hasWarned = given.some((part, at) =>
      (part.queue ?? queueOf(part.message)) === undefined && parts[at]!.queue === byDefault
    );
    if (!this.#hasWarned) return;
    const message =
      `a job goes to '${queue}', and its parts to the default queue '${byDefault}'; ` +
      "give each part its own 'queue'";
    this.#client.emit({ level: "warn", type: "warning", code: "partsOnDefaultQueue", message });
  }

  /** Passes all parts through their schemas and the plug-ins, so that nothing is stored if one is invalid. */
  async #readyParts(
    parts: readonly JobPart[],
    ids: readonly string[],
    { signal, timeoutMs, traceId }: PublishOptions,
  ): Promise<Ready[]> {
    const shared = { signal, timeoutMs, traceId };
    const results = await Promise.allSettled(parts.map(({ message, data, ...own }, at) => {
      const options = { ...shared, ...own, messageId: ids[at] } as PublishOptions;
      return this.#ready(message as Message, data, options).catch(namingItem(at, "after"));
    }));
    return results.map((one) => {
      if (one.status === "rejected") throw one.reason;
      return one.value;
    });
  }

  async #ready(message: Message, data: unknown, options: PublishOptions): Promise<Ready> {
    let ready: Ready | undefined;
    const keep = (one: Ready): Promise<void> => Promise.resolve(void (ready = one));
    await this.#client.publishInto(keep, message, data, options);
    if (ready !== undefined) return ready;
    throw new BabelQueueError("publish_failed", "Cannot publish a job: a plug-in has left it out");
  }

  #versioned(ready: Ready, restart: Restart): Ready {
    if (restart !== "finished") return ready;
    return { ...ready, ...newStart(ready.body, this.#records.link) };
  }

  #dueAtMs({ dueAtMs, delayMs = 0 }: Ready): number {
    const nowMs = this.#records.now();
    return Math.ceil(Math.max(nowMs, dueAtMs ?? nowMs + delayMs));
  }

  #timerOf({ queue, body, headers, key }: Ready, atMs: number, earlier?: Found): StoredTimer {
    const { writer } = this.#records.link;
    const message = {
      body,
      ...(headers && { headers }),
      ...(key !== undefined && { key }),
      // A broker that detects duplicates may still know the id from the earlier job.
      ...(earlier?.version !== undefined && { timer: { writeId: writer.nextId() } }),
    };
    return writer.timerOf(queue, message, atMs, { isNew: true });
  }

  #waiting(ready: Ready, dueAtMs: number, more: Partial<JobRecord>): JobRecord {
    const [updatedAtMs, expiresAtMs] = [this.#records.now(), dueAtMs + UNFINISHED_MS];
    return {
      state: "waiting",
      attempt: 0,
      queue: ready.queue,
      urn: urnOf(ready),
      messageVersion: ready.messageVersion,
      updatedAtMs,
      expiresAtMs,
      ...more,
    };
  }
}

/** Returns the fields that a restarted job takes from the record which it replaces. */
function inherited(earlier: JobRecord | undefined, ready: Ready): Partial<JobRecord> {
  return {
    cancelledAtMs: inheritedCancel(earlier, ready.body),
    previous: earlier && ready.messageVersion ? statusOf(ready.id, earlier) : undefined,
  };
}

/**
 * Returns false when the job with this id will run, or must stay as it is, so that a publish has nothing to do.
 *
 * @throws {BabelQueueError} `invalid_option` when that job is of another kind; `job_cancelled` while the message of a
 *   cancelled job may still come, and would run too.
 */
function startsAnew(ready: Ready, record: JobRecord | undefined, restart: Restart = true): boolean {
  if (record === undefined) return true;
  const { state, isDropped, urn } = record;
  if (restart && (state === "failed" || (state === "cancelled" && isDropped))) return true;
  if (restart && state === "cancelled") {
    throw new BabelQueueError(
      "job_cancelled",
      `Cannot publish job '${ready.id}' again yet: it was cancelled, and no worker has dropped its message; use another id`,
    );
  }
  if (urn === undefined || urn === urnOf(ready)) return restart === "finished" && state === "done";
  throw new BabelQueueError(
    "invalid_option",
    `Cannot publish job '${ready.id}' as '${urnOf(ready)}': a job of '${urn}' has that id, ` +
      "and an id counts for all queues; put the kind of job into the id",
  );
}

/**
 * When the answer to the write of a job's timer is lost, the job may run. Programs with other companions than that of
 * the edge repeat such a publish on `connection`, so they get that code.
 */
function publishErrorOf(error: Error, { link }: Records): Error {
  return link.isAtEdge && isUncertain(error)
    ? new PublishUncertainError(error.message, { cause: error })
    : error;
}

function urnOf({ body }: Ready): string | undefined {
  return projectionOf(body)?.urn;
}
