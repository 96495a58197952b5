/**
 * Tests that work resumes as soon as the connection comes up, without waiting for the rest of a
 * backoff (`backOff` in `runtime/connection/connection.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { ConnectionError } from "@bq/core";
import { latch, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { ScriptedTransport } from "../scripted.ts";

const failAsDown = (): Promise<never> => Promise.reject(new ConnectionError("the broker is down"));
const queues = ["a", "b", "c"];

test("a connected event ends the backoff of every queue", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    const handled: string[] = [];
    bq.handle(URN, (_, { queue }) => void handled.push(queue));
    void bq.run({ queues });
    await clock.advance(0);

    // The outage is long enough for the maximum backoff: 30 s, less up to 50 % jitter.
    transport.script.receive = failAsDown;
    transport.context!.emit({ type: "disconnected" });
    await clock.advance(120_000);
    const { backOffMs } = seen.of("receiveFailed").at(-1)!;
    assert.ok(backOffMs >= 15_000, `the backoff is ${backOffMs} ms`);

    transport.script = {};
    for (const queue of queues) transport.put(queue);
    transport.context!.emit({ type: "connected" });
    await clock.advance(0);
    assert.deepEqual(handled.sort(), queues);
  });
});

test("a receive that fails just after a reconnect gets the shortest backoff, at most 100 ms", async () => {
  const transport = new ScriptedTransport();
  // Without jitter, the backoff has its full length.
  await withClient({ transport, random: () => 0 }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => {});
    void bq.run();
    await clock.advance(0);
    transport.script.receive = failAsDown;
    transport.context!.emit({ type: "disconnected" });
    await clock.advance(120_000);

    // The connection comes back, but its first receive fails.
    const lateFailure = latch();
    transport.script.receive = () => lateFailure.opened.then(failAsDown);
    transport.context!.emit({ type: "connected" });
    await clock.advance(0);
    transport.script = {};
    lateFailure.open();
    await clock.advance(0);
    const { backOffMs } = seen.of("receiveFailed").at(-1)!;
    assert.ok(backOffMs <= 100, `the backoff is ${backOffMs} ms`);
    assert.equal(backOffMs, 100);
  });
});

test("the first connection ends the backoff of every queue that waited for it", async () => {
  const transport = new ScriptedTransport({ open: failAsDown });
  await withClient({ transport }, async ({ bq, clock }) => {
    bq.handle(URN, () => {});
    void bq.run({ queues });
    await clock.advance(120_000);
    transport.script = {};
    await bq.connect();
    await clock.advance(0);
    assert.equal(transport.subscriptions.length, queues.length);
  });
});

test("a connected event ends internals.backOff(), which tools such as the outbox relay use", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock }) => {
    await bq.connect();
    transport.context!.emit({ type: "disconnected" });
    let hasResolved = false;
    void bq.internals.backOff(30_000, new AbortController().signal).then(() => hasResolved = true);
    await clock.advance(1_000);
    assert.equal(hasResolved, false);
    transport.context!.emit({ type: "connected" });
    await clock.advance(0);
    assert.equal(hasResolved, true);
  });
});
