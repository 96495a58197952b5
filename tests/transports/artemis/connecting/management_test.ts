/**
 * Tests the queries to the management API (`transports/artemis/connecting/management.ts`), and the
 * checks of names after a full broker has refused one.
 *
 * A _short name_ is the name of a queue on an address with another name. Artemis confirms and
 * discards the messages that are sent to it.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis();
// One test fills the whole broker, so no other file may share it.
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));
const ADVISES_FULL_NAME = /use the queue's full name/;

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

brokerTest("queries leave no temporary queue on the broker", async (fixture) => {
  const { bq } = fixture.client();
  await bq.publish(SAMPLE_URN, {});
  for (let call = 0; call < 10; call++) assert.equal((await bq.size()).ready, 1);

  const filter = JSON.stringify({ field: "temporary", operation: "EQUALS", value: "true" });
  await eventually(async () => {
    const reply = await fixture.peer.manage("broker", "listQueues", filter, 1, 100);
    // The reply to this listing has a temporary queue too.
    assert.equal(JSON.parse(JSON.parse(String(reply))[0]).count, 1);
  });
});

brokerTest(
  "publishes and dead letters to a short name are refused once a full broker has recovered",
  async (fixture) => {
    const { peer } = fixture;
    for (const name of ["invoices", fixture.dead]) {
      const settings = { name, address: `shop.${name}`, "routing-type": "ANYCAST" };
      await peer.manage("broker", "createQueue", JSON.stringify(settings));
    }
    await peer.send(fixture.queue, { body: "not JSON" });
    // With this policy, a backlog that reaches `global-max-size` makes every address refuse messages.
    const settings = {
      addressFullMessagePolicy: "FAIL",
      maxSizeBytes: -1,
      defaultAddressRoutingType: "ANYCAST",
      defaultQueueRoutingType: "ANYCAST",
    };
    await peer.manage("broker", "addAddressSettings", "#", JSON.stringify(settings));
    const filler = fixture.client({ queue: "backlog" }).bq;
    const data = { filling: "x".repeat(60_000) };
    await assert.rejects(async () => {
      for (let count = 0; count < 5_000; count++) await filler.publish(SAMPLE_URN, data);
    });

    // Both clients first use their short name while the broker is full.
    const publisher = fixture.client({ queue: "invoices" }).bq;
    await assert.rejects(publisher.size(), /resource-limit-exceeded/);
    await publisher.publish(SAMPLE_URN, {}, { timeoutMs: 4_000 }).catch(() => {});
    const worker = fixture.client({ deadLetter: true });
    void worker.bq.handle(SAMPLE_URN, () => {}).run().catch(() => {});
    await worker.seen.waitFor("writeFailed");

    await filler.handle(SAMPLE_URN, () => {}).consume({ concurrency: 50, waitMs: 500 });
    await eventually(() => filler.size());

    await assert.rejects(publisher.publish(SAMPLE_URN, {}), ADVISES_FULL_NAME);
    await worker.seen.waitFor(
      () =>
        worker.seen.of("writeFailed").some(({ error }) => ADVISES_FULL_NAME.test(error.message)),
      { timeoutMs: 60_000 },
    );
    assert.deepEqual(worker.seen.of("deadLettered"), []);
  },
);
