/**
 * Null values and batches of other publishers, with both clients. Contract: P20a, P22.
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

for (const receiverQueueSize of [0, 10]) {
  it(
    `null values are poison and stop nothing, receiver queue ${receiverQueueSize}`,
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
      assert.deepEqual([counts.handled, counts.deadLettered], [1, 2]);
      assert.deepEqual(seen.of("disconnected"), []);
      await fixture.holds(fixture.queue, 0);
      const [record] = await fixture.take(fixture.dead);
      assert.equal(JSON.parse(nativeText(record!)).dead_letter.reason, "poison");
      assert.deepEqual([record!.key, record!.properties["tenant"]], ["k", "7"]);
    },
    noPython,
  );
}

it(
  "a null value in a partition stops nothing; where it stays, a warning names the cure",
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
    if ("client" in fixture.address) {
      return assert.deepEqual([warnings.length, seen.of("deadLettered").length], [0, 1]);
    }
    assert.equal(warnings.length, 1);
    assert.match(
      warnings[0]!.message,
      /option 'client'\), which can receive null values\. Alternatively, .* run 'pulsar-admin topics skip'/,
    );
  },
  noPython,
);

it("without statistics, a null value blocks no consumer silently", async (fixture) => {
  const refusing = createServer((_, response) => void response.writeHead(403).end());
  await once(refusing.listen(0, "127.0.0.1"), "listening");
  fixture.onClose(() => new Promise<void>((resolve) => refusing.close(() => resolve())));
  const adminUrl = `http://127.0.0.1:${(refusing.address() as { port: number }).port}`;
  await fixture.createSubscription();
  await publishNullValues(broker().binaryUrl, fixture.queue, 1);
  const { bq, seen } = fixture.client({ deadLetter: true }, { adminUrl, keepAliveMs: 2_000 });
  bq.handle(SAMPLE_URN, () => {});
  const run = bq.run();
  await eventually(() => {
    if ("client" in fixture.address) return assert.equal(seen.of("deadLettered").length, 1);
    const warning = seen.of("warning").find(({ exception }) => exception === "pulsarNullValue");
    assert.match(`${warning?.message}`, /null value is blocking the consumer.*403/);
  });
  await bq.close();
  await run;
}, noPython);

/** Returns a function that consumes two messages with one client. */
function twoAtATime(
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

for (const subscriptionType of ["Shared", "Failover"] as const) {
  it(`only an ordered type warns of batches, once: ${subscriptionType}`, async (fixture) => {
    await fixture.createSubscription();
    await sendBatch(fixture.place, fixture.queue, BODIES);
    const { bq, seen } = fixture.client({}, { subscriptionType, receiverQueueSize: 10 });
    await bq.handle(SAMPLE_URN, () => {}).consume({ maxMessages: IDS.length, waitMs: 30_000 });
    const warnings = seen.of("warning").filter(({ code }) => code === "promiseLimited");
    assert.equal(warnings.length, subscriptionType === "Shared" ? 0 : 1);
  });
}

it("consume() does not take a batch for an empty queue", async (fixture) => {
  await fixture.createSubscription();
  await sendBatch(fixture.place, fixture.queue, BODIES);
  // No periodic check comes in time, and each call has a new consumer.
  const { bq } = fixture.client({}, { keepAliveMs: 3_600_000 });
  let runs = 0;
  bq.handle(SAMPLE_URN, () => void runs++);
  await eventually(async () => {
    await bq.consume({ waitMs: 300 });
    assert.equal(runs, IDS.length);
  });
});

for (const prefetch of [1, 10]) {
  it(`small consume() calls of different clients handle each message of a batch once, prefetch ${prefetch}`, async (fixture) => {
    await fixture.createSubscription();
    await fixture.createSubscription("other");
    await sendBatch(fixture.place, fixture.queue, BODIES);
    const ids: unknown[] = [];
    for (let call = 0; call < 3; call++) await twoAtATime(fixture, ids, prefetch)();
    assert.deepEqual(ids, IDS);
    await eventually(async () => await backlog(fixture.place, fixture.queue) === 0);
    const { bq } = fixture.client({}, { subscription: "other", receiverQueueSize: 1 });
    let runs = 0;
    bq.handle(SAMPLE_URN, () => void runs++);
    await eventually(async () => {
      await bq.consume({ waitMs: 300 });
      return await backlog(fixture.place, fixture.queue, "other") === 0;
    });
    assert.equal(runs, IDS.length);
  });

  it(`on an ordered subscription one client goes on inside a batch, in order and without copies, prefetch ${prefetch}`, async (fixture) => {
    await fixture.createSubscription();
    await sendBatch(fixture.place, fixture.queue, BODIES);
    const ids: unknown[] = [];
    const consume = twoAtATime(fixture, ids, prefetch, { subscriptionType: "Failover" });
    for (let call = 0; call < 3; call++) await consume();
    assert.deepEqual(ids, IDS);
    await eventually(async () => await backlog(fixture.place, fixture.queue) === 0);
    const stats = await callAdminApi(fixture.place, "GET", `${topicPath(fixture.queue)}/stats`);
    assert.equal(JSON.parse(stats).msgInCounter, IDS.length);
  });
}
