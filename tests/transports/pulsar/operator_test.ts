/**
 * What an operator or the broker does to a topic in use: deletions, moves, and settings that end delays.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import type { RecordedClient } from "../../fixtures/queue_fixture.ts";
import { faultsOf } from "../findings.ts";
import { type Fixture, withFixture } from "./fixture.ts";
import { callAdminApi, topicPath } from "./peer.ts";

const settings = { managedLedgerMaxUnackedRangesToPersist: "5" };
const ignore = await absentPulsar({ settings });
const broker = brokerOfFile(ignore, () => startPulsar({ settings }));

function onQueue(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () =>
    withFixture(broker().url, async (fixture) => {
      await fixture.createSubscription();
      await work(fixture);
    }), { ignore });
}

async function warns({ seen }: RecordedClient, code: string, text: RegExp): Promise<void> {
  await eventually(() =>
    seen.of("warning").some((one) => one.code === code && text.test(one.message))
  );
}

async function finds(fixture: Fixture, text: RegExp): Promise<void> {
  const tool = await fixture.transport();
  await eventually(async () =>
    assert.match((await faultsOf(tool, fixture.queue)).join("\n"), text)
  );
}

for (
  const [what, path] of [["topic", "?force=true"], ["subscription", "/subscription/babelqueue"]]
) {
  onQueue(`a dead letter is kept after the ${what} of its queue was deleted`, async (fixture) => {
    const worker = fixture.client({ deadLetter: true, maxAttempts: 1 });
    worker.bq.handle(SAMPLE_URN, () => Promise.reject(new Error("fails")));
    void worker.bq.run();
    await worker.bq.publish(SAMPLE_URN, { n: 1 });
    await eventually(() => worker.seen.of("deadLettered").length === 1);
    await callAdminApi(fixture.place, "DELETE", topicPath(fixture.dead) + path);
    await worker.bq.publish(SAMPLE_URN, { n: 2 });
    await eventually(() => worker.seen.of("deadLettered").length === 2);
    const url =
      `${fixture.place.adminUrl}/admin/v2/persistent/public/default/${fixture.dead}/stats`;
    const { subscriptions } = await (await fetch(url, { headers: { connection: "close" } })).json();
    assert.ok(subscriptions.babelqueue.msgBacklog >= 1);
    await warns(worker, "noSubscription", /was deleted/);
  });
}

onQueue("a publisher warns when its topic comes back without a subscription", async (fixture) => {
  const publisher = fixture.client();
  await publisher.bq.publish(SAMPLE_URN, { n: 1 });
  await fixture.holds(fixture.queue, 1);
  assert.deepEqual(publisher.seen.of("warning"), []);
  await callAdminApi(fixture.place, "DELETE", `${topicPath(fixture.queue)}?force=true`);
  await eventually(async () => void await publisher.bq.publish(SAMPLE_URN, { n: 2 }));
  await warns(publisher, "noSubscription", /has no subscription/);
});

onQueue("a Failover worker and diagnose() name the delay that is ignored", async (fixture) => {
  const worker = fixture.client({}, { subscriptionType: "Failover" });
  worker.bq.handle(SAMPLE_URN, () => {});
  void worker.bq.run();
  await fixture.client().bq.publish(SAMPLE_URN, { n: 1 }, { delayMs: 3_600_000 });
  await warns(worker, "delayCut", /on Failover subscriptions/);
  await finds(fixture, /type Failover, on which the broker ignores delays/);
});

onQueue("a worker and diagnose() name delays that are turned off", async (fixture) => {
  const call = (method: string, path: string, body: unknown): Promise<string> =>
    fetch(`${fixture.place.adminUrl}/admin/v2/namespaces/public/${path}`, {
      method,
      headers: { "content-type": "application/json", connection: "close" },
      body: JSON.stringify(body),
    }).then((response) => response.text());
  await call("PUT", "prompt", {});
  await call("POST", "prompt/delayedDelivery", { active: false, tickTime: 1_000 });
  const worker = fixture.client({}, { namespace: "prompt" });
  worker.bq.handle(SAMPLE_URN, () => {});
  void worker.bq.run();
  await warns(worker, "retention", /delayed delivery is disabled/);
  const faults = await faultsOf(await fixture.transport({ namespace: "prompt" }), fixture.queue);
  assert.match(faults.join("\n"), /delayed delivery is disabled/);
});

onQueue("a Shared worker warns when a move repeats a running message", async (fixture) => {
  const worker = fixture.client();
  const moved = Promise.withResolvers<void>();
  let runs = 0;
  worker.bq.handle(SAMPLE_URN, () => ++runs === 1 ? moved.promise : moved.resolve());
  void worker.bq.run({ concurrency: 5 });
  await worker.bq.publish(SAMPLE_URN, { n: 1 });
  await eventually(() => runs === 1);
  await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/unload`);
  await warns(worker, "promiseLimited", /twice.*topic moves/);
});

onQueue(
  "acknowledgements between many delays are found, and so is their repeat",
  async (fixture) => {
    const worker = fixture.client();
    let runs = 0;
    worker.bq.handle(SAMPLE_URN, () => void runs++);
    void worker.bq.run({ concurrency: 5 });
    for (let n = 0; n < 20; n++) {
      await worker.bq.publish(SAMPLE_URN, { n }, { delayMs: 3_600_000 });
      await worker.bq.publish(SAMPLE_URN, { n });
    }
    await eventually(() => runs === 20);
    await finds(
      fixture,
      /acknowledged messages as contiguous ranges and persists only 5 ranges, but '.*' has 20 /,
    );
    await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/unload`);
    await warns(worker, "promiseLimited", /twice/);
  },
);
