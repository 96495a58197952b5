/**
 * Work starts at once when the connection is up again.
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

const down = (): Promise<never> => Promise.reject(new ConnectionError("the broker is down"));
const queues = ["a", "b", "c"];

test("`connected` ends the backoff of every queue", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    const handled: string[] = [];
    bq.handle(URN, (_, { queue }) => void handled.push(queue));
    void bq.run({ queues });
    await clock.advance(0);
    transport.script.receive = down;
    transport.context!.emit({ type: "disconnected" });
    await clock.advance(120_000);
    assert.ok(seen.of("receiveFailed").at(-1)!.backOffMs >= 15_000);
    transport.script = {};
    for (const queue of queues) transport.put(queue);
    transport.context!.emit({ type: "connected" });
    await clock.advance(0);
    assert.deepEqual(handled.sort(), queues);
  });
});

test("a receive that fails just after the reconnect begins with the shortest backoff", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => {});
    void bq.run();
    await clock.advance(0);
    transport.script.receive = down;
    transport.context!.emit({ type: "disconnected" });
    await clock.advance(120_000);
    const late = latch();
    transport.script.receive = () => late.opened.then(down);
    transport.context!.emit({ type: "connected" });
    await clock.advance(0);
    transport.script = {};
    late.open();
    await clock.advance(0);
    assert.ok(seen.of("receiveFailed").at(-1)!.backOffMs <= 100);
  });
});

test("the first connection ends the backoff of every queue that waited for it", async () => {
  const transport = new ScriptedTransport({ open: down });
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

test("the backoff of a tool, such as the outbox relay, ends too", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock }) => {
    await bq.connect();
    transport.context!.emit({ type: "disconnected" });
    let over = false;
    void bq.internals.backOff(30_000, new AbortController().signal).then(() => over = true);
    await clock.advance(1_000);
    assert.equal(over, false);
    transport.context!.emit({ type: "connected" });
    await clock.advance(0);
    assert.equal(over, true);
  });
});
