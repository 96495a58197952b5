/**
 * Stores timers. Those of one moment share a call.
 *
 * @module
 */

import { asError, codeOf } from "../../../core/thrown.ts";
import { uuid } from "../../../core/uuid.ts";
import { VERSION_MEMBER } from "../../../internal/util/message_version.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { PublishOutcome } from "../../../transports/kit/transport.ts";
import { CallLine } from "../store/call_line.ts";
import type { Names } from "../store/names.ts";
import type { Releaser } from "./releaser.ts";
import { runningVersionOf } from "./running_versions.ts";
import type { StoredTimer } from "../store/store.ts";
import { afterOtherCall, isUncertain, type StoreCalls } from "../store/store_calls.ts";
import { DUE_MEMBER, encodeTimer, PARKED_AT_MS, type Timer } from "./timer.ts";
import { placesOf, putFromHandlers, putNew, type VersionWrite } from "./version_writes.ts";
import { identityOf, retryReplaced, successorOf, withMeta } from "./versions.ts";

/** From this delay on, in milliseconds, a message notes its due time. A shorter one cannot look like a backlog. */
const LONG_DELAY_MS = 60_000;

const CONFIRMED: PublishOutcome = { status: "confirmed" };

/** A timer on its way to the store. */
interface Write extends VersionWrite {
  readonly put: typeof putNew;
  readonly signal: AbortSignal | undefined;
}

/** How a timer is stored. */
export interface WriteOptions {
  /** `meta.id`, for a message that can be cancelled. */
  readonly cancelId?: string | undefined;
  /** True for the copy of a message that the broker has had. */
  readonly isCopy?: boolean;
  /** True for a body that this client has just encoded. A raw body is never changed. */
  readonly isNew?: boolean | undefined;
  /** The same for all timers of one publish. */
  readonly caller?: object;
  /** After its abort the timer is not sent any more. */
  readonly signal?: AbortSignal;
}

/** Writes the timers of one id in their order, so that its last publish wins. */
export class TimerWriter {
  readonly #calls: StoreCalls;
  readonly #names: Names;
  readonly #host: CompanionHost;
  readonly #releaser: Pick<Releaser, "stored" | "withdraw">;
  /** Makes ids that no other process has. */
  readonly #unique: string = uuid().replaceAll("-", "").slice(-16);
  #serial = 0;
  #rank = 0;
  readonly #line: CallLine<Write, PublishOutcome>;
  /** The last write of each cancelable message that has no outcome yet, by `meta.id`. */
  readonly #open: Map<string, Promise<unknown>> = new Map();
  readonly #writing: Set<Promise<unknown>> = new Set();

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
    this.#line = new CallLine(calls, host.clock, {
      call: (writes, evenIfFull) => this.#writeAll(writes, evenIfFull),
      errorIn: (outcome) =>
        outcome.status !== "confirmed" && codeOf(outcome.error) === "connection"
          ? outcome.error
          : undefined,
    });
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
    const { cancelId } = options;
    const written = this.#write(queue, message, atMs, options);
    if (cancelId !== undefined) {
      const open: Promise<unknown> = Promise.allSettled([this.written(cancelId), written]).then(
        () => this.#open.get(cancelId) === open && this.#open.delete(cancelId),
      );
      this.#open.set(cancelId, open);
    }
    return written;
  }

  /** Resolves when the publishes of one cancelable message so far have their outcome. */
  async written(messageId: string): Promise<void> {
    await afterOtherCall(this.#open.get(messageId), this.#host.clock);
  }

  /** Resolves when no timer is being written. Only a client that writes no more may wait for that. */
  async idle(): Promise<void> {
    await Promise.allSettled(this.#writing);
  }

  async #write(
    queue: string,
    message: Timer["message"],
    atMs: number,
    options: WriteOptions,
  ): Promise<PublishOutcome> {
    const { cancelId, isCopy, signal } = options;
    const parent = cancelId && runningVersionOf(cancelId);
    const timer = this.timerOf(queue, message, atMs, options, parent);
    const { id, version, data } = timer;
    const isRetry = isCopy === true && id !== version;
    const put = isRetry || parent ? putFromHandlers : putNew;
    const caller = id === version ? options.caller : undefined;
    const asked = this.#line.ask({ timer, parent, put, signal }, {
      id,
      bytes: data.length,
      caller,
      evenIfFull: isCopy,
    });
    this.#writing.add(asked);
    const outcome = await asked.catch(notSent);
    this.#writing.delete(asked);
    // The original goes on in the broker's own way, so its copy must not come as well.
    if (isCopy && outcome.status === "uncertain") {
      for (const one of isRetry ? placesOf(timer) : [timer]) this.#releaser.withdraw(one);
    }
    return outcome;
  }

  /** It never rejects. */
  async #writeAll(writes: readonly Write[], evenIfFull: boolean): Promise<PublishOutcome[]> {
    const kinds = writes.map(({ put, signal }) => signal?.aborted ? undefined : put);
    const outcomes = new Map<Write["put"] | undefined, PublishOutcome>();
    await Promise.all([...new Set(kinds)].map(async (put) => {
      const batch = writes.filter((_, at) => kinds[at] === put);
      outcomes.set(
        put,
        put
          ? await this.#writeBatch(batch, evenIfFull)
          : notSent(new Error("the wait for the companion was ended")),
      );
    }));
    return kinds.map((put) => outcomes.get(put)!);
  }

  async #writeBatch(batch: readonly Write[], evenIfFull: boolean): Promise<PublishOutcome> {
    const nowMs = Math.floor(this.#host.clock.now());
    const replaced = (retry: Timer): void => this.#host.emit(retryReplaced(retry));
    try {
      await this.#calls.call(
        "store a timer",
        (store, signal) => batch[0]!.put(batch, { store, nowMs, signal, evenIfFull, replaced }),
      );
    } catch (thrown) {
      const error = asError(thrown);
      return { status: isUncertain(error) ? "uncertain" : "failed", error };
    }
    for (const { timer } of batch) this.#releaser.stored(timer);
    return CONFIRMED;
  }
}

function notSent(error: unknown): PublishOutcome {
  return { status: "failed", error: asError(error) };
}
