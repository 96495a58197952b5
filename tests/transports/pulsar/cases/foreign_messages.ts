/**
 * Tests receiving the null values and batches that other publishers send (`clients/stalls.ts`,
 * `receiving/batches.ts` and `receiving/batch_finisher.ts` in `transports/pulsar`).
 *
 * A message with a _null value_ is poison (P22), and stalls a consumer in Pulsar's WebSocket
 * service. A _batch_ is several messages stored as one entry, which Pulsar redelivers whole unless
 * one consumer acknowledges all of it. Its settled messages must not run again (P20a).
 *
 * `programs/native.ts` also runs these tests with the native client.
 *
 * @module
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { PulsarOptions } from "@bq/pulsar";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { absentPython } from "../../../fixtures/interop/python.ts";
import type { Fixture } from "../fixture.ts";
import { backlog, callAdminApi, nativeText, sendBatch, topicPath } from "../peer.ts";
import { publishNullValues } from "../python_publisher.ts";
import { broker, ignore, it } from "../shared_broker.ts";

const noPython = ignore || await absentPython("pulsar");
const IDS = [0, 1, 2, 3, 4, 5];
const BODIES = IDS.map((id) => SAMPLE_BODY.replace('"id":7', `"id":${id}`));

function usesNativeClient(fixture: Fixture): boolean {
  return "client" in fixture.address;
}

for (const receiverQueueSize of [0, 10]) {
  it(
    `null values are dead-lettered as poison, and the next message is handled (receiverQueueSize ${receiverQueueSize})`,
    async (fixture) => {
      await fixture.createSubscription();
      await publishNullValues(broker().binaryUrl, fixture.queue, 2);
      await fixture.send(SAMPLE_BODY);
      const { bq, seen } = fixture.client({ deadLetter: true }, {
        receiverQueueSize,
        keepAliveMs: 2_000,
      });
      bq.handle(SAMPLE_URN, () => {});
      const counts = await bq.consume({ maxMessages: 3, waitMs: 30_000 });
      assert.equal(counts.handled, 1);
      assert.equal(counts.deadLettered, 2);
      assert.deepEqual(seen.of("disconnected"), []);
      await fixture.holds(fixture.queue, 0);
      const [record] = await fixture.take(fixture.dead);
      assert.equal(JSON.parse(nativeText(record!)).dead_letter.reason, "poison");
      // The dead letter keeps the key and the property that `publishNullValues` sets.
      assert.equal(record!.key, "k");
      assert.equal(record!.properties["tenant"], "7");
    },
    noPython,
  );
}

it(
  "a null value does not block its partition: the native client dead-letters it, and the WebSocket client warns with a remedy",
  async (fixture) => {
    await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 2);
    await fixture.createSubscription();
    await publishNullValues(broker().binaryUrl, `${fixture.queue}-partition-0`, 1);
    await fixture.send(SAMPLE_BODY, {}, `${fixture.queue}-partition-0`);
    const { bq, seen } = fixture.client({ deadLetter: true }, { keepAliveMs: 2_000 });
    let handled = 0;
    bq.handle(SAMPLE_URN, () => void handled++);
    const run = bq.run();
    await eventually(() => handled === 1);
    await bq.close();
    await run;
    const warnings = seen.of("warning").filter(({ code }) => code === "nullValue");
    if (usesNativeClient(fixture)) {
      assert.equal(warnings.length, 0);
      assert.equal(seen.of("deadLettered").length, 1);
      return;
    }
    assert.equal(warnings.length, 1);
    assert.match(
      warnings[0]!.message,
      /option 'client'\), which can receive null values\. Alternatively, .* run 'pulsar-admin topics skip'/,
    );
  },
  noPython,
);

it(
  "if the statistics are unreadable, the WebSocket client warns about a blocking null value, and the native client dead-letters it",
  async (fixture) => {
    const refusingServer = createServer((_, response) => void response.writeHead(403).end());
    await once(refusingServer.listen(0, "127.0.0.1"), "listening");
    fixture.onClose(() => new Promise<void>((resolve) => refusingServer.close(() => resolve())));
    const adminUrl = `http://127.0.0.1:${(refusingServer.address() as { port: number }).port}`;
    await fixture.createSubscription();
    await publishNullValues(broker().binaryUrl, fixture.queue, 1);
    const { bq, seen } = fixture.client({ deadLetter: true }, { adminUrl, keepAliveMs: 2_000 });
    bq.handle(SAMPLE_URN, () => {});
    const run = bq.run();
    await eventually(() => {
      if (usesNativeClient(fixture)) return assert.equal(seen.of("deadLettered").length, 1);
      const warning = seen.of("warning").find(({ exception }) => exception === "pulsarNullValue");
      assert.match(`${warning?.message}`, /null value is blocking the consumer.*403/);
    });
    await bq.close();
    await run;
  },
  noPython,
);

/**
 * Creates a client that appends the id of each handled message to `ids`. The returned function
 * calls `consume()`, and asserts that two messages were handled.
 */
