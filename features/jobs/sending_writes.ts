/**
 * Sends a job's messages in the write that stores its record, where the companion is on the broker's
 * own server. The result equals a stored timer that a worker has claimed, sent and removed, so other
 * workers need not know of this.
 *
 * `Records` offers every write's due timers here, so this covers a publish, a restart, parts and
 * their parent alike.
 *
 * @module
 */

import { asError, orUndefined } from "../../core/thrown.ts";
import { outsideTrace, ROOT_CONTEXT, within } from "../../internal/util/trace_context.ts";
import type { Link } from "../companion/link.ts";
import type { Ticket } from "../companion/store/call_lane.ts";
import { CallBatcher } from "../companion/store/call_line.ts";
import type { SendingSwap, SentMessage, StoredTimer, TimerSwap } from "../companion/store/store.ts";
import { CALL_TIMEOUT_MS, isUncertain } from "../companion/store/store_calls.ts";
import { decodeTimer } from "../companion/timers/timer.ts";

/** A publisher must not wait for another's round trip, so several calls can be in flight. */
const MAX_CALLS_IN_FLIGHT = 8;

/** A larger body goes through the transport, so that it holds up no other call of the store. */
const MAX_BODY_BYTES = 131_072;

/** A call gets a millisecond more for each entry, and for this many bytes. */
const BYTES_PER_MS = 500;

/** A write that has failed within this time was cut off, so the server may well answer a repeat. */
const QUICK_FAILURE_MS = 1_000;

/** The server has refused a queue's key. Nothing was written, and this client sends no more. */
export const REFUSED = "refused";

/** True if the write is stored and its messages are sent, and false after a conflict. */
export type SendResult = boolean | typeof REFUSED;

export class SendingWrites {
  readonly #link: Link;
  readonly #batcher: CallBatcher<SendingSwap, SendResult>;
  #hasOpenedTransport = false;

  constructor(link: Link) {
    this.#link = link;
    this.#batcher = new CallBatcher(link.calls, link.host.clock, {
      call: (swaps, evenIfFull) => this.call(swaps, evenIfFull),
      isDistinct: true,
      maxInFlight: MAX_CALLS_IN_FLIGHT,
    });
  }

  accepts(message: SentMessage): boolean {
    if (message.message.body.length > MAX_BODY_BYTES) return false;
    return this.#link.sender?.accepts(this.#link.host.transport, message) === true;
  }

  /** Returns the swap with its due timers as messages. */
  withDueMessages({ expected, timers }: TimerSwap, nowMs: number): SendingSwap {
    const stored: StoredTimer[] = [];
    const messages: SentMessage[] = [];
    for (const timer of timers) {
      const message = this.#messageIfDue(timer, nowMs);
      if (message && this.accepts(message)) messages.push(message);
      else stored.push(timer);
    }
    return { expected, timers: stored, messages };
  }

  /** Batches the write of a plain publish. Such writes keep no order. */
  write(swap: SendingSwap, ticket: Ticket): Promise<SendResult> {
    return this.#batcher.submit(swap, ticket);
  }

  /** The transport reports on its settings when it opens, and only then notices an outage. */
  #openTransportOnce(): void {
    if (this.#hasOpenedTransport) return;
    this.#hasOpenedTransport = true;
    const { host } = this.#link;
    outsideTrace(() => host.connect(host.closing)).catch(() => this.#hasOpenedTransport = false);
  }

  #messageIfDue(timer: StoredTimer, nowMs: number): SentMessage | undefined {
    if (timer.dueAtMs > nowMs || timer.queue === this.#link.names.jobs) return undefined;
    const { queue, message } = orUndefined(() => decodeTimer(timer.data)) ?? {};
    // A new timer has its version as its id. Any other is already stored, with a later due time.
    const replaces = timer.id === timer.version ? undefined : timer;
    return message && { queue: queue!, message, replaces };
  }

  /** Makes writes in one call. A refusal applies to all of them. */
  async call(swaps: readonly SendingSwap[], evenIfFull: boolean): Promise<readonly SendResult[]> {
    this.#openTransportOnce();
    const { calls, sender } = this.#link;
    let timeoutMs = CALL_TIMEOUT_MS;
    for (const { timers, messages } of swaps) {
      timeoutMs += timers.length;
      for (const { message } of messages) timeoutMs += message.body.length / BYTES_PER_MS;
    }
    // A batch serves many jobs, so it belongs to no trace.
    const results = await within(ROOT_CONTEXT, () =>
      calls.call(
        "store jobs",
        (_, signal) => sender!.swapAndSend(swaps, signal, evenIfFull),
        undefined,
        Math.ceil(timeoutMs),
      ));
    return results ?? swaps.map(() => REFUSED);
  }
}

/** `"unsure"` is a conflict that an earlier try of the same write may have caused. */
export type RepeatResult = "sent" | "conflict" | "unsure" | typeof REFUSED;

/**
 * Makes a write from `Records.prepareSend`. If only its answer may be lost, the job could be running,
 * so one repeat tries to find out. Unless that is answered, the first error stands.
 */
export async function sendOrRepeat(
  send: () => Promise<SendResult>,
  { sender, host: { clock } }: Link,
  signal: AbortSignal | undefined,
): Promise<RepeatResult> {
  const startedAtMs = clock.elapsed();
  const interruptionsBefore = sender!.countInterruptions();
  try {
    const result = await send();
    if (result === REFUSED) return REFUSED;
    if (result) return "sent";
    // After a disconnect, the user's client may have resent the write, which conflicts with itself.
    const wasInterrupted = sender!.countInterruptions() !== interruptionsBefore;
    return wasInterrupted ? "unsure" : "conflict";
  } catch (error) {
    const wasQuick = clock.elapsed() - startedAtMs < QUICK_FAILURE_MS;
    if (!isUncertain(asError(error)) || !wasQuick || signal?.aborted) throw error;
    const result = await send().catch(() => undefined);
    if (typeof result !== "boolean") throw error;
    return result ? "sent" : "unsure";
  }
}
