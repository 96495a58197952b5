/**
 * A broker that takes a message away after two deliveries: only what a handler failed is one of them.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { ArtemisTransport } from "@bq/artemis";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_MESSAGE_ID, SAMPLE_URN, sampleBodyWith } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true, maxDeliveryAttempts: 2 }));

function live(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore, timeoutMs: 240_000 });
}

const body = (): Uint8Array =>
  bytes(sampleBodyWith({}).replace(SAMPLE_MESSAGE_ID, crypto.randomUUID()));

/** Everything that a queue holds. */
async function countOf(transport: ArtemisTransport, queue: string): Promise<number> {
  const { ready, delayed, inFlight } = await transport.size(queue);
  return ready + delayed + inFlight;
}

for (const size of [1_000, 150_000]) {
  live(`messages of ${size} bytes outlive 50 workers that end in the middle`, async (fixture) => {
    const count = size > 100_000 ? 10 : 100;
    const pad = sampleBodyWith({ data: `"data":{"pad":"${"x".repeat(size)}"}` });
    const transport = await fixture.transport();
    for (let n = 0; n < count; n++) {
      await transport.publish(fixture.queue, [{
        body: bytes(pad.replace(SAMPLE_MESSAGE_ID, crypto.randomUUID())),
      }]);
    }
    for (let restart = 0; restart < 50; restart++) {
      const { bq } = fixture.client({ deadLetter: true, shutdownTimeoutMs: 10, prefetch: count });
      let begun = 0;
      bq.handle(SAMPLE_URN, () => {
        begun++;
        return new Promise(() => {});
      });
      const run = bq.run({ concurrency: restart % 2 === 0 ? 1 : count });
      await eventually(() => begun > 0);
      await bq.close();
      await run;
    }
    assert.equal(await countOf(transport, "DLA"), 0, "the broker took one away");
    const ids = new Set<string>();
    const { bq } = fixture.client();
    const attempts = new Set<number>();
    bq.handle(SAMPLE_URN, (_, { messageId, attempt }) => {
      ids.add(messageId);
      attempts.add(attempt);
    });
    const { handled } = await bq.consume({ maxMessages: count, waitMs: 30_000 });
    assert.deepEqual([handled, ids.size, [...attempts]], [count, count, [1]]);
  });
}

live("a worker knows the limit, and a release uses none of it", async (fixture) => {
  const transport = await fixture.transport();
  await transport.publish(fixture.queue, [{ body: body() }]);
  const subscription = await transport.subscribe(fixture.queue, {
    prefetch: 1,
    maxAttempts: 3,
    receiving: new AbortController().signal,
    lost: () => {},
  });
  const unstarted = { kind: "return", unstarted: true } as const;
  await eventually(async () => {
    const [delivery] = await subscription.receive(1, 30_000);
    await subscription.settle([{ delivery: delivery!, settlement: unstarted }])[0];
    return delivery!.deliveriesLeft !== undefined;
  });
  const left: unknown[] = [];
  const retry = { kind: "retry", body: body(), attempts: 1, delayMs: 0 } as const;
  for (const settlement of [unstarted, retry, { kind: "ack" }] as const) {
    const [delivery] = await subscription.receive(1, 30_000);
    left.push(delivery!.deliveriesLeft);
    await subscription.settle([{ delivery: delivery!, settlement }])[0];
  }
  assert.deepEqual(left, [1, 1, 0]);
});

live("a worker warns of a broker that allows one delivery", async (fixture) => {
  const settings = JSON.stringify({ maxDeliveryAttempts: 1 });
  await fixture.peer.manage("broker", "addAddressSettings", fixture.queue, settings);
  const { bq, seen } = fixture.client({ deadLetter: true });
  bq.handle(SAMPLE_URN, () => {});
  await bq.consume({ waitMs: 0 });
  await eventually(() => seen.of("warning").some(({ code }) => code === "promiseLimited"));
});

live("a worker warns once of large messages, whose crashes nothing counts", async (fixture) => {
  const { bq, seen } = fixture.client({ deadLetter: true });
  const warned: number[] = [];
  const isOfSize = ({ code, message }: { code: string; message: string }): boolean =>
    code === "promiseLimited" && /large message/.test(message);
  bq.handle(SAMPLE_URN, () => void warned.push(seen.of("warning").filter(isOfSize).length));
  for (const size of [1_000, 150_000, 150_000]) {
    await bq.publish(SAMPLE_URN, { pad: "x".repeat(size) });
    await bq.consume({ maxMessages: 1, waitMs: 60_000 });
  }
  assert.deepEqual(warned, [0, 1, 1]);
});

// Contract: X12.
live("a message that no worker knows is released as often as it comes", async (fixture) => {
  const transport = await fixture.transport();
  await transport.publish(fixture.queue, [{ body: body() }]);
  const { bq } = fixture.client({ onUnknownUrn: "release" });
  bq.handle("urn:babel:shop:another", () => {});
  for (let n = 0; n < 5; n++) await bq.consume({ maxMessages: 1, waitMs: 30_000 });
  await bq.close();
  await eventually(async () => assert.equal(await countOf(transport, fixture.queue), 1));
  assert.equal(await countOf(transport, "DLA"), 0);
});

/** Works on one message that fails for good until its record is written, which takes a while. */
async function recordLater(
  fixture: Fixture,
  dead: string,
  failures: number,
  mend: () => Promise<unknown>,
): Promise<void> {
  const transport = await fixture.transport();
  const before = await countOf(transport, dead);
  await transport.publish(fixture.queue, [{ body: body() }]);
  const { bq, seen } = fixture.client({ deadLetter: dead, maxAttempts: 1 });
  let runs = 0;
  bq.handle(SAMPLE_URN, () => {
    runs++;
    throw new Error("fails");
  });
  const run = bq.run();
  await eventually(() => seen.of("writeFailed").length >= failures, { timeoutMs: 120_000 });
  assert.equal(await countOf(transport, "DLA"), 0);
  await mend();
  await eventually(async () => {
    assert.deepEqual([await countOf(transport, dead), await countOf(transport, fixture.queue)], [
      before,
      0,
    ]);
  }, { timeoutMs: 60_000 });
  await bq.close();
  await run;
  assert.deepEqual([runs, await countOf(transport, "DLA")], [1, 0]);
}

live("a record that may not be written costs no delivery", async (fixture) => {
  await fixture.forbidDead();
  await recordLater(fixture, fixture.dead, 4, async () => {
    await fixture.peer.manage("broker", "removeAddressSettings", fixture.dead);
    await eventually(async () => (await fixture.peer.receive(fixture.dead)).length === 1);
  });
});

live("a record for which there is no room costs no delivery", async (fixture) => {
  const dead = `full.${fixture.queue}`;
  for (let n = 0; n < 3; n++) await fixture.peer.send(dead, { body: "in the way" });
  await recordLater(fixture, dead, 1, () => fixture.peer.receive(dead, 1));
});
