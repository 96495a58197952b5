/**
 * Tests Pulsar with the stock values of the settings that the tests' broker overrides: it deletes
 * idle topics that have no subscription, and it delivers delayed messages up to a second early.
 *
 * See `clients/subscription_checks.ts`, `receiving/early_messages.ts` and
 * `admin/redrive_targets.ts` in `transports/pulsar/`.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { exportMessages, planImport } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";
import { callAdminApi, topicPath } from "./peer.ts";

const settings = {
  brokerDeleteInactiveTopicsEnabled: "true",
  // The stock interval is a minute.
  brokerDeleteInactiveTopicsFrequencySeconds: "2",
  delayedDeliveryTickTimeMillis: "1000",
  isDelayedDeliveryDeliverAtTimeStrict: "false",
};
const ignore = await absentPulsar({ settings });
const broker = brokerOfFile(ignore, () => startPulsar({ settings }));
const ONE_MESSAGE = { maxMessages: 1, waitMs: 30_000 } as const;

function it(title: string, work: (fixture: Fixture) => Promise<void>): void {
  test(title, () => withFixture(broker().url, work), { ignore });
}

async function subscriptionsOf({ place, queue }: Fixture): Promise<string[]> {
  return JSON.parse(await callAdminApi(place, "GET", `${topicPath(queue)}/subscriptions`));
}

it("a message that is published before the first worker outlasts the deletion of idle topics", async (fixture) => {
  const publisher = fixture.client();
  await publisher.bq.publish(SAMPLE_URN, {});
  await publisher.bq.close();
  assert.match(publisher.seen.of("warning")[0]!.message, /created 'babelqueue'/);

  // The peer creates no subscription, so its topic shows when the broker has deleted idle topics.
  const unprotected = `${fixture.queue}-unprotected`;
  await fixture.send("lost", {}, unprotected);
  await eventually(async () => {
    const topics = await callAdminApi(fixture.place, "GET", "persistent/public/default");
    assert.ok(!topics.includes(unprotected), "the topic without a subscription still exists");
  });

  const { bq } = fixture.client();
  let runs = 0;
  await bq.handle(SAMPLE_URN, () => void runs++).consume(ONE_MESSAGE);
  assert.equal(runs, 1);
});

it("a publisher adds no subscription to a topic that has another", async (fixture) => {
  await fixture.createSubscription("billing");
  await fixture.client().bq.publish(SAMPLE_URN, {});
  assert.deepEqual(await subscriptionsOf(fixture), ["billing"]);
});

it("with initialPosition 'latest', a publisher warns and adds no subscription", async (fixture) => {
  const { bq, seen } = fixture.client({}, { initialPosition: "latest" });
  await bq.publish(SAMPLE_URN, {});
  await eventually(() => seen.of("warning").some(({ code }) => code === "noSubscription"));
  assert.deepEqual(await subscriptionsOf(fixture), []);
});

it("none of 150 messages with a delay of under a second runs early", async (fixture) => {
  // A worker holds 100 early messages before it stops requesting more.
  const count = 150;
  const delayMs = 950;
  const { bq } = fixture.client();
  const waitsMs: number[] = [];
  bq.handle<{ sentAtMs: number }>(SAMPLE_URN, ({ sentAtMs }) => {
    waitsMs.push(Date.now() - sentAtMs);
  });
  await bq.publish(SAMPLE_URN, { sentAtMs: 0 });
  const running = bq.run();
  await eventually(() => waitsMs.pop() !== undefined);

  await Promise.all(
    Array.from(
      { length: count },
      () => bq.publish(SAMPLE_URN, { sentAtMs: Date.now() }, { delayMs }),
    ),
  );
  await eventually(() => waitsMs.length === count);
  await bq.stop();
  await running;
  // The margin of 20 ms allows for the precision of timers.
  assert.deepEqual(waitsMs.filter((waitMs) => waitMs < delayMs - 20), []);
});

it("a busy worker hands the delayed messages that arrived early to an idle one", async (fixture) => {
  const count = 6;
  const busy = fixture.client({ concurrency: 1 }).bq;
  const release = Promise.withResolvers<void>();
  let busyRuns = 0;
  busy.handle<{ isSlow: boolean }>(SAMPLE_URN, async ({ isSlow }) => {
    busyRuns++;
    if (isSlow) await release.promise;
  });
  await busy.publish(SAMPLE_URN, { isSlow: false });
  const runs = [busy.run()];
  await eventually(() => busyRuns === 1);
  await busy.publishMany(
    Array.from(
      { length: count },
      () => ({ message: SAMPLE_URN, data: { isSlow: true }, delayMs: 950 }),
    ),
  );
  await eventually(() => busyRuns === 2);

  const idle = fixture.client({ concurrency: 1 }).bq;
  let idleRuns = 0;
  runs.push(idle.handle(SAMPLE_URN, () => void idleRuns++).run());
  try {
    // The busy worker runs one message, and may keep one more as its prefetch.
    await eventually(() => idleRuns >= count - 2);
    release.resolve();
    await eventually(() => busyRuns + idleRuns >= count + 1);
  } finally {
    release.resolve();
    await Promise.all([busy.stop(), idle.stop(), ...runs]);
  }
  assert.equal(busyRuns + idleRuns, count + 1);
});

it("redrive() keeps a dead letter whose subscription was deleted, and everyGroup delivers it", async (fixture) => {
  await fixture.createSubscription("billing");
  const billing = fixture.client({ maxAttempts: 1, deadLetter: true }, { subscription: "billing" });
  billing.bq.handle(SAMPLE_URN, () => Promise.reject(new Error("no")));
  await billing.bq.publish(SAMPLE_URN, {});
  await billing.bq.consume(ONE_MESSAGE);
  await billing.bq.close();
  await fixture.createSubscription("payments");
  const billingPath = `${topicPath(fixture.queue)}/subscription/billing?force=true`;
  await callAdminApi(fixture.place, "DELETE", billingPath);

  const { bq } = fixture.client({}, { subscription: "payments" });
  await assert.rejects(redrive(bq, fixture.dead), /'billing', which does not exist.*everyGroup/);

  assert.equal((await redrive(bq, fixture.dead, { everyGroup: true })).redriven, 1);
  let runs = 0;
  await bq.handle(SAMPLE_URN, () => void runs++).consume(ONE_MESSAGE);
  assert.equal(runs, 1);
});

it("an import refuses a message for a deleted subscription, until that subscription is created", async (fixture) => {
  await fixture.createSubscription("billing");
  const billing = fixture.client({ maxAttempts: 1, deadLetter: true }, { subscription: "billing" });
  billing.bq.handle(SAMPLE_URN, () => Promise.reject(new Error("no")));
  await billing.bq.publish(SAMPLE_URN, {});
  await billing.bq.consume(ONE_MESSAGE);
  const lines = await Array.fromAsync(exportMessages(billing.bq, fixture.dead));
  await billing.bq.close();
  await fixture.createSubscription("payments");
  const billingPath = `${topicPath(fixture.queue)}/subscription/billing?force=true`;
  await callAdminApi(fixture.place, "DELETE", billingPath);

  const { bq } = fixture.client({}, { subscription: "payments" });
  const planLines = (): ReturnType<typeof planImport> =>
    planImport(bq, () => lines, { queue: fixture.queue });
  const refused = await (await planLines()).apply();
  assert.equal(refused.done, 0);
  assert.match(
    String(refused.error),
    /'billing', which does not exist.*Create that subscription/,
  );

  await fixture.createSubscription("billing");
  assert.equal((await (await planLines()).apply()).done, 1);
  const restored = fixture.client({}, { subscription: "billing" }).bq.handle(SAMPLE_URN, () => {});
  assert.equal((await restored.consume(ONE_MESSAGE)).handled, 1);
});
