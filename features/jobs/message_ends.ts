/**
 * Notes in the store that messages have ended. Only the store knows which of them are jobs, and the others must not
 * wait for a store that is down. So a note that is late or fails lets its message go, and is repeated from memory.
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

/** The longest wait of a message for its note, and the time between two tries, in milliseconds. */
const WAIT_MS = 1_000;
/** The most notes that are kept for another try. */
const MAX_KEPT = 10_000;

/** The notes of one client. */
export class MessageEnds {
  readonly #link: Link;
  readonly #write: (message: EndedMessage) => Promise<unknown>;
  /** The number of notes whose message has gone on without them. */
  #kept = 0;
  /** A call that got no answer shows an outage only at its timeout. Until then, by `Clock.elapsed`, no message waits. */
  #silentUntilMs = -Infinity;
  #nextTry: Promise<void> | undefined;

  /** @param write Stores one note. It may be repeated. */
  constructor(link: Link, write: (message: EndedMessage) => Promise<unknown>) {
    this.#link = link;
    this.#write = write;
  }

  /** As the listener of `ClientInternals.beforeEnd`. */
  note(
    ...[{ queue, id, body }, urn, error, isDeleted]: Parameters<EndListener>
  ): ReturnType<EndListener> {
    // Where several groups read a topic, each deletes the URNs of the others, and the job's own group still runs it.
    if (isDeleted && this.#link.host.transport.forCompanion?.copyFor) return undefined;
    const read = id === "" ? frameOfBytes(body) : { messageId: id, urn };
    if (!read?.messageId || this.#kept >= MAX_KEPT) return undefined;
    const message = {
      id: read.messageId,
      queue,
      urn: read.urn,
      messageVersion: versionOf(body),
      error,
    };
    const { calls, host: { clock } } = this.#link;
    const first = this.#try(message);
    if (calls.isDown || clock.elapsed() < this.#silentUntilMs) {
      return void this.#keep(message, first);
    }
    let isStored = false;
    return sleep(clock, WAIT_MS, first.then((result) => isStored = result)).then((isAnswered) => {
      if (!isAnswered) this.#silentUntilMs = clock.elapsed() + CALL_TIMEOUT_MS;
      if (!isStored) void this.#keep(message, first);
    });
  }

  #try(message: EndedMessage): Promise<boolean> {
    return this.#write(message).then(() => true, () => false);
  }

  /** Each note stays in the async context of its message, which may choose the store. */
  async #keep(message: EndedMessage, first: Promise<boolean>): Promise<void> {
    const { clock, closing } = this.#link.host;
    this.#kept++;
    for (let trying = first; !await trying && !closing.aborted; trying = this.#try(message)) {
      // All wake together, so that they share a call. On workerd a timer ends with its request.
      if (isWorkerd()) this.#nextTry = undefined;
      await (this.#nextTry ??= sleep(clock, WAIT_MS, closing).then(() =>
        this.#nextTry = undefined
      ));
    }
    this.#kept--;
  }
}
