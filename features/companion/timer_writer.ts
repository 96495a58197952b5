/**
 * Stores timers. Those of one moment share a call.
 *
 * @module
 */

import { asError } from "../../core/thrown.ts";
import { uuid } from "../../core/uuid.ts";
import { VERSION_MEMBER } from "../../internal/util/message_version.ts";
import type { CompanionHost } from "../../runtime/delivery/companion_link.ts";
import type { PublishOutcome } from "../../transports/kit/transport.ts";
import type { Names } from "./names.ts";
import type { Releaser } from "./releaser.ts";
import { runningVersionOf } from "./running_versions.ts";
import type { StoredTimer } from "./store.ts";
import { isUncertain, type StoreCalls } from "./store_calls.ts";
import { DUE_MEMBER, encodeTimer, PARKED_AT_MS, type Timer } from "./timer.ts";
import { placesOf, putFromHandlers, putNew, type VersionWrite } from "./version_writes.ts";
import { identityOf, retryReplaced, successorOf, withMeta } from "./versions.ts";

/** The most timers and bytes of one call. A larger timer travels alone. */
const MAX_TIMERS = 500;
const MAX_BYTES = 1_048_576;

/** From this delay on, in milliseconds, a message notes its due time. A shorter one cannot look like a backlog. */
const LONG_DELAY_MS = 60_000;

const CONFIRMED: PublishOutcome = { status: "confirmed" };

/** A timer on its way to the store. */
interface Write extends VersionWrite {
  readonly put: typeof putNew;
  readonly signal: AbortSignal | undefined;
  readonly end: (outcome: PublishOutcome) => void;
}

/** How a timer is stored. */
export interface WriteOptions {
  /** `meta.id`, for a message that can be cancelled. */
  readonly cancelId?: string | undefined;
  /** True for the copy of a message that the broker has had. */
  readonly isCopy?: boolean;
  /** True for a body that this client has just encoded. A raw body is never changed. */
  readonly isNew?: boolean | undefined;
  /** After its abort the timer is not sent any more. */
  readonly signal?: AbortSignal;
}

