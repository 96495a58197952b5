/**
 * Updates a job's stored status when a worker dead-letters or drops its message outside the job's
 * handler, or parks (sets aside) a delayed message that cannot be published.
 *
 * Only the store knows which messages are jobs, so every such message needs a store call. But
 * ordinary messages must not be blocked by a store that is down. So if the call is slow or fails,
 * the message is settled anyway, and the call is retried from memory.
 *
 * @module
 */

import { frameOfBytes } from "../../core/routing_fields.ts";
import { sleep } from "../../internal/util/timeouts.ts";
import { isWorkerd } from "../../internal/util/workerd.ts";
import type { FinalFailureListener } from "../../runtime/api/internals.ts";
import type { Link } from "../companion/link.ts";
import { CALL_TIMEOUT_MS } from "../companion/store/store_calls.ts";
import { versionOf } from "../companion/timers/versions.ts";
import type { EndedMessage } from "./ending.ts";
import { seedOf } from "./split_messages.ts";

/** The longest that a message waits for its write, and also the interval between retries. */
const WRITE_WAIT_MS = 1_000;
/** While this many writes are pending in the background, further messages are not recorded. */
const MAX_BACKGROUND_WRITES = 10_000;

/** Updates the jobs of the messages that one client dead-letters, drops or parks. */
export class MessageEnds {
  readonly #link: Link;
  readonly #updateJob: (message: EndedMessage) => Promise<unknown>;
  /** The number of unfinished writes that no message is waiting for any more. */
  #backgroundWrites = 0;
  /**
   * Messages do not wait for their writes until this time, by `Clock.elapsed`. A slow write sets
   * it, because an unresponsive store counts as down only once a call has timed out.
   */
  #skipWaitUntilMs = -Infinity;
  #sharedRetrySleep: Promise<void> | undefined;

  /** @param updateJob Updates the message's job, if it has one. It must be safe to repeat. */
  constructor(link: Link, updateJob: (message: EndedMessage) => Promise<unknown>) {
    this.#link = link;
    this.#updateJob = updateJob;
  }

  /** The `ClientInternals.beforeEnd` listener. The worker awaits it, then settles the message. */
  recordEnd(
    ...[{ queue, id, body }, urn, error, isDeleted]: Parameters<FinalFailureListener>
  ): ReturnType<FinalFailureListener> {
    // `isDeleted` means that the message is dropped for its unknown URN. Where several consumer
    // groups can read one topic (Kafka and Pulsar, which have `copyFor`), the job may belong to
    // another group that still runs it.
    if (isDeleted && this.#link.host.transport.forCompanion?.copyFor) return undefined;
    // An empty id means that the worker has not read the id and the URN from the body.
    const identity = id === "" ? frameOfBytes(body) : { messageId: id, urn };
    if (!identity?.messageId || this.#backgroundWrites >= MAX_BACKGROUND_WRITES) return undefined;
    const message = {
      id: identity.messageId,
      queue,
      urn: identity.urn,
      messageVersion: versionOf(body),
      seed: seedOf(body),
      error,
    };
    const { calls, host: { clock } } = this.#link;
    const firstTry = this.#tryWrite(message);
    if (calls.isDown || clock.elapsed() < this.#skipWaitUntilMs) {
      void this.#retryInBackground(message, firstTry);
      return undefined;
    }
    let isStored = false;
    const firstTryEnded = firstTry.then((succeeded) => {
      isStored = succeeded;
    });
    return sleep(clock, WRITE_WAIT_MS, firstTryEnded).then((finishedInTime) => {
      if (!finishedInTime) this.#skipWaitUntilMs = clock.elapsed() + CALL_TIMEOUT_MS;
      if (!isStored) void this.#retryInBackground(message, firstTry);
    });
  }

  #tryWrite(message: EndedMessage): Promise<boolean> {
    return this.#updateJob(message).then(() => true, () => false);
  }

  /** Each write has its own loop, because the store may choose a database by the async context. */
  async #retryInBackground(message: EndedMessage, firstTry: Promise<boolean>): Promise<void> {
    const { clock, closing } = this.#link.host;
    this.#backgroundWrites++;
    for (
      let currentTry = firstTry;
      !await currentTry && !closing.aborted;
      currentTry = this.#tryWrite(message)
    ) {
      // All loops share one sleep, so that their retries are batched. On Cloudflare Workers
      // (workerd), a sleep dies with the request that began it, so each loop needs its own.
      if (isWorkerd()) this.#sharedRetrySleep = undefined;
      this.#sharedRetrySleep ??= sleep(clock, WRITE_WAIT_MS, closing).then(() => {
        this.#sharedRetrySleep = undefined;
      });
      await this.#sharedRetrySleep;
    }
    this.#backgroundWrites--;
  }
}
