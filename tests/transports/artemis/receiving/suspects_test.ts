/**
 * Which messages are suspects. A suspect runs in a transaction, so that the broker counts each of its crashes.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { Delivery, Settlement, Subscription } from "@bq/core/transport";
import { SAMPLE_MESSAGE_ID, sampleBodyWith } from "../../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { startProxy } from "../../../fixtures/brokers/proxy.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));
const body = bytes(sampleBodyWith({}));

function live(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

async function runAlone(subscription: Subscription): Promise<Delivery> {
  const [delivery] = await subscription.receive(1, 30_000);
  await subscription.runsAlone!(delivery!);
  return delivery!;
}

live("each end of the connection counts while a suspect runs", async (fixture) => {
  await (await fixture.transport()).publish(fixture.queue, [{ body }]);
  const counts: number[] = [];
  for (let crash = 0; crash < 5; crash++) {
    const proxy = await startProxy(broker().port);
    const transport = await fixture.transport({ url: `artemis://127.0.0.1:${proxy.port}` });
    counts.push((await runAlone(await fixture.subscribe(transport))).counting.floor ?? 0);
    await proxy.close();
    await transport.close({ signal: AbortSignal.abort() });
  }
  assert.deepEqual(counts, [0, 1, 2, 3, 4]);
});

live("a suspect is returned, retried and acknowledged as any other message", async (fixture) => {
  const transport = await fixture.transport();
  await transport.publish(fixture.queue, [{ body }]);
  const subscription = await fixture.subscribe(transport);
  const settlements: Settlement[] = [
    { kind: "return" },
    { kind: "release", delayMs: 0 },
    { kind: "retry", body, attempts: 1, delayMs: 0 },
    { kind: "ack" },
  ];
  const counts: number[] = [];
  for (const settlement of settlements) {
    const delivery = await runAlone(subscription);
    counts.push(delivery.counting.floor ?? 0);
    assert.equal(await subscription.settle([{ delivery, settlement }])[0], "settled");
  }
  assert.deepEqual(counts, [0, 0, 0, 1]);
  await subscription.close();
  await eventually(async () =>
    assert.deepEqual(await transport.size(fixture.queue), { ready: 0, delayed: 0, inFlight: 0 })
  );
});

live("a suspect goes back also when the worker may not send", async (fixture) => {
  const transport = await fixture.transport();
  await transport.publish(fixture.queue, [{ body }]);
  await fixture.forbidSending();
  const subscription = await fixture.subscribe(await fixture.transport());
  const delivery = await runAlone(subscription);
  await subscription.settle([{ delivery, settlement: { kind: "return" } }])[0];
  const [again] = await subscription.receive(1, 30_000);
  assert.equal(again!.counting.floor, 1);
});

for (
  const { maxAttempts, count, crashes } of [
    { maxAttempts: 3, count: 1, crashes: undefined },
    { maxAttempts: 3, count: 2, crashes: 1 },
    { maxAttempts: 2, count: 1, crashes: 1 },
  ]
) {
  const verdict = crashes ? "a suspect until its retry" : "no suspect";
  live(
    `with ${maxAttempts} attempts, a new worker takes a count of ${count} for ${verdict}`,
    async (fixture) => {
      const transport = await fixture.transport();
      await transport.publish(fixture.queue, [{ body }]);
      let subscription = await fixture.subscribe(transport);
      const next = async () => (await subscription.receive(1, 30_000))[0]!;
      const settle = (delivery: Delivery, settlement: Settlement) =>
        subscription.settle([{ delivery, settlement }])[0];
      for (let attempts = 1; attempts <= count; attempts++) {
        await settle(await next(), { kind: "retry", body, attempts, delayMs: 0 });
      }
      await subscription.close();
      const options = {
        prefetch: 2,
        maxAttempts,
        receiving: new AbortController().signal,
        lost() {},
      };
      subscription = await (await fixture.transport()).subscribe(fixture.queue, options);
      const first = await next();
      await transport.publish(fixture.queue, [{
        body: bytes(sampleBodyWith({}).replace(SAMPLE_MESSAGE_ID, crypto.randomUUID())),
      }]);
      await settle(await next(), { kind: "ack" });
      await settle(first, { kind: "return", unstarted: true });
      const requeued = await next();
      await settle(requeued, { kind: "retry", body, attempts: count + 1, delayMs: 0 });
      assert.deepEqual(
        { first: first.crashes, requeued: requeued.crashes, retried: (await next()).crashes },
        { first: crashes, requeued: crashes, retried: undefined },
      );
    },
  );
}
