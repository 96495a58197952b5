/**
 * Publishes a job: its record, its message, and those of its parts.
 *
 * A job with a new id has its record stored first, and is then published as usual. Where a publish may be repeated,
 * because the caller gave the id or the job has parts, the message is stored as a timer in one step with its record.
 * A repeat then completes what is missing, and doubles nothing.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { codeOf } from "../../core/thrown.ts";
import {
  checkOptions,
  duration,
  type OptionCheck,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import type { ClientInternals, EncodedMessage } from "../../runtime/api/internals.ts";
import type { MessageDefinition } from "../../runtime/api/message.ts";
import {
  anything,
  PUBLISH_CHECKS,
  type PublishOptions,
} from "../../runtime/api/publish_options.ts";
import { namingItem } from "../../runtime/publish/publish_errors.ts";
import type { StoredTimer } from "../companion/store.ts";
import { newGroup, partIdsOf } from "./groups.ts";
import { type JobRecord, UNFINISHED_MS } from "./record.ts";
import type { Found, Records } from "./records.ts";
import type { JobPart, JobPublishOptions } from "./types.ts";

const MAX_PARTS = 20_000;
const DEFAULT_DEADLINE_MS = 7 * 86_400_000;
/** The timer of a message that is published directly is due so many milliseconds after that publish has timed out. */
const SPARE_MS = 15_000;

type Message = string | MessageDefinition<unknown, unknown>;
/** A message after the plug-ins. It has the time of its option `at`, if there is one. */
type Ready = EncodedMessage & { readonly dueAtMs?: number };

function refusing(why: string): OptionCheck {
  return (name, value) => void (value === false || refuseOption(name, value, why));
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
  const checks = { ...PUBLISH_CHECKS, cancelable, deadlineMs: duration(1), after: anything };
  const { after, ...options } = checkOptions(given, checks);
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
  return { ...options, after: parts };
}

/** Publishes the jobs of one client. */
export class JobPublisher {
  readonly #client: ClientInternals;
  readonly #records: Records;

  constructor(client: ClientInternals, records: Records) {
    this.#client = client;
    this.#records = records;
  }

  /** Publishes a job without parts. */
  async publishOne(message: Message, data: unknown, options: PublishOptions): Promise<string> {
    const records = this.#records;
    /** What was stored for a message that is published directly. */
    let direct: { record: ReturnType<Records["timerOf"]>; spare: StoredTimer[] } | undefined;
    const write = async (ready: Ready): Promise<void | "unsent" | "send"> => {
      const { id, key } = ready;
      const dueAtMs = this.#dueAtMs(ready);
      const isRepeatable = options.messageId !== undefined;
      for (let found: Found = {};; found = await records.read(id)) {
        if (!startsAnew(id, found.record)) return "unsent";
        // Several workers release timers side by side, so only a direct publish keeps the order of a key.
        const keepsOrder = key != null && !ready.delayMs && found.version === undefined;
        const isDirect = !isRepeatable || keepsOrder;
        const atMs = isDirect ? dueAtMs + (options.timeoutMs ?? 30_000) + SPARE_MS : dueAtMs;
        const timers = isRepeatable ? [this.#timerOf(ready, atMs, found)] : [];
        const record = this.#waiting(ready, dueAtMs, {
          timerId: isDirect ? undefined : timers[0]!.id,
        });
        const written = await records.replace(id, found, { record, timers });
        if (written === undefined) continue;
        if (!isDirect) return;
        direct = { record: records.timerOf(id, written.version!), spare: timers };
        return "send";
      }
    };
    try {
      const id = await this.#client.publishInto(write, message, data, options);
      await this.#remove(direct?.spare ?? []);
      return id;
    } catch (error) {
      const isUnsent = direct !== undefined && codeOf(error) !== "publish_uncertain";
      if (isUnsent) await this.#remove([direct!.record, ...direct!.spare]);
      throw error;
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
    const { after = [], deadlineMs = DEFAULT_DEADLINE_MS, ...options } = given;
    const records = this.#records;
    const ready = await this.#ready(message, data, options);
    const { id } = ready;
    while (true) {
      const found = options.messageId === undefined ? {} : await records.read(id);
      if (found.record?.state === "done") return id;
      const isNew = startsAnew(id, found.record);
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
      const writes = parts.map((part) => {
        const timer = this.#timerOf(part, this.#dueAtMs(part));
        const record = this.#waiting(part, timer.dueAtMs, { timerId: timer.id, parentId: id });
        // A part's record outlives the run of its parent.
        const lasting = { ...record, expiresAtMs: Math.max(record.expiresAtMs, expiresAtMs) };
        return { id: part.id, record: lasting, timers: [timer] };
      });
      options.signal?.throwIfAborted();
      if (parent && !await records.replace(id, found, parent)) continue;
      const caller = {};
      const stored = await Promise.allSettled(
        writes.map((write) => records.replace(write.id, {}, write, caller)),
      );
      const failure = stored.find((one) => one.status === "rejected");
      if (failure === undefined) return id;
      if (options.messageId === undefined) await abandon(id).catch(() => {});
      throw failure.reason;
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
    const group = { ...newGroup(total), notBeforeMs };
    const record = this.#waiting(ready, timer.dueAtMs, { timerId: timer.id, group });
    return { record, timers: [timer] };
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

  #waiting({ queue }: Ready, dueAtMs: number, more: Partial<JobRecord>): JobRecord {
    const [updatedAtMs, expiresAtMs] = [this.#records.now(), dueAtMs + UNFINISHED_MS];
    return { state: "waiting", attempt: 0, queue, updatedAtMs, expiresAtMs, ...more };
  }

  /** If this fails, a record stays `waiting` until it expires, and a spare timer delivers its message. */
  async #remove(timers: Parameters<Records["link"]["releaser"]["withdraw"]>[0][]): Promise<void> {
    if (timers.length === 0) return;
    await this.#records.call("remove jobs", (store, signal) => store.remove(timers, signal))
      .catch(() => {});
  }
}

/**
 * Returns false when the job with this id is done or will run, so that a publish has nothing to do.
 *
 * @throws {BabelQueueError} `job_cancelled` while the message of a cancelled job may still come, and would run too.
 */
function startsAnew(id: string, record: JobRecord | undefined): boolean {
  if (record?.state !== "cancelled") return record === undefined || record.state === "failed";
  if (record.isDropped) return true;
  throw new BabelQueueError(
    "job_cancelled",
    `Cannot publish job '${id}' again yet: it was cancelled, and no worker has dropped its message; use another id`,
  );
}
