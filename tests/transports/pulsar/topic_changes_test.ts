/**
 * Tests how `transports/pulsar/` reacts when a topic in use is deleted or moved, or has settings
 * that disable delays.
 *
 * The tests _unload_ a topic to simulate its move to another broker. The broker then redelivers
 * every message for which it has not persisted an acknowledgement.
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

/** The broker persists only this many contiguous ranges of acknowledged messages. */
const settings = { managedLedgerMaxUnackedRangesToPersist: "5" };
const ignore = await absentPulsar({ settings });
const broker = brokerOfFile(ignore, () => startPulsar({ settings }));

/** Registers a test with its own queue, whose subscription already exists. */
function queueTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () =>
    withFixture(broker().url, async (fixture) => {
      await fixture.createSubscription();
      await work(fixture);
    }), { ignore });
}

async function waitForWarning({ seen }: RecordedClient, code: string, text: RegExp): Promise<void> {
  await eventually(() => {
    const warnings = seen.of("warning");
    const summary = warnings.map((warning) => `${warning.code}: ${warning.message}`);
    assert.ok(
      warnings.some((warning) => warning.code === code && text.test(warning.message)),
      `no '${code}' warning matches ${text}: ${JSON.stringify(summary)}`,
    );
  });
}

async function waitForDiagnosis(fixture: Fixture, text: RegExp): Promise<void> {
  const transport = await fixture.transport();
  await eventually(async () =>
    assert.match((await faultsOf(transport, fixture.queue)).join("\n"), text)
  );
}

const DELETIONS = [
  { what: "topic", path: "?force=true" },
  { what: "subscription", path: "/subscription/babelqueue" },
];

for (const { what, path } of DELETIONS) {
  queueTest(
    `a new dead letter is kept, with a warning, after the dead-letter ${what} is deleted`,
    async (fixture) => {
      const worker = fixture.client({ deadLetter: true, maxAttempts: 1 });
      worker.bq.handle(SAMPLE_URN, () => Promise.reject(new Error("fails")));
      void worker.bq.run();
      await worker.bq.publish(SAMPLE_URN, { n: 1 });
      await eventually(() => assert.equal(worker.seen.of("deadLettered").length, 1));

      await callAdminApi(fixture.place, "DELETE", topicPath(fixture.dead) + path);
      await worker.bq.publish(SAMPLE_URN, { n: 2 });
      await eventually(() => assert.equal(worker.seen.of("deadLettered").length, 2));
      const url =
        `${fixture.place.adminUrl}/admin/v2/persistent/public/default/${fixture.dead}/stats`;
      const { subscriptions } = await (await fetch(url, { headers: { connection: "close" } }))
        .json();
      const { msgBacklog } = subscriptions.babelqueue;
      assert.ok(msgBacklog >= 1, `the dead-letter backlog is ${msgBacklog}`);
      await waitForWarning(worker, "noSubscription", /was deleted/);
    },
  );
}

queueTest(
  "a publisher warns when its topic is recreated without a subscription",
  async (fixture) => {
    const publisher = fixture.client();
    await publisher.bq.publish(SAMPLE_URN, { n: 1 });
    await fixture.holds(fixture.queue, 1);
    assert.deepEqual(publisher.seen.of("warning"), []);

    await callAdminApi(fixture.place, "DELETE", `${topicPath(fixture.queue)}?force=true`);
    await eventually(async () => void await publisher.bq.publish(SAMPLE_URN, { n: 2 }));
    await waitForWarning(publisher, "noSubscription", /has no subscription/);
  },
);

queueTest(
  "a Failover worker and diagnose() warn that the broker ignores delays",
  async (fixture) => {
    const worker = fixture.client({}, { subscriptionType: "Failover" });
    worker.bq.handle(SAMPLE_URN, () => {});
    void worker.bq.run();
    await fixture.client().bq.publish(SAMPLE_URN, { n: 1 }, { delayMs: 3_600_000 });
    await waitForWarning(worker, "delayCut", /on Failover subscriptions/);
    await waitForDiagnosis(fixture, /type Failover, on which the broker ignores delays/);
  },
);

queueTest("a worker and diagnose() warn if delayed delivery is disabled", async (fixture) => {
  const callNamespaceApi = (method: string, path: string, body: unknown): Promise<string> =>
    fetch(`${fixture.place.adminUrl}/admin/v2/namespaces/public/${path}`, {
      method,
      headers: { "content-type": "application/json", connection: "close" },
      body: JSON.stringify(body),
    }).then((response) => response.text());
  await callNamespaceApi("PUT", "prompt", {});
  await callNamespaceApi("POST", "prompt/delayedDelivery", { active: false, tickTime: 1_000 });

  const worker = fixture.client({}, { namespace: "prompt" });
  worker.bq.handle(SAMPLE_URN, () => {});
  void worker.bq.run();
  await waitForWarning(worker, "retention", /delayed delivery is disabled/);
  const faults = await faultsOf(await fixture.transport({ namespace: "prompt" }), fixture.queue);
  assert.match(faults.join("\n"), /delayed delivery is disabled/);
});

queueTest(
  "a Shared worker warns when a topic move redelivers a message that is still running",
  async (fixture) => {
    const worker = fixture.client();
    const redelivered = Promise.withResolvers<void>();
    let runs = 0;
    worker.bq.handle(SAMPLE_URN, () => {
      runs++;
      // The first run lasts until the message is delivered again.
      return runs === 1 ? redelivered.promise : redelivered.resolve();
    });
    void worker.bq.run({ concurrency: 5 });
    await worker.bq.publish(SAMPLE_URN, { n: 1 });
    await eventually(() => assert.equal(runs, 1));

    await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/unload`);
    await waitForWarning(worker, "promiseLimited", /twice.*topic moves/);
  },
);

queueTest(
  "diagnose() reports too many acknowledged ranges, and the worker warns of duplicates after a move",
  async (fixture) => {
    const worker = fixture.client();
    let runs = 0;
    worker.bq.handle(SAMPLE_URN, () => void runs++);
    void worker.bq.run({ concurrency: 5 });

    // The delayed messages stay unacknowledged, so each handled message forms its own range.
    for (let n = 0; n < 20; n++) {
      await worker.bq.publish(SAMPLE_URN, { n }, { delayMs: 3_600_000 });
      await worker.bq.publish(SAMPLE_URN, { n });
    }
    await eventually(() => assert.equal(runs, 20));
    await waitForDiagnosis(
      fixture,
      /acknowledged messages as contiguous ranges and persists only 5 ranges, but '.*' has 20 /,
    );

    await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/unload`);
    await waitForWarning(worker, "promiseLimited", /twice/);
  },
);
