/**
 * Stores delayed messages as _timers_ in the companion's store, and batches concurrent writes.
 *
 * Every write of a timer has a unique `version`. An ordinary timer also uses that as its `id`. The
 * id of a _cancelable_ message's timer is derived from `meta.id` instead, so that a later publish
 * replaces it. Such a message also has a separate _message version_, described in `versions.ts`.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { asError, codeOf } from "../../../core/thrown.ts";
import { uuid } from "../../../core/uuid.ts";
import { VERSION_MEMBER } from "../../../internal/util/message_version.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { PublishOutcome } from "../../../transports/kit/transport.ts";
import { CallBatcher } from "../store/call_line.ts";
import type { Names } from "../store/names.ts";
import type { Releaser } from "./releaser.ts";
import { runningVersionOf } from "./running_versions.ts";
import type { StoredTimer } from "../store/store.ts";
import { afterOtherCall, isUncertain, type StoreCalls } from "../store/store_calls.ts";
import { DUE_MEMBER, encodeTimer, PARKED_AT_MS, type Timer } from "./timer.ts";
import {
  putCorrections,
  putFromHandlers,
  putOrdinary,
  underEachId,
  type VersionCall,
  type VersionWrite,
} from "./version_writes.ts";
import { identityOf, retryReplacedWarning, successorOf } from "./versions.ts";
import { withMeta } from "./with_meta.ts";

/** A message delayed this long carries its due time, so that it does not look like a backlog. */
const LONG_DELAY_MS = 60_000;

const CONFIRMED: PublishOutcome = { status: "confirmed" };

/** A queued write. `put` is the function that will store it. */
interface Write extends VersionWrite {
  readonly put: typeof putOrdinary;
  readonly signal: AbortSignal | undefined;
  readonly refusal: WriteOptions["refusal"];
}

export interface WriteOptions {
  /** The message's `meta.id`, if it is cancelable. */
  readonly cancelId?: string | undefined;
  /** True for a copy of a message that the broker has already delivered, such as a retry. */
  readonly isCopy?: boolean;
  /** True if this client has just encoded the body. A raw body is never modified. */
  readonly isNew?: boolean | undefined;
  /** An object that all timers of one publish have in common, so that they can share a call. */
  readonly caller?: object;
  /** If it aborts while the write is still queued, the timer is not sent. */
  readonly signal?: AbortSignal;
  /**
   * The broker's pending check of the queue. If it resolves with an error, the write fails. The
   * write waits for it inside its batch, so that later writes and cancels cannot overtake it.
   */
  readonly refusal?: Promise<Error | undefined> | undefined;
}

/** Writes a client's timers. Writes to the same id stay in order, so the last publish wins. */
export class TimerWriter {
  readonly #calls: StoreCalls;
  readonly #names: Names;
  readonly #host: CompanionHost;
  readonly #releaser: Pick<Releaser, "stored" | "withdraw">;
  /** A random string that keeps this writer's ids distinct from those of other processes. */
  readonly #writerId: string = uuid().replaceAll("-", "").slice(-16);
  #nextSerial = 0;
  #lastRank = 0;
  readonly #batcher: CallBatcher<Write, PublishOutcome>;
  /** By `meta.id`, a promise that resolves when a cancelable message's writes have all finished. */
  readonly #pendingByMessageId: Map<string, Promise<unknown>> = new Map();
  readonly #pendingWrites: Set<Promise<unknown>> = new Set();

