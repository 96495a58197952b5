/**
 * Tests a strict `priority` (`runtime/priority/`) on a real broker, in two phases:
 *
 * - Both queues have a backlog. The handlers finish one at a time, and each slot must go to the
 *   high queue.
 * - Low messages arrive while high handlers fill the slots, and starve. On SQS and Service Bus, which
 *   count every delivery, that lasts longer than a lease, and they must still be delivered only once.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import assert from "node:assert/strict";
import type { RunningBroker } from "../fixtures/brokers/mod.ts";
import { eventually } from "../fixtures/harness.ts";
import { SHORT_LEASE_MS } from "./plan.ts";
import { type Receive, recordingReceives } from "./recording.ts";
import { SET_UP_BY_NAME } from "./setups.ts";
import { transportOf } from "./transports.ts";
import type { SetUpName } from "./trial.ts";

const URN = "urn:babel:pages:render";
const CONCURRENCY = 2;
/** The starts whose order is checked, and a backlog that leaves the broker more after them. */
const ORDERED_STARTS = 8;
const HIGH_BACKLOG = 40;
/** Longer than the second after which a worker requeues starved messages and stops receiving. */
const LET_GO_MS = 1_500;
/** Half of the second that a worker waits for high messages, before it turns to the low queue. */
const SLOW_BROKER_MS = 500;
const LONG_WAIT = { timeoutMs: 90_000 };

interface Start {
  readonly queue: string;
  readonly run: string;
  readonly atMs: number;
}

export async function runPriorityTrial(setUp: SetUpName, { url }: RunningBroker): Promise<void> {
  const countsDeliveries = setUp === "sqs standard" || setUp === "service-bus plain";
  // The event only selects the length of the lease.
  const event = countsDeliveries ? "a long wait" : "pauses";
  const trial = { setUp, feature: "plain", event, handlers: 1 } as const;
  const high = `high-${crypto.randomUUID()}`;
  const low = `low-${crypto.randomUUID()}`;
  for (const queue of [high, low]) await SET_UP_BY_NAME[setUp].create?.({ trial, url, queue });

  const ids: string[] = [];
  const handledIds = new Set<string>();
  const receives: Receive[] = [];
  const starts: Start[] = [];
  const errors: unknown[] = [];
  const handlers = new HeldHandlers();
  const transport = await transportOf({ trial, url, queue: high });
  const bq = new BabelQueue(recordingReceives(transport, receives), {
    onEvent(event): void {
      if (event.type === "handled") handledIds.add(event.messageId);
      if (event.level === "error" || event.type === "leaseLost") errors.push(event);
    },
  });
  bq.handle(URN, (_, { queue, messageId, attempt }) => {
    starts.push({ queue, run: `${messageId}, attempt ${attempt}`, atMs: performance.now() });
    return handlers.run();
  });
  const publish = async (queue: string, count: number): Promise<void> => {
    const published = Array.from({ length: count }, () => {
      const key = transport.capabilities.keys ? crypto.randomUUID() : null;
      return bq.publish(URN, {}, { queue, key });
    });
    ids.push(...await Promise.all(published));
  };
  const untilFull = (): Promise<boolean> =>
    eventually(() => handlers.heldCount >= CONCURRENCY, LONG_WAIT);
  const finishAll = async (): Promise<void> => {
    handlers.releaseAll();
    await eventually(
      () => assert.deepEqual(ids.filter((id) => !handledIds.has(id)), []),
      LONG_WAIT,
    );
    handlers.isHolding = true;
  };

  let runAtMs: number;
  try {
    await publish(low, 6);
    await publish(high, HIGH_BACKLOG);
    runAtMs = performance.now();
    bq.run({ priority: [high, low], concurrency: CONCURRENCY })
      .catch((error: unknown) => errors.push(error));
    await untilFull();
    while (starts.length < ORDERED_STARTS) {
      handlers.releaseOne();
      await untilFull();
    }
    await finishAll();

    // The idle low queue has a receive open, which gets the first of its messages. The others arrive
    // after the worker has stopped receiving.
    await publish(high, 10);
    await untilFull();
    await publish(low, 3);
    await systemClock.sleep(LET_GO_MS);
    await publish(low, 3);
    if (countsDeliveries) await systemClock.sleep(SHORT_LEASE_MS);
    await finishAll();
  } finally {
    handlers.releaseAll();
    await bq.close();
  }
  assertHighGoesFirst(high, starts.slice(0, ORDERED_STARTS), receives, runAtMs);
  assert.equal(handlers.peak, CONCURRENCY);
  assert.deepEqual(starts.map(({ run }) => run).sort(), ids.map((id) => `${id}, attempt 1`).sort());
  assert.deepEqual(errors, []);
  if (countsDeliveries) assert.deepEqual(receives.flatMap(({ ids }) => ids).sort(), ids.toSorted());
}

/** Asserts that no low message starts, unless the broker was too slow to deliver the high ones. */
function assertHighGoesFirst(
  high: string,
  starts: Start[],
  receives: Receive[],
  runAtMs: number,
): void {
  const index = starts.findIndex(({ queue }) => queue !== high);
  if (index < 0) return;
  const { atMs } = starts[index]!;
  // Until the first start, the worker was also waiting for its subscription.
  const firstAtMs = starts[0]!.atMs;
  let waitedMs = firstAtMs - runAtMs;
  for (const { fromMs, untilMs } of receives.filter(({ queue }) => queue === high)) {
    waitedMs += Math.max(0, Math.min(untilMs, atMs) - Math.max(fromMs, firstAtMs));
  }
  assert.ok(
    waitedMs >= SLOW_BROKER_MS,
    `start ${index + 1} was a low message, after waiting only ${waitedMs} ms for high ones`,
  );
}

/** Keeps handlers running until the trial releases them. */
class HeldHandlers {
  isHolding = true;
  /** The most handlers that ran at once. */
  peak = 0;
  readonly #releases: (() => void)[] = [];
  #runningCount = 0;

  get heldCount(): number {
    return this.#releases.length;
  }

  async run(): Promise<void> {
    this.peak = Math.max(this.peak, ++this.#runningCount);
    // A handler that is not held stays long enough to overlap with others.
    if (this.isHolding) await new Promise<void>((resolve) => this.#releases.push(resolve));
    else await systemClock.sleep(2);
    this.#runningCount--;
  }

  releaseOne(): void {
    this.#releases.shift()!();
  }

  /** Also stops holding new handlers. */
  releaseAll(): void {
    this.isHolding = false;
    while (this.heldCount > 0) this.releaseOne();
  }
}
