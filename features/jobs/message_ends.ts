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
import { sleep } from "../../internal/util/time_outs.ts";
import { isWorkerd } from "../../internal/util/workerd.ts";
import type { EndListener } from "../../runtime/api/internals.ts";
import type { Link } from "../companion/link.ts";
import { CALL_TIMEOUT_MS } from "../companion/store/store_calls.ts";
import { versionOf } from "../companion/timers/versions.ts";
import type { EndedMessage } from "./ending.ts";

/** The longest that a message waits for its write, and also the interval between retries. */
const WAIT_MS = 1_000;
/** While this many writes are pending in the background, further messages are not recorded. */
const MAX_BACKGROUND_WRITES = 10_000;

/** Records the ended messages of one client. */
export class MessageEnds {
  readonly #link: Link;
  readonly #write: (message: EndedMessage) => Promise<unknown>;
  /** The number of unfinished writes that no message is waiting for any more. */
  #backgroundWrites = 0;
  /**
   * Messages do not wait for their writes until this time, by `Clock.elapsed`. A slow write sets
   * it, because an unresponsive store counts as down only once a call has timed out.
   */
  #skipWaitUntilMs = -Infinity;
  #retrySleep: Promise<void> | undefined;

  /** @param write Updates the message's job, if it has one. It must be safe to repeat. */
  constructor(link: Link, write: (message: EndedMessage) => Promise<unknown>) {
    this.#link = link;
    this.#write = write;
  }

  /** The listener for `ClientInternals.beforeEnd`. The settlement waits for its result. */
  note(
    ...[{ queue, id, body }, urn, error, isDeleted]: Parameters<EndListener>
  ): ReturnType<EndListener> {
    // On Kafka and Pulsar, several consumer groups can read one topic. Each may delete the URNs of
    // the others as unknown, while the job's own group still runs it.
    if (isDeleted && this.#link.host.transport.forCompanion?.copyFor) return undefined;
    const identity = id === "" ? frameOfBytes(body) : { messageId: id, urn };
    if (!identity?.messageId || this.#backgroundWrites >= MAX_BACKGROUND_WRITES) return undefined;
    const message = {
      id: identity.messageId,
      queue,
      urn: identity.urn,
      messageVersion: versionOf(body),
      error,
    };
    const { calls, host: { clock } } = this.#link;
    const firstTry = this.#tryWrite(message);
    if (calls.isDown || clock.elapsed() < this.#skipWaitUntilMs) {
      return void this.#retryInBackground(message, firstTry);
    }
    let isStored = false;
    return sleep(clock, WAIT_MS, firstTry.then((result) => isStored = result)).then(
      (isAnswered) => {
        if (!isAnswered) this.#skipWaitUntilMs = clock.elapsed() + CALL_TIMEOUT_MS;
        if (!isStored) void this.#retryInBackground(message, firstTry);
      },
    );
  }

  #tryWrite(message: EndedMessage): Promise<boolean> {
    return this.#write(message).then(() => true, () => false);
  }

  /** Each write loops in its own message's async context, which may select the store. */
  async #retryInBackground(message: EndedMessage, firstTry: Promise<boolean>): Promise<void> {
    const { clock, closing } = this.#link.host;
    this.#backgroundWrites++;
    for (
      let trying = firstTry;
      !await trying && !closing.aborted;
      trying = this.#tryWrite(message)
    ) {
      // All loops share one sleep, so that their retries are batched. On Cloudflare Workers
      // (workerd), a sleep dies with the request that began it, so each loop needs its own.
      if (isWorkerd()) this.#retrySleep = undefined;
      await (this.#retrySleep ??= sleep(clock, WAIT_MS, closing).then(() =>
        this.#retrySleep = undefined
      ));
    }
    this.#backgroundWrites--;
  }
}