  constructor(
    calls: StoreCalls,
    names: Names,
    host: CompanionHost,
    releaser: Pick<Releaser, "stored" | "withdraw">,
  ) {
    this.#calls = calls;
    this.#names = names;
    this.#host = host;
    this.#releaser = releaser;
    this.#batcher = new CallBatcher(calls, host.clock, {
      call: (writes, evenIfFull) => this.#writeAll(writes, evenIfFull),
      errorIn: (outcome) =>
        outcome.status !== "confirmed" && codeOf(outcome.error) === "connection"
          ? outcome.error
          : undefined,
    });
  }

  /** Returns a unique, increasing id. Timers with equal due times are released in id order. */
  nextId(): string {
    const serial = this.#nextSerial++;
    return this.#writerId + serial.toString(36).padStart(8, "0");
  }

  /** Returns a new message version. Its _rank_, the leading number, follows the clock and grows. */
  nextVersion(): string {
    this.#lastRank = Math.max(this.#lastRank + 1, Math.floor(this.#host.clock.now()) * 1_000);
    return `${this.#lastRank}-${this.#writerId}`;
  }

  /**
   * Builds a message's timer without storing it. Throws if the broker could never accept it.
   *
   * @param atMs The due time, in Unix milliseconds.
   * @param parentVersion The running version, if a handler is republishing its own message.
   */
  timerOf(
    queue: string,
    message: Timer["message"],
    atMs: number,
    { cancelId, isCopy, isNew }: WriteOptions,
    parentVersion?: string,
  ): StoredTimer {
    const version = this.nextId();
    const dueAtMs = Math.min(Math.ceil(atMs), PARKED_AT_MS - 1);
    // A broker that detects duplicates may already have seen the `meta.id` of a copy or of a
    // republished message, so give it a new id to check.
    const deduplication = (isCopy || cancelId !== undefined) && { writeId: version };
    const newIdentity = cancelId === undefined ? undefined : {
      id: cancelId,
      version: parentVersion ? successorOf(parentVersion, version) : this.nextVersion(),
    };
    const identity = isCopy ? identityOf(message.body) : newIdentity;
    const id = identity ? this.#names.timerOf(identity.id) : version;
    let { body } = message;
    if (isNew && dueAtMs - this.#host.clock.now() >= LONG_DELAY_MS) {
      body = withMeta(body, DUE_MEMBER, dueAtMs);
    }
    if (newIdentity) body = withMeta(body, VERSION_MEMBER, newIdentity.version);
    const outgoing = { ...message, body, timer: { ...message.timer, ...deduplication } };
    if (!isCopy) this.#host.transport.forCompanion?.checkName?.(queue, outgoing);
    return {
      id,
      version,
      queue: this.#names.of(queue),
      dueAtMs,
      data: encodeTimer({
        queue,
        dueAtMs,
        message: outgoing,
        messageVersion: identity?.version,
        retryOf: isCopy && identity ? id : undefined,
      }),
    };
  }

  /** Stores a message that is due at the Unix time `atMs`. It rejects only if `timerOf` throws. */
  write(
    queue: string,
    message: Timer["message"],
    atMs: number,
    options: WriteOptions,
  ): Promise<PublishOutcome> {
    const { cancelId } = options;
    const outcome = this.#enqueueWrite(queue, message, atMs, options);
    if (cancelId !== undefined) {
      const allDone: Promise<unknown> = Promise.allSettled([this.written(cancelId), outcome]).then(
        () => {
          const isLatest = this.#pendingByMessageId.get(cancelId) === allDone;
          if (isLatest) this.#pendingByMessageId.delete(cancelId);
        },
      );
      this.#pendingByMessageId.set(cancelId, allDone);
    }
    return outcome;
  }

  /** Resolves when all writes of a cancelable message that have started so far have finished. */
  async written(messageId: string): Promise<void> {
    await afterOtherCall(this.#pendingByMessageId.get(messageId), this.#host.clock);
  }

  /** Resolves when the writes in progress have finished. Use it only once no more can start. */
  async idle(): Promise<void> {
    await Promise.allSettled(this.#pendingWrites);
  }

  async #enqueueWrite(
    queue: string,
    message: Timer["message"],
    atMs: number,
    options: WriteOptions,
  ): Promise<PublishOutcome> {
    const { cancelId, isCopy, signal, refusal } = options;
    const parentVersion = cancelId && runningVersionOf(cancelId);
    const timer = this.timerOf(queue, message, atMs, options, parentVersion);
    const { id, version, data } = timer;
    // `timerOf` makes `id` differ from `version` only for a cancelable message.
    const isCancelableRetry = isCopy === true && id !== version;
    const putNew = id === version ? putOrdinary : putCorrections;
    const put = isCancelableRetry || parentVersion ? putFromHandlers : putNew;
    const caller = id === version ? options.caller : undefined;
    const write = { timer, parent: parentVersion, put, signal, refusal };
    const pendingOutcome = this.#batcher.submit(write, {
      id,
      bytes: data.length,
      caller,
      evenIfFull: isCopy,
    });
    this.#pendingWrites.add(pendingOutcome);
    const outcome = await pendingOutcome.catch(failedOutcome);
    this.#pendingWrites.delete(pendingOutcome);
    // After an uncertain write, the worker falls back to a settlement without a timer. The copy may
    // have been stored after all, so remove it, or the message would arrive twice.
    if (isCopy && outcome.status === "uncertain") {
      for (const candidate of isCancelableRetry ? underEachId(timer) : [timer]) {
        this.#releaser.withdraw(candidate);
      }
    }
    return outcome;
  }

  /** Makes one store call for each `put` function, and skips aborted writes. It never rejects. */
  async #writeAll(writes: readonly Write[], evenIfFull: boolean): Promise<PublishOutcome[]> {
    const ownOutcomes = new Map<VersionWrite, PublishOutcome>();
    for (const write of writes) {
      const error = write.refusal && await write.refusal;
      if (error) ownOutcomes.set(write, failedOutcome(error));
    }
    // An aborted or refused write is grouped under `undefined`. The writes of a group share one
    // outcome, apart from those that have their own.
    const putFunctions = writes.map((write) =>
      write.signal?.aborted || ownOutcomes.has(write) ? undefined : write.put
    );
    const outcomes = new Map<Write["put"] | undefined, PublishOutcome>();
    await Promise.all([...new Set(putFunctions)].map(async (put) => {
      const batch = writes.filter((_, index) => putFunctions[index] === put);
      outcomes.set(
        put,
        put
          ? await this.#writeBatch(batch, evenIfFull, ownOutcomes)
          : failedOutcome(new Error("the write to the companion was aborted")),
      );
    }));
    return putFunctions.map((put, index) => ownOutcomes.get(writes[index]!) ?? outcomes.get(put)!);
  }

  /** Returns the outcome of the batch, and adds stored and refused writes to `ownOutcomes`. */
  async #writeBatch(
    batch: readonly Write[],
    evenIfFull: boolean,
    ownOutcomes: Map<VersionWrite, PublishOutcome>,
  ): Promise<PublishOutcome> {
    const nowMs = Math.floor(this.#host.clock.now());
    const callOptions: Omit<VersionCall, "store" | "signal"> = {
      nowMs,
      evenIfFull,
      onDropped: (timer) => this.#host.emit(retryReplacedWarning(timer)),
      onStored: (write) => ownOutcomes.set(write, CONFIRMED),
      onRefused: (write, waitingUrn) =>
        ownOutcomes.set(write, failedOutcome(idInUseError(waitingUrn))),
    };
    try {
      await this.#calls.call(
        "store a timer",
        (store, signal) => batch[0]!.put(batch, { ...callOptions, store, signal }),
      );
    } catch (thrown) {
      const error = asError(thrown);
      return { status: isUncertain(error) ? "uncertain" : "failed", error };
    }
    for (const { timer } of batch) this.#releaser.stored(timer);
    return CONFIRMED;
  }
}

function idInUseError(waitingUrn: string): BabelQueueError {
  return new BabelQueueError(
    "invalid_option",
    `Cannot publish a cancelable message: a '${waitingUrn}' message is waiting under its id, and ` +
      "would be deleted. Include the message's type in the id, or call cancel() first",
  );
}

function failedOutcome(error: unknown): PublishOutcome {
  return { status: "failed", error: asError(error) };
}
