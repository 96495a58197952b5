/**
 * A queue on an address with another name: no retry, timer or dead letter is lost if a client uses
 * only the queue's name.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import { memoryCompanion } from "@bq/core/companion";
import { planRedrive, planSendTimers } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { faultsOf } from "../../findings.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

function live(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

/** Creates a queue on the address `shop.<name>`, sends it the bodies, and returns its full name. */
async function declare({ peer }: Fixture, name: string, bodies: string[] = []): Promise<string> {
  const address = `shop.${name}`;
  const settings = { name, address, "routing-type": "ANYCAST" };
  await peer.manage("broker", "createQueue", JSON.stringify(settings));
  for (const body of bodies) await peer.send(address, { body });
  return `${address}::${name}`;
}

function naming(fullName: string): (error: Error) => boolean {
  return ({ message }) => message.includes(`use the queue's full name, '${fullName}'`);
}

live("delayed retries arrive, and the worker warns once", async (fixture) => {
  const fullName = await declare(fixture, fixture.queue, [SAMPLE_BODY, SAMPLE_BODY, SAMPLE_BODY]);
  const { bq, seen } = fixture.client({ deadLetter: true, retry: { baseMs: 20 } });
  bq.handle(SAMPLE_URN, (_, { attempt }) => {
    if (attempt === 1) throw new Error("busy");
  });
  void bq.run({ concurrency: 3 });
  await eventually(() => assert.equal(seen.of("handled").length, 3));
  assert.deepEqual(
    seen.of("warning").map(({ code, message }) => ({ code, isNamed: message.includes(fullName) })),
    [{ code: "transport", isNamed: true }],
  );
});

live("a retry in the companion arrives, also if another client sends it", async (fixture) => {
  const fullName = await declare(fixture, fixture.queue, [SAMPLE_BODY]);
  const options = { companion: memoryCompanion(), retry: { baseMs: 3_600_000 } };
  const { bq } = fixture.client(options, artemis(fixture.url, { scheduler: false }));
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("busy")));
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  const { bq: tool } = fixture.client(options);
  assert.equal((await (await planSendTimers(tool, fixture.queue)).apply()).done, 1);
  assert.equal((await tool.size(fullName)).ready, 1);
});

live("a redrive refuses the short name, and accepts the full name", async (fixture) => {
  const fullName = await declare(fixture, fixture.queue);
  await fixture.peer.send(fixture.dead, { body: SAMPLE_BODY });
  const { bq } = fixture.client();
  await assert.rejects(redrive(bq, fixture.dead, { toQueue: fixture.queue }), naming(fullName));
  await redrive(bq, fixture.dead, { toQueue: fullName });
  assert.equal((await bq.size(fullName)).ready, 1);
});

live("a redrive keeps the letters that it skips on a queue with a short name", async (fixture) => {
  const fullName = await declare(fixture, fixture.dead, [SAMPLE_BODY, SAMPLE_BODY]);
  const { bq } = fixture.client();
  assert.equal((await redrive(bq, fixture.dead, { select: () => false })).skipped, 2);
  await eventually(async () =>
    assert.deepEqual(await bq.size(fullName), { ready: 2, delayed: 0, inFlight: 0 })
  );
});

live("a worker keeps a message whose dead-letter queue has a short name", async (fixture) => {
  const fullName = await declare(fixture, fixture.dead);
  const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1 });
  await bq.handle(SAMPLE_URN, () => Promise.reject(new Error("down"))).publish(SAMPLE_URN, {});
  const running = bq.run();
  await eventually(() => seen.of("writeFailed").some(({ error }) => naming(fullName)(error)));
  await bq.close();
  await running;
  const { bq: tool } = fixture.client();
  await eventually(async () => assert.equal((await tool.size()).ready, 1));
});

live("a plan that targets the queue's address does not advise the short name", async (fixture) => {
  await declare(fixture, fixture.queue);
  const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1 });
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("down")));
  await bq.publish(SAMPLE_URN, {}, { queue: `shop.${fixture.queue}` });
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  assert.equal(seen.of("deadLettered").length, 1);
  const { warnings } = await planRedrive(bq, fixture.dead);
  assert.deepEqual(warnings.filter((warning) => warning.includes("as the target")), []);
});

live("a short name with a divert takes retries, dead letters and redrives", async (fixture) => {
  const { peer, queue, dead } = fixture;
  const fullName = await declare(fixture, queue, [SAMPLE_BODY]);
  await declare(fixture, dead);
  for (const from of [queue, dead]) {
    const name = `divert.${from}`;
    await peer.manage("broker", "createAddress", from, "ANYCAST");
    await peer.manage("broker", "createDivert", name, name, from, `shop.${from}`, true, "", "");
  }
  const worker = fixture.client({ deadLetter: true, maxAttempts: 2, retry: { baseMs: 20 } });
  void worker.bq.handle(SAMPLE_URN, () => Promise.reject(new Error("down"))).run();
  await eventually(() => worker.seen.of("deadLettered").length === 1);
  await worker.bq.close();
  assert.deepEqual(worker.seen.of("warning"), []);

  const { bq } = fixture.client();
  await redrive(bq, dead, { toQueue: queue });
  assert.equal((await bq.size(fullName)).ready, 1);
  assert.deepEqual(await faultsOf(await fixture.transport(), queue), []);
});

live("the doctor reports the short name only", async (fixture) => {
  const fullName = await declare(fixture, fixture.queue);
  const transport = await fixture.transport();
  const faults = await faultsOf(transport, fixture.queue);
  assert.ok(
    faults.join("\n").includes(`use the queue's full name, '${fullName}'`),
    faults.join("\n"),
  );
  assert.deepEqual(await faultsOf(transport, fullName), []);
});

live("the broker discards a publish, or refuses it if it creates no addresses", async (fixture) => {
  const { bq } = fixture.client();
  const fullName = await declare(fixture, fixture.queue);
  await bq.publish(SAMPLE_URN, {});
  assert.equal((await bq.size(fullName)).ready, 0);

  const queue = `strict.${fixture.queue}`;
  await declare(fixture, queue);
  const settings = JSON.stringify({ autoCreateAddresses: false });
  await fixture.peer.manage("broker", "addAddressSettings", queue, settings);
  await assert.rejects(bq.publish(SAMPLE_URN, {}, { queue }), /does not exist/);
});
