/**
 * Tests how suspects are detected and settled (`transports/artemis/receiving/suspect_detector.ts`
 * and `transactions.ts`).
 *
 * A _suspect_ is a message whose delivery count suggests that it crashes workers. It runs alone and
 * in a transaction, so that the broker counts each crash. On a delivery, `crashes` marks a suspect,
 * and `counting.floor` is the broker's count of earlier deliveries.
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

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

/** Receives a message, and starts its transaction as a worker does before it runs a suspect. */
async function receiveAsSuspect(subscription: Subscription): Promise<Delivery> {
  const [delivery] = await subscription.receive(1, 30_000);
  await subscription.runsAlone!(delivery!);
  return delivery!;
}

brokerTest(
  "each connection loss while a suspect runs raises its delivery count",
  async (fixture) => {
    await (await fixture.transport()).publish(fixture.queue, [{ body }]);
    const deliveryCounts: number[] = [];
    for (let crash = 0; crash < 5; crash++) {
      const proxy = await startProxy(broker().port);
      const transport = await fixture.transport({ url: `artemis://127.0.0.1:${proxy.port}` });
      const delivery = await receiveAsSuspect(await fixture.subscribe(transport));
      deliveryCounts.push(delivery.counting.floor ?? 0);
      await proxy.close();
      await transport.close({ signal: AbortSignal.abort() });
    }
    assert.deepEqual(deliveryCounts, [0, 1, 2, 3, 4]);
  },
);

brokerTest(
  "a suspect can be returned, released, retried and acknowledged, and only the retry is counted",
  async (fixture) => {
    const transport = await fixture.transport();
    await transport.publish(fixture.queue, [{ body }]);
    const subscription = await fixture.subscribe(transport);
    const settlements: Settlement[] = [
      { kind: "return" },
      { kind: "release", delayMs: 0 },
      { kind: "retry", body, attempts: 1, delayMs: 0 },
      { kind: "ack" },
    ];
    const deliveryCounts: number[] = [];
    for (const settlement of settlements) {
      const delivery = await receiveAsSuspect(subscription);
      deliveryCounts.push(delivery.counting.floor ?? 0);
      const result = await subscription.settle([{ delivery, settlement }])[0];
      assert.equal(result, "settled", `'${settlement.kind}' was ${result}`);
    }
    // Each count is read before its settlement, so the retry shows in the last entry.
    assert.deepEqual(deliveryCounts, [0, 0, 0, 1]);
    await subscription.close();
    await eventually(async () =>
      assert.deepEqual(await transport.size(fixture.queue), { ready: 0, delayed: 0, inFlight: 0 })
    );
  },
);

brokerTest(
  "a returned suspect is requeued even if the worker has no permission to send",
  async (fixture) => {
    const transport = await fixture.transport();
    await transport.publish(fixture.queue, [{ body }]);
    await fixture.forbidSending();
    const subscription = await fixture.subscribe(await fixture.transport());
    const delivery = await receiveAsSuspect(subscription);
    await subscription.settle([{ delivery, settlement: { kind: "return" } }])[0];
    const [redelivery] = await subscription.receive(1, 30_000);
    // The worker cannot publish a copy, so it rolls the transaction back, which the broker counts.
    assert.equal(redelivery!.counting.floor, 1);
  },
);

// A count of 2 makes a suspect. With `maxAttempts` 2, a count of 1 does, because a second crash
// would use the last attempt.
const DETECTION_CASES = [
  { maxAttempts: 3, deliveryCount: 1, crashes: undefined },
  { maxAttempts: 3, deliveryCount: 2, crashes: 1 },
  { maxAttempts: 2, deliveryCount: 1, crashes: 1 },
];

for (const { maxAttempts, deliveryCount, crashes } of DETECTION_CASES) {
  const verdict = crashes ? "a suspect until its retry" : "an ordinary message";
  brokerTest(
    `with maxAttempts ${maxAttempts}, a new worker treats a message with delivery count ${deliveryCount} as ${verdict}`,
    async (fixture) => {
      const transport = await fixture.transport();
      await transport.publish(fixture.queue, [{ body }]);
      let subscription = await fixture.subscribe(transport);
      const receiveNext = async () => (await subscription.receive(1, 30_000))[0]!;
      const settle = (delivery: Delivery, settlement: Settlement) =>
        subscription.settle([{ delivery, settlement }])[0];

      // Retries raise the delivery count just as crashes do.
      for (let attempts = 1; attempts <= deliveryCount; attempts++) {
        await settle(await receiveNext(), { kind: "retry", body, attempts, delayMs: 0 });
      }
      await subscription.close();

      const options = {
        prefetch: 2,
        maxAttempts,
        receiving: new AbortController().signal,
        lost() {},
      };
      subscription = await (await fixture.transport()).subscribe(fixture.queue, options);
      const first = await receiveNext();

      // Settling a new message stops the detection of suspects, but a known suspect remains one.
      await transport.publish(fixture.queue, [{
        body: bytes(sampleBodyWith({}).replace(SAMPLE_MESSAGE_ID, crypto.randomUUID())),
      }]);
      await settle(await receiveNext(), { kind: "ack" });
      await settle(first, { kind: "return", unstarted: true });
      const requeued = await receiveNext();
      await settle(requeued, { kind: "retry", body, attempts: deliveryCount + 1, delayMs: 0 });
      assert.deepEqual(
        {
          first: first.crashes,
          requeued: requeued.crashes,
          retried: (await receiveNext()).crashes,
        },
        { first: crashes, requeued: crashes, retried: undefined },
      );
    },
  );
}
