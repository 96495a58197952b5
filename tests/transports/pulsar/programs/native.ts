/**
 * Runs tests on the real addon of npm's `pulsar-client`. Arguments: its folder, and the broker's binary URL.
 *
 * @module
 */

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import process from "node:process";
import { after } from "node:test";
import { testTransport } from "@bq/core/testing";
import { pulsar } from "@bq/pulsar";
import { U } from "../../../contract/vectors.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { Fixture } from "../fixture.ts";
import { FEATURES, pulsarHarness } from "../harness.ts";
import { admin, topicPath } from "../peer.ts";
import { broker, it } from "../shared_broker.ts";

const [addon = "", serviceUrl] = process.argv.slice(2);
const { Client } = createRequire(import.meta.url)(addon);
const client = new Client({ serviceUrl });
Fixture.address = ({ adminUrl }) => ({ client, adminUrl });
await import("../cases/contract.ts");
after(() => client.close());

testTransport(
  test,
  "pulsar-client",
  () => pulsarHarness(broker(), () => pulsar({ client, adminUrl: broker().adminUrl })),
  { ...FEATURES, restartBroker: false },
);

it("a key has the same partition with both clients", async (fixture) => {
  await admin(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
  const messages = [..."abcdefghijkl"].map((key) => ({ body: bytes(key), key }));
  const overWebSocket = await fixture.opened(pulsar(broker().url));
  await overWebSocket.publish(fixture.queue, messages);
  await (await fixture.transport()).publish(fixture.queue, messages);
  const first = await Array.fromAsync(overWebSocket.peek(`${fixture.queue}-partition-0`));
  assert.equal(first.length, 8);
  assert.deepEqual(first.slice(4), first.slice(0, 4));
});

it("without 'adminUrl' a worker runs, and size is unsupported", async (fixture) => {
  const { bq } = fixture.client({}, pulsar({ client }));
  bq.handle(U, () => {});
  await bq.publish(U, { text: "x".repeat(1_000_000) });
  await eventually(async () => (await bq.consume({ maxMessages: 1 })).handled === 1);
  await assert.rejects(bq.publish(U, { text: "x".repeat(6_000_000) }), { code: "publish_failed" });
  await assert.rejects(bq.size(fixture.queue), { code: "unsupported" });
});
