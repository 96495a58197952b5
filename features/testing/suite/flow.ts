/**
 * Transport suite tests for flow control: pause and resume, the circuit breaker, batch handlers and
 * per-key concurrency limits.
 *
 * @module
 */

import { systemClock } from "../../../core/clock.ts";
import type { HandlerContext } from "../../../runtime/api/context.ts";
import { check, equal } from "./assert.ts";
import { URN } from "./bodies.ts";
import { type Client, eventually, type Fixture, simulateWork, TIMEOUT_MS } from "./fixture.ts";
import type { SuiteTest } from "./test_function.ts";

/** Enough keys that some of them are in different partitions. */
const KEYS: readonly string[] = ["a", "b", "c", "d", "e", "f"];

/** Publishes one message per key, with the key also in its payload, and returns the ids. */
function publishWithKeys({ bq }: Client, keys: readonly string[]): Promise<string[]> {
  return bq.publishMany(keys.map((key) => ({ message: URN, data: { key }, key })));
}

/**
 * Registers a handler, and returns an array that collects the context of each _run_ (handler call).
 * The first run blocks until `unblock` aborts. By default, it does not block.
 */
function recordRuns({ bq }: Client, unblock: AbortSignal = AbortSignal.abort()): HandlerContext[] {
  const runs: HandlerContext[] = [];
  bq.handle(URN, async (_, ctx) => {
    runs.push(ctx);
    if (runs.length === 1) await systemClock.sleep(2 * TIMEOUT_MS, unblock);
  });
  return runs;
}

function sortedIds(items: readonly { readonly messageId?: string | undefined }[]): unknown[] {
  return items.map(({ messageId }) => messageId).sort();
}

function waitForHandled(client: Client, count: number): Promise<unknown> {
  return client.events.waitFor(() => client.events.of("handled").length >= count);
}

/**
 * Returns true if requeueing a message may use up an attempt. If the policy does not specify that,
 * it is inferred from how the broker counts deliveries.
 */
function mayCountRequeues({ policy, capabilities }: Fixture): boolean {
  return policy.returnCounts ?? (capabilities.nativeCount && policy.brokerCount === "none");
}

