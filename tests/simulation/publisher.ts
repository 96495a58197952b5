/**
 * Publishes a simulation's messages through a real client. It records what each caller was told in
 * `Message.published`, and compares the failures with the client's `publishFailed` events.
 *
 * @module
 */

import { PublishManyError, PublishUncertainError } from "../../core/errors.ts";
import { codeOf } from "../../core/thrown.ts";
import type { HandlerContext } from "../../runtime/api/context.ts";
import { CountedAbort } from "../fixtures/counted_abort.ts";
import { foreignBody, KNOWN_URNS, type Message, type MessageKind, UNKNOWN_URN } from "./message.ts";
import type { Process } from "./process.ts";
import { GATE_HEADER } from "./publish.ts";

/** How long a publish may still wait for its result after it is aborted or times out. */
const GRACE_MS = 1_000;
/** Handlers stop publishing once the simulation has more messages than this. */
const MAX_MESSAGES = 60;
/** Codes for an unsupported delay and a publish after `close()`, which emit no `publishFailed`. */
const UNREPORTED_ERROR_CODES: readonly unknown[] = ["unsupported", "closed"];

/** Publishes new messages with each of the client's publish methods. */
export class Publisher {
  readonly #process: Process;
  /**
   * Counts the messages whose callers got an error. A `publishFailed` event must report those in
   * `surely`. It may report those in `cancelled` (the caller aborted), because they may have failed
   * before the abort.
   */
  readonly #failureCounts = { surely: 0, cancelled: 0 };

  constructor(process: Process) {
    this.#process = process;
  }

  /** Publishes one message of the given kind, and sometimes aborts the call. */
  publishOne(kind: MessageKind, queue: string): void {
    const { client, simulated, alive } = this.#process;
    if (!alive) return;
    const { chance, messages } = simulated;
    const message = messages.make(kind, queue);
    const timeoutMs = chance.pick([200, 2_000, 30_000]);
    const options = {
      timeoutMs,
      delayMs: chance.hits(0.2) ? chance.pick([1, 300, 4_000]) : 0,
      ...(chance.hits(0.1) ? this.#createAbortOptions() : {}),
    };
    // `publish` creates only valid messages. One with an unknown URN can be published either way.
    const isRaw = kind !== "good" && !(kind === "unknown" && chance.hits(0.5));
    const urn = kind === "unknown" ? UNKNOWN_URN : chance.pick(KNOWN_URNS);
    const headerOptions = kind === "gated" ? { headers: { [GATE_HEADER]: "2" } } : {};
    const promise = isRaw
      ? client.publishRaw(queue, foreignBody(message, chance.between(0, 29), queue), {
        ...options,
        ...headerOptions,
      })
      : client.publish(urn, { serial: message.serial }, { queue, ...options });
    this.#trackResult(message, promise, timeoutMs, options.signal);
  }

  /** Publishes several valid messages with `publishMany`. */
  publishMany(queues: readonly string[]): void {
    const { client, simulated, alive, calls } = this.#process;
    if (!alive) return;
    const { chance, messages } = simulated;
    const batch = Array.from(
      { length: chance.between(2, 4) },
      () => messages.make("good", chance.pick(queues)),
    );
    const timeoutMs = chance.pick([200, 2_000]);
    const items = batch.map(({ serial, queue }) => ({
      message: chance.pick(KNOWN_URNS),
      data: { serial },
      queue,
    }));
    const label = `publishMany ${batch.map(({ serial }) => `#${serial}`).join(", ")}`;
    calls.follow(label, client.publishMany(items, { timeoutMs }), timeoutMs + GRACE_MS, (error) => {
      batch.forEach((message, i) => {
        const result = error instanceof PublishManyError ? error.results[i] : undefined;
        if (error === undefined || result?.status === "confirmed") message.published = "confirmed";
        else {
          message.published = result?.status === "uncertain" ? "uncertain" : "refused";
          this.#countFailure(result?.error ?? error);
        }
      });
    });
  }

  /** Publishes a valid message from inside a handler, and waits for the result. */
  async publishFromHandler(ctx: HandlerContext): Promise<void> {
    const { chance, messages } = this.#process.simulated;
    if (messages.all.length > MAX_MESSAGES) return;
    const message = messages.make("good", ctx.queue);
    const timeoutMs = chance.pick([200, 2_000]);
    const promise = ctx.publish(chance.pick(KNOWN_URNS), { serial: message.serial }, {
      queue: ctx.queue,
      timeoutMs,
    });
    this.#trackResult(message, promise, timeoutMs);
    await promise;
  }

  /** Publishes on a closed client, which must reject the call immediately. */
  afterClose(queue: string): void {
    const { client, simulated } = this.#process;
    const message = simulated.messages.make("good", queue);
    const promise = client.publish(KNOWN_URNS[0]!, { serial: message.serial }, { queue });
    // The negative timeout cancels out the grace period, so the deadline is now.
    this.#trackResult(message, promise, -GRACE_MS);
  }

  /** Checks the total from the `publishFailed` events against the errors that callers received. */
  checkFailures(reportedCount: number): void {
    const { surely, cancelled } = this.#failureCounts;
    if (reportedCount >= surely && reportedCount <= surely + cancelled) return;
    const { simulated, name } = this.#process;
    const detail = `${name}: ${reportedCount} reported, ${surely} failed, ${cancelled} cancelled`;
    simulated.log.violation("every failed publish is counted once", detail);
  }

  #countFailure(error: unknown, signal?: AbortSignal): void {
    if (!UNREPORTED_ERROR_CODES.includes(codeOf(error))) {
      this.#failureCounts[signal?.aborted ? "cancelled" : "surely"]++;
    }
  }

  /** Returns options with a signal that is already aborted, or will be soon. */
  #createAbortOptions(): { readonly signal: AbortSignal } {
    const { simulated, signals } = this.#process;
    const { chance, time } = simulated;
    const controller = new CountedAbort();
    signals.push(controller);
    if (chance.hits(0.1)) controller.abort();
    else time.schedule(chance.pick([0, 5, 400]), () => controller.abort());
    return { signal: controller.signal };
  }

  #trackResult(
    message: Message,
    promise: Promise<unknown>,
    timeoutMs: number,
    signal?: AbortSignal,
  ): void {
    const label = `publish #${message.serial} (${message.kind})`;
    this.#process.calls.follow(label, promise, timeoutMs + GRACE_MS, (error) => {
      if (error === undefined) message.published = "confirmed";
      else {
        message.published = error instanceof PublishUncertainError ? "uncertain" : "refused";
        this.#countFailure(error, signal);
      }
    });
  }
}