function createPairConsumer(
  fixture: Fixture,
  ids: unknown[],
  prefetch: number,
  options?: PulsarOptions,
): () => Promise<void> {
  const { bq } = fixture.client({ prefetch }, { keepAliveMs: 2_000, ...options });
  bq.handle(SAMPLE_URN, ({ id }) => void ids.push(id));
  return async () =>
    assert.equal((await bq.consume({ maxMessages: 2, waitMs: 30_000 })).handled, 2);
}

const BATCH_WARNINGS = [
  { subscriptionType: "Shared", result: "does not warn", warningCount: 0 },
  { subscriptionType: "Failover", result: "warns once", warningCount: 1 },
] as const;

for (const { subscriptionType, result, warningCount } of BATCH_WARNINGS) {
  it(`${subscriptionType}: a worker that receives a batch ${result}`, async (fixture) => {
    await fixture.createSubscription();
    await sendBatch(fixture.place, fixture.queue, BODIES);
    const { bq, seen } = fixture.client({}, { subscriptionType, receiverQueueSize: 10 });
    await bq.handle(SAMPLE_URN, () => {}).consume({ maxMessages: IDS.length, waitMs: 30_000 });
    const warnings = seen.of("warning").filter(({ code }) => code === "promiseLimited");
    assert.equal(warnings.length, warningCount);
  });
}

it("consume() does not mistake a queue that contains a batch for an empty queue", async (fixture) => {
  await fixture.createSubscription();
  await sendBatch(fixture.place, fixture.queue, BODIES);
  // A batch closes a WebSocket consumer that has no receiver queue. With this `keepAliveMs`, no
  // periodic check notices that in time, and each `consume()` opens a new consumer.
  const { bq } = fixture.client({}, { keepAliveMs: 3_600_000 });
  let runs = 0;
  bq.handle(SAMPLE_URN, () => void runs++);
  await eventually(async () => {
    await bq.consume({ waitMs: 300 });
    assert.equal(runs, IDS.length);
  });
});

for (const prefetch of [1, 10]) {
  it(`three clients that each consume part of a batch handle every message once (prefetch ${prefetch})`, async (fixture) => {
    await fixture.createSubscription();
    await fixture.createSubscription("other");
    await sendBatch(fixture.place, fixture.queue, BODIES);
    const ids: unknown[] = [];
    for (let call = 0; call < 3; call++) {
      const assertConsumesTwo = createPairConsumer(fixture, ids, prefetch);
      await assertConsumesTwo();
    }
    assert.deepEqual(ids, IDS);
    await eventually(async () => await backlog(fixture.place, fixture.queue) === 0);

    // Stopping inside the batch republished its remaining messages. Another subscription must skip
    // those copies.
    const { bq } = fixture.client({}, { subscription: "other", receiverQueueSize: 1 });
    let runs = 0;
    bq.handle(SAMPLE_URN, () => void runs++);
    await eventually(async () => {
      await bq.consume({ waitMs: 300 });
      return await backlog(fixture.place, fixture.queue, "other") === 0;
    });
    assert.equal(runs, IDS.length);
  });

  it(`Failover: successive consume() calls of one client resume a batch in order, and publish no copies (prefetch ${prefetch})`, async (fixture) => {
    await fixture.createSubscription();
    await sendBatch(fixture.place, fixture.queue, BODIES);
    const ids: unknown[] = [];
    const assertConsumesTwo = createPairConsumer(fixture, ids, prefetch, {
      subscriptionType: "Failover",
    });
    for (let call = 0; call < 3; call++) await assertConsumesTwo();
    assert.deepEqual(ids, IDS);
    await eventually(async () => await backlog(fixture.place, fixture.queue) === 0);
    const stats = await callAdminApi(fixture.place, "GET", `${topicPath(fixture.queue)}/stats`);
    assert.equal(JSON.parse(stats).msgInCounter, IDS.length);
  });
}