export const flowTests: readonly SuiteTest[] = [
  {
    title: "flow: a pause lets the running handler finish, and gives the other messages back",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true, prefetch: 10 });
      const unblock = new AbortController();
      const runs = recordRuns(client, unblock.signal);
      const ids = await publishWithKeys(client, KEYS);
      fixture.startWorker(client);
      await eventually("the handler starts", () => runs.length === 1);
      client.bq.pause();
      equal(client.bq.health().queues[0]?.state, "paused", "the queue's state after pause()");
      unblock.abort();
      await waitForHandled(client, 1);
      check(!runs[0]!.signal.aborted, "pause() does not abort the running handler");
      let runsAfterPause: HandlerContext[];
      // A worker that stays subscribed may keep messages, so it must resume to handle the rest.
      // Otherwise the messages go back to the broker, and a second worker must receive them.
      if (fixture.policy.staysWhenPaused) {
        await systemClock.sleep(fixture.features.quietMs);
        equal(runs.length, 1, "the number of handler calls in the paused worker");
        client.bq.resume();
        await waitForHandled(client, ids.length);
        runsAfterPause = runs.splice(1);
      } else {
        const secondClient = fixture.createClient({ deadLetter: true });
        runsAfterPause = recordRuns(secondClient);
        fixture.startWorker(secondClient);
        await waitForHandled(secondClient, ids.length - 1);
        equal(runs.length, 1, "the number of handler calls in the paused worker");
      }
      equal(sortedIds([...runs, ...runsAfterPause]), ids.sort(), "the ids of the handled messages");
      if (mayCountRequeues(fixture)) return;
      equal(
        runsAfterPause.map(({ attempt }) => attempt),
        runsAfterPause.map(() => 1),
        "the ctx.attempt values after the pause",
      );
    },
  },
  {
    title: "flow: a resume handles each message once, also while a handler from before still runs",
    async run(fixture) {
      const concurrency = Math.min(2, fixture.features.concurrency);
      const client = fixture.createClient({ deadLetter: true });
      const unblock = new AbortController();
      const runs = recordRuns(client, unblock.signal);
      const ids = await publishWithKeys(client, ["first"]);
      const worker = fixture.startWorker(client, { concurrency });
      await eventually("the handler starts", () => runs.length === 1);
      client.bq.pause();
      ids.push(...await publishWithKeys(client, KEYS));
      // An in-memory broker confirms the publish before the worker has noticed the pause.
      await simulateWork(1);
      equal(runs.length, 1, "the number of handler calls in the paused worker");
      client.bq.resume();
      // Another message should be handled while the first handler is still blocked. But if the
      // broker orders by key, the worker may not resubscribe until that handler has finished.
      if (concurrency > 1 && fixture.capabilities.order !== "key") await waitForHandled(client, 1);
      unblock.abort();
      await waitForHandled(client, ids.length);
      await worker.stop();
      equal(sortedIds(runs), ids.sort(), "the ids of the handled messages");
      equal(client.events.of("leaseLost").length, 0, "the number of lost leases");
    },
  },
  {
    title: "flow: an open circuit probes, loses no probe, and then empties the queue",
    async run(fixture) {
      const maxAttempts = 2;
      const circuitBreaker = { window: 1, openMs: 1, maxOpenMs: 1 };
      const retry = { maxLocalDelayMs: 10 };
      const client = fixture.createClient({ deadLetter: true, maxAttempts, circuitBreaker, retry });
      // The first failure opens the circuit. Later failures are _probes_: trial runs that test
      // whether it can close. A failed probe must not use an attempt, or two would dead-letter a
      // message. If the broker orders by key, a second failed probe can count, so only one fails.
      const failingCallCount = fixture.capabilities.order === "key" ? 2 : 3;
      let callCount = 0;
      client.bq.handle(URN, () => {
        callCount++;
        if (callCount <= failingCallCount) throw new Error("the service is down");
      });
      const ids = await publishWithKeys(client, KEYS.slice(0, 3));
      const worker = fixture.startWorker(client);
      await waitForHandled(client, ids.length);
      await worker.stop();
      const { events } = client;
      equal(events.of("deadLettered").length, 0, "the number of dead letters");
      equal(
        sortedIds(events.of("handled")),
        ids.sort(),
        "the ids of the handled messages",
      );
      equal(events.of("paused")[0]?.reason, "circuitOpen", "the 'paused' event's reason");
      equal(events.of("resumed").length, 1, "the number of times that the circuit closed");
    },
  },
  {
    title: "flow: a batch handler gets several messages in one call",
    async run(fixture) {
      const maxSize = Math.min(2, fixture.features.concurrency);
      const client = fixture.createClient({ deadLetter: true });
      const batchSizes: number[] = [];
      // The wait is so long that only a full batch starts, so its size is independent of timing.
      const options = { maxSize, maxWaitMs: 2 * TIMEOUT_MS };
      client.bq.handleBatch(URN, (items) => void batchSizes.push(items.length), options);
      await publishWithKeys(client, KEYS);
      fixture.startWorker(client);
      await waitForHandled(client, maxSize);
      equal(batchSizes[0], maxSize, "the size of the first batch");
    },
  },
  {
    title: "flow: an item of a batch fails alone, and the others keep the order of their key",
    async run(fixture) {
      const maxAttempts = 2;
      const client = fixture.createClient({ deadLetter: true, maxAttempts });
      const keys = ["a", "b", "a", "a", "b", "a", "b", "b"];
      const ids = await publishWithKeys(client, keys);
      const failingId = ids[2]!;
      const failedAttempts: number[] = [];
      const runs: HandlerContext[] = [];
      client.bq.handleBatch(URN, (items) => {
        for (const { ctx, fail } of items) {
          if (ctx.messageId !== failingId) runs.push(ctx);
          else {
            failedAttempts.push(ctx.attempt);
            fail(new Error("this item fails"));
          }
        }
      }, { maxSize: 3, maxWaitMs: 10 });
      const { order, keys: carriesKeys } = fixture.capabilities;
      const concurrency = order === "queue" ? 1 : fixture.features.concurrency;
      const worker = fixture.startWorker(client, { concurrency });
      await client.events.waitFor("deadLettered");
      await waitForHandled(client, ids.length - 1);
      await worker.stop();
      equal(failedAttempts, [1, 2].slice(0, maxAttempts), "the failing item's ctx.attempt values");
      equal(
        sortedIds(client.events.of("deadLettered")),
        [failingId],
        "the ids of the dead-lettered messages",
      );
      equal(
        sortedIds(runs),
        ids.filter((id) => id !== failingId).sort(),
        "the ids of the handled messages",
      );
      const keyOf = (id: string): string => keys[ids.indexOf(id)]!;
      for (const { key, messageId } of runs) {
        if (carriesKeys && key !== undefined) equal(key, keyOf(messageId), "ctx.key");
      }
      for (const key of order === "none" ? [] : ["a", "b"]) {
        const isHandledWithKey = (id: string): boolean => id !== failingId && keyOf(id) === key;
        const idsInRunOrder = runs.map(({ messageId }) => messageId).filter(isHandledWithKey);
        equal(
          idsInRunOrder,
          ids.filter(isHandledWithKey),
          `the handling order of the messages with key '${key}'`,
        );
      }
    },
  },
  {
    title: "flow: with a limit by key, a free key passes a busy one",
    async run(fixture) {
      const maxConcurrency = Math.min(2, fixture.features.concurrency);
      const client = fixture.createClient({ deadLetter: true });
      const unblock = new AbortController();
      const runs = recordRuns(client, unblock.signal);
      const busyIds = await publishWithKeys(client, ["busy", "busy", "busy"]);
      fixture.startWorker(client, {
        concurrency: { max: maxConcurrency, perKey: 1, key: ({ data }) => data["key"] },
      });
      await eventually("the handler starts", () => runs.length === 1);
      const freeIds = await publishWithKeys(client, KEYS);
      // One handler is blocked on "busy". With a second slot, another key must get through.
      if (maxConcurrency > 1) await waitForHandled(client, 1);
      equal(
        runs.filter(({ key }) => key === "busy").length,
        1,
        "the number of handler calls for the key 'busy'",
      );
      unblock.abort();
      await waitForHandled(client, busyIds.length + freeIds.length);
      equal(sortedIds(runs), [...busyIds, ...freeIds].sort(), "the ids of the handled messages");
      equal(runs.map(({ key }) => key).sort(), [...KEYS, "busy", "busy", "busy"].sort(), "ctx.key");
    },
  },
];
