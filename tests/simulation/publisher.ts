/**
 * Publishes the messages of a history and checks the results.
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

/** The time that an aborted publish may still wait for its result, in milliseconds. */
const GRACE_MS = 1_000;
/** A history has no more messages than this. */
const MAX_MESSAGES = 60;
/** The codes of the caller's mistakes: a delay that the broker lacks, and a publish after the close. */
const MISTAKES: readonly unknown[] = ["unsupported", "closed"];

/** Publishes new messages, in every way the client has. */
export class Publisher {
  readonly #process: Process;
  /** The messages whose callers got an error. One that was cancelled may have failed before. */
  readonly #failed = { surely: 0, cancelled: 0 };

  constructor(process: Process) {
    this.#process = process;
  }

  /** One message of that kind, in the way that makes such a body; now and then it is aborted. */
  one(kind: MessageKind, queue: string): void {
    const { client, simulated, alive } = this.#process;
    if (!alive) return;
    const { chance, messages } = simulated;
    const message = messages.make(kind, queue);
    const timeoutMs = chance.pick([200, 2_000, 30_000]);
    const options = {
      timeoutMs,
      delayMs: chance.hits(0.2) ? chance.pick([1, 300, 4_000]) : 0,
      ...(chance.hits(0.1) ? this.#calledOff() : {}),
    };
    const raw = kind !== "good" && !(kind === "unknown" && chance.hits(0.5));
    const urn = kind === "unknown" ? UNKNOWN_URN : chance.pick(KNOWN_URNS);
    const headers = kind === "gated" ? { headers: { [GATE_HEADER]: "2" } } : {};
    const promise = raw
      ? client.publishRaw(queue, foreignBody(message, chance.between(0, 29), queue), {
        ...options,
        ...headers,
      })
      : client.publish(urn, { serial: message.serial }, { queue, ...options });
    this.#follow(message, promise, timeoutMs, options.signal);
  }

  /** Several good messages in one call. */
  many(queues: readonly string[]): void {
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
          this.#noteFailure(result?.error ?? error);
        }
      });
    });
  }

  /** One good message from within a handler, which waits for it. */
  async inside(ctx: HandlerContext): Promise<void> {
    const { chance, messages } = this.#process.simulated;
    if (messages.all.length > MAX_MESSAGES) return;
    const message = messages.make("good", ctx.queue);
    const timeoutMs = chance.pick([200, 2_000]);
    const promise = ctx.publish(chance.pick(KNOWN_URNS), { serial: message.serial }, {
      queue: ctx.queue,
      timeoutMs,
    });
    this.#follow(message, promise, timeoutMs);
    await promise;
  }

  /** After the end a publish is refused at once. */
  afterClose(queue: string): void {
    const { client, simulated } = this.#process;
    const message = simulated.messages.make("good", queue);
    const promise = client.publish(KNOWN_URNS[0]!, { serial: message.serial }, { queue });
    this.#follow(message, promise, -GRACE_MS);
  }

  /** Checks the sum of the events `publishFailed` against what the callers have seen. */
  checkFailures(reported: number): void {
    const { surely, cancelled } = this.#failed;
    if (reported >= surely && reported <= surely + cancelled) return;
    const { simulated, name } = this.#process;
    const detail = `${name}: ${reported} reported, ${surely} failed, ${cancelled} cancelled`;
    simulated.log.broken("every failed publish is counted once", detail);
  }

  #noteFailure(error: unknown, signal?: AbortSignal): void {
    if (!MISTAKES.includes(codeOf(error))) this.#failed[signal?.aborted ? "cancelled" : "surely"]++;
  }

  #calledOff(): { readonly signal: AbortSignal } {
    const { simulated, signals } = this.#process;
    const { chance, time } = simulated;
    const off = new CountedAbort();
    signals.push(off);
    if (chance.hits(0.1)) off.abort();
    else time.at(chance.pick([0, 5, 400]), () => off.abort());
    return { signal: off.signal };
  }

  #follow(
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
        this.#noteFailure(error, signal);
      }
    });
  }
}