/** Writes one batch at a time, so that the last publish of an id wins. */
export class TimerWriter {
  readonly #calls: StoreCalls;
  readonly #names: Names;
  readonly #host: CompanionHost;
  readonly #releaser: Pick<Releaser, "stored" | "withdraw">;
  /** Makes ids that no other process has. */
  readonly #unique: string = uuid().replaceAll("-", "").slice(-16);
  #serial = 0;
  #rank = 0;
  #waiting: Write[] = [];
  /** The last write of each cancelable message that has no outcome yet, by `meta.id`. */
  readonly #open: Map<string, Promise<unknown>> = new Map();
  #writing: Promise<void> | undefined;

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
  }

  /** Returns a text that is unique, and sorts behind the earlier ones. Timers of one time leave in that order. */
  nextId(): string {
    return this.#unique + (this.#serial++).toString(36).padStart(8, "0");
  }

  /** Returns a version for a cancelable message. It ranks by time, and above the earlier ones of this client. */
  nextVersion(): string {
    this.#rank = Math.max(this.#rank + 1, Math.floor(this.#host.clock.now()) * 1_000);
    return `${this.#rank}-${this.#unique}`;
  }

  /** Returns the timer of a message for a time in Unix milliseconds. It throws for one that could never be released. */
  timerOf(
    queue: string,
    message: Timer["message"],
    atMs: number,
    { cancelId, isCopy, isNew }: WriteOptions,
    parent?: string,
  ): StoredTimer {
    const version = this.nextId();
    const dueAtMs = Math.min(Math.ceil(atMs), PARKED_AT_MS - 1);
    // A broker that detects duplicates may know `meta.id` of a copy, or of a message that is published again.
    const fresh = (isCopy || cancelId !== undefined) && { writeId: version };
    const published = cancelId === undefined
      ? undefined
      : { id: cancelId, version: parent ? successorOf(parent, version) : this.nextVersion() };
    const identity = isCopy ? identityOf(message.body) : published;
    const id = identity ? this.#names.timerOf(identity.id) : version;
    let { body } = message;
    if (isNew && dueAtMs - this.#host.clock.now() >= LONG_DELAY_MS) {
      body = withMeta(body, DUE_MEMBER, dueAtMs);
    }
    if (published) body = withMeta(body, VERSION_MEMBER, published.version);
    const outgoing = { ...message, body, timer: { ...message.timer, ...fresh } };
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

  /** Stores a message until a time in Unix milliseconds. It rejects only where `timerOf` throws. */
  write(
    queue: string,
    message: Timer["message"],
    atMs: number,
    options: WriteOptions,
  ): Promise<PublishOutcome> {
    const { cancelId, isCopy, signal } = options;
    const parent = cancelId && runningVersionOf(cancelId);
    const written = new Promise<PublishOutcome>((resolve) => {
      const timer = this.timerOf(queue, message, atMs, options, parent);
      const isRetry = isCopy === true && timer.id !== timer.version;
      const end = (outcome: PublishOutcome): void => {
        // The original goes on in the broker's own way, so its copy must not come as well.
        if (isCopy && outcome.status === "uncertain") {
          for (const one of isRetry ? placesOf(timer) : [timer]) this.#releaser.withdraw(one);
        }
        resolve(outcome);
      };
      const put = isRetry || parent ? putFromHandlers : putNew;
      this.#waiting.push({ timer, parent, put, signal, end });
      this.#writing ??= this.#writeAll();
    });
    if (cancelId !== undefined) {
      const open: Promise<unknown> = Promise.allSettled([this.#open.get(cancelId), written]).then(
        () => this.#open.get(cancelId) === open && this.#open.delete(cancelId),
      );
      this.#open.set(cancelId, open);
    }
    return written;
  }

  /** Resolves when the publishes of one cancelable message so far have their outcome. */
  async written(messageId: string): Promise<void> {
    await this.#open.get(messageId);
  }

  /** Resolves when no timer is being written. Only a client that writes no more may wait for that. */
  async idle(): Promise<void> {
    await this.#writing;
  }

  async #writeAll(): Promise<void> {
    // The other timers of this moment come first.
    await undefined;
    while (this.#waiting.length > 0) {
      const kinds = Map.groupBy(this.#nextBatch(), ({ put }) => put);
      await Promise.all([...kinds.values()].map((batch) => this.#writeBatch(batch)));
    }
    this.#writing = undefined;
  }

  #nextBatch(): Write[] {
    let [count, bytes] = [0, 0];
    for (const { timer } of this.#waiting) {
      bytes += timer.data.length;
      if (count === MAX_TIMERS || (count > 0 && bytes > MAX_BYTES)) break;
      count++;
    }
    return this.#waiting.splice(0, count).filter(({ signal, end }) => {
      if (signal?.aborted) {
        end({ status: "failed", error: new Error("the wait for the companion was ended") });
      }
      return !signal?.aborted;
    });
  }

  async #writeBatch(batch: readonly Write[]): Promise<void> {
    const nowMs = Math.floor(this.#host.clock.now());
    const replaced = (retry: Timer): void => this.#host.emit(retryReplaced(retry));
    const sinceMs = this.#host.clock.elapsed();
    try {
      await this.#calls.call(
        "store a timer",
        (store, signal) => batch[0]!.put(batch, { store, nowMs, signal, replaced }),
      );
    } catch (thrown) {
      const error = asError(thrown);
      for (const { end } of batch) {
        end({ status: isUncertain(error) ? "uncertain" : "failed", error });
      }
      // Each further batch would wait as long.
      const isSilent = this.#host.clock.elapsed() - sinceMs >= 1_000;
      if (isSilent) {
        for (const { end } of this.#waiting.splice(0)) end({ status: "failed", error });
      }
      return;
    }
    for (const { timer } of batch) this.#releaser.stored(timer);
    for (const { end } of batch) end(CONFIRMED);
  }
}
