/**
 * The half of `runThreads` that runs inside each worker thread, once the user's module calls
 * `shutdownSignal`. It receives stop requests from the parent, reports the health and events of the
 * thread's clients, and answers the parent's queries about queues. `thread_messages.ts` defines the
 * protocol.
 *
 * @module
 */

import { markBuiltInMiddleware } from "../../runtime/api/plugin.ts";
import type { InspectionLink } from "../../runtime/delivery/companion_link.ts";
import type { BabelQueue, BabelQueueEvent } from "../../runtime/mod.ts";
import { type Port, setUnrefTimeout, workerThreads } from "./platform.ts";
import {
  convertErrors,
  type FirstStart,
  type FromThread,
  MODULE_KEY,
  RUN_WORKER_KEY,
  serializeError,
  type ToThread,
} from "./thread_messages.ts";

/** How often a thread reports when it has no events. */
const IDLE_REPORT_INTERVAL_MS = 1_000;

/** How long the first event of a batch waits for its report. */
const BATCH_DELAY_MS = 50;

/**
 * Events that can occur for every message, and are therefore batched. Any other event is reported
 * immediately, because the thread may exit right after it.
 */
const FREQUENT_EVENTS: readonly string[] = [
  "handled",
  "failed",
  "retried",
  "released",
  "deferred",
  "publishFailed",
];

/** A busy thread may not run its timers, so this many buffered events also force a report. */
const MAX_BUFFERED_EVENTS = 500;

export class ParentConnection {
  readonly #port: Port<ToThread, FromThread>;
  readonly #clients: Set<BabelQueue> = new Set();
  /** `#events` and `#firstStarts` (first attempts of messages) are buffered for the next report. */
  #events: BabelQueueEvent[] = [];
  #firstStarts: FirstStart[] = [];
  #cancelReportTimer: () => void = () => {};

  constructor(port: Port<ToThread, FromThread>) {
    this.#port = port;
  }

  /**
   * Aborts `stop` and `force` at the parent's request, and starts answering queries. Returns a
   * function that makes the thread ignore further stop requests.
   */
  listen(stop: AbortController, force: AbortController): () => void {
    let isListening = true;
    this.#port.on("message", (message) => {
      // Only a query has a `queue`. Every other message is a stop request.
      if ("queue" in message) {
        void this.#answerQuery(message);
        return;
      }
      if (!isListening) return;
      stop.abort();
      if (message.is === "force") force.abort();
    });
    // Let the thread exit once its module has nothing left to do.
    this.#port.unref();
    this.#port.postMessage({ is: "listening" });
    return () => void (isListening = false);
  }

  /** Includes a client's health and events in all future reports. */
  watch(client: BabelQueue): void {
    if (this.#clients.has(client)) return;
    this.#clients.add(client);
    client.use({
      name: "threads",
      handle: markBuiltInMiddleware(({ attempt, queue, envelope }, next) => {
        const createdAtMs: unknown = attempt === 1 && envelope.meta.created_at;
        if (typeof createdAtMs === "number") {
          this.#firstStarts.push({ queue, waitedMs: client.internals.clock.now() - createdAtMs });
        }
        return next();
      }),
      event: (event) => {
        const bufferedCount = this.#events.push(event);
        if (bufferedCount >= MAX_BUFFERED_EVENTS || !FREQUENT_EVENTS.includes(event.type)) {
          this.#sendReport();
        } else if (bufferedCount === 1) this.#scheduleReport(BATCH_DELAY_MS);
      },
    });
  }

  #scheduleReport(delayMs: number): void {
    this.#cancelReportTimer();
    this.#cancelReportTimer = setUnrefTimeout(delayMs, () => this.#sendReport());
  }

  #sendReport(): void {
    const clients = [...this.#clients];
    const healths = clients.map((client) => client.health());
    const deadLetterQueues = clients.flatMap(({ internals }, index) =>
      healths[index]!.queues.map(({ queue }) => [queue, internals.deadLetterQueueOf(queue)])
    );
    const stallAfterMs = clients.flatMap(({ internals }, index) =>
      healths[index]!.queues.filter(({ state }) => state !== "stopping")
        .map(({ queue }) => [queue, internals.stallAfterMs] as const)
    );
    const report = {
      is: "report",
      healths,
      events: this.#events,
      starts: this.#firstStarts,
      deadLetterQueues: Object.fromEntries(deadLetterQueues),
      stallAfterMs,
    } as const;
    this.#events = [];
    this.#firstStarts = [];
    this.#port.postMessage(convertErrors(report, serializeError));
    this.#scheduleReport(IDLE_REPORT_INTERVAL_MS);
  }

  /**
   * Answers with the client that consumes the queue or dead-letters to it, or else the first
   * client. Timer and schedule queries go to the client's companion store, if it has one.
   */
  async #answerQuery(
    { is: queryType, id, queue, options }: Extract<ToThread, { queue: string }>,
  ): Promise<void> {
    const clients = [...this.#clients];
    const usesQueue = (client: BabelQueue): boolean =>
      client.health().queues.some((worker) =>
        [worker.queue, client.internals.deadLetterQueueOf(worker.queue)].includes(queue)
      );
    const client = clients.find(usesQueue) ?? clients[0];
    if (client === undefined) return;
    const pendingResult = queryType === "size"
      ? client.size(queue, options)
      : client.internals.companion?.then((link): unknown =>
        queryType === "late"
          ? (link as InspectionLink).lateSchedules(queue)
          : (link as InspectionLink).overdueMs(queue, (options as { ofLine?: boolean }).ofLine)
      );
    const answer = await Promise.resolve(pendingResult).then(
      (size) => ({ size }),
      (error) => ({ error: serializeError(error) }),
    );
    // The reply has the type "size" and the field `size`, whatever the query was.
    this.#port.postMessage({ is: "size", id, ...answer });
  }
}

/** Returns the function that has started this thread, or `undefined` if neither has. */
export function starterOfThread(): "runThreads" | "runWorker" | undefined {
  const workerData = Object(workerThreads()?.workerData);
  if (!(MODULE_KEY in workerData)) return undefined;
  return workerData[RUN_WORKER_KEY] ? "runWorker" : "runThreads";
}

/** Returns the connection to the parent, or `undefined` outside a thread of `runThreads`. */
export function connectToParent(): ParentConnection | undefined {
  const parentPort = workerThreads()?.parentPort;
  return parentPort && starterOfThread() ? new ParentConnection(parentPort) : undefined;
}
