/**
 * The side of `runThreads` that runs in a thread: it hears the stop, and reports the thread's clients.
 *
 * @module
 */

import type { CompanionLink } from "../../runtime/delivery/companion_link.ts";
import type { BabelQueue, BabelQueueEvent } from "../../runtime/mod.ts";
import { later, type Port, workerThreads } from "./platform.ts";
import {
  type FirstStart,
  type FromThread,
  MODULE_KEY,
  sentError,
  type ToThread,
  withErrors,
} from "./thread_messages.ts";

/** The time between two reports of an idle thread, and the wait of an event for its report, in milliseconds. */
const IDLE_MS = 1_000;
const GATHER_MS = 50;

/** These come with each message. Any other event is reported at once, since the thread may end after it. */
const FREQUENT: readonly string[] = [
  "handled",
  "failed",
  "retried",
  "released",
  "deferred",
  "publishFailed",
];

/** A busy thread may not run its timers. It reports when so many events wait. */
const MAX_GATHERED = 500;

/** The line of a thread to its parent. */
export class Parent {
  readonly #port: Port<ToThread, FromThread>;
  readonly #clients: Set<BabelQueue> = new Set();
  #events: BabelQueueEvent[] = [];
  #starts: FirstStart[] = [];
  #callOff: () => void = () => {};

  constructor(port: Port<ToThread, FromThread>) {
    this.#port = port;
  }

  /** Aborts the signals when the parent says so. Returns the function that ends this. */
  listen(stop: AbortController, force: AbortController): () => void {
    let listens = true;
    this.#port.on("message", (message) => {
      if ("queue" in message) return void this.#count(message);
      if (!listens) return;
      stop.abort();
      if (message.is === "force") force.abort();
    });
    // The thread ends when its module has nothing left to do.
    this.#port.unref();
    this.#port.postMessage({ is: "listening" });
    return () => void (listens = false);
  }

  /** Reports a client from now on. */
  watch(client: BabelQueue): void {
    if (this.#clients.has(client)) return;
    this.#clients.add(client);
    client.use({
      name: "threads",
      handle: ({ attempt, queue, envelope }, next) => {
        const createdAtMs: unknown = attempt === 1 && envelope.meta.created_at;
        if (typeof createdAtMs === "number") {
          this.#starts.push({ queue, waitedMs: client.internals.clock.now() - createdAtMs });
        }
        return next();
      },
      event: (event) => {
        const count = this.#events.push(event);
        if (count >= MAX_GATHERED || !FREQUENT.includes(event.type)) this.#report();
        else if (count === 1) this.#reportIn(GATHER_MS);
      },
    });
  }

  #reportIn(ms: number): void {
    this.#callOff();
    this.#callOff = later(ms, () => this.#report());
  }

  #report(): void {
    const clients = [...this.#clients];
    const healths = clients.map((client) => client.health());
    const deadLetterQueues = clients.flatMap(({ internals }, at) =>
      healths[at]!.queues.map(({ queue }) => [queue, internals.deadLetterQueueOf(queue)])
    );
    const report = {
      is: "report",
      healths,
      events: this.#events,
      starts: this.#starts,
      deadLetterQueues: Object.fromEntries(deadLetterQueues),
    } as const;
    [this.#events, this.#starts] = [[], []];
    this.#port.postMessage(withErrors(report, sentError));
    this.#reportIn(IDLE_MS);
  }

  async #count({ is, id, queue, options }: Extract<ToThread, { queue: string }>): Promise<void> {
    const clients = [...this.#clients];
    const owns = (client: BabelQueue): boolean =>
      client.health().queues.some((one) =>
        [one.queue, client.internals.deadLetterQueueOf(one.queue)].includes(queue)
      );
    const client = clients.find(owns) ?? clients[0];
    if (client === undefined) return;
    const asked = is === "size"
      ? client.size(queue, options)
      : client.internals.companion?.then((link): unknown =>
        is === "late"
          ? (link as CompanionLink).lateSchedules(queue)
          : (link as CompanionLink).overdueMs(queue, (options as { ofLine?: boolean }).ofLine)
      );
    const answer = await Promise.resolve(asked).then(
      (size) => ({ size }),
      (error) => ({ error: sentError(error) }),
    );
    this.#port.postMessage({ is: "size", id, ...answer });
  }
}

/** Returns the line to the parent in a thread of `runThreads`, and undefined elsewhere. */
export function parentOfThread(): Parent | undefined {
  const { workerData, parentPort } = workerThreads() ?? {};
  return parentPort && MODULE_KEY in Object(workerData) ? new Parent(parentPort) : undefined;
}
