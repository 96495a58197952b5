/**
 * Runs the shared tests of `features/operations/` on a real Pulsar, and tests what is specific to
 * Pulsar in redrives, `size()` and `peek()`.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { pulsar } from "@bq/pulsar";
import { redriveInGroups } from "../../features/operations/groups_on_broker.ts";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { testBesideOthers } from "../../features/operations/concurrent_operations.ts";
import { testErasure } from "../../features/operations/erasure_on_broker.ts";
import { testOperations, undoAndRedrive } from "../../features/operations/on_broker.ts";
import { redrivenBody } from "../../features/operations/records.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";
import { pulsarHarness } from "./harness.ts";
import { sendBatch } from "./peer.ts";
import { assertFaults } from "../findings.ts";

const ignore = await absentPulsar();
const broker = brokerOfFile(ignore, () => startPulsar());

testOperations("pulsar", () => pulsarHarness(broker()), ignore);
testErasure("pulsar", () => pulsarHarness(broker()), {
  removes: "nowhere",
  delays: true,
  ignore,
});

test("pulsar: a redrive runs only in the subscription that failed", async () => {
  await redriveInGroups(
    `q-${crypto.randomUUID()}`,
    (subscription) => pulsar(broker().url, subscription ? { subscription } : {}),
  );
}, { ignore, sanitize: false, timeoutMs: 300_000 });

testBesideOthers("pulsar", () => pulsarHarness(broker()), { messages: 240, rounds: 6, ignore });

test(
  "pulsar: a message from Pulsar's dead-letter policy keeps its source and 'bq-job' through a drop, import and redrive",
  () =>
    withFixture(broker().url, async (fixture) => {
      const deadLetterQueue = fixture.queue;
      const source = `${deadLetterQueue}-source`;
      const transport = await fixture.transport();
      // Subscribing once creates the subscription that keeps the redriven message.
      const subscription = await transport.subscribe(source, {
        prefetch: 1,
        receiving: new AbortController().signal,
        lost() {},
      });
      await subscription.close();
      await fixture.createSubscription();

      // A Pulsar client's dead-letter policy records the source topic in this property.
      const REAL_TOPIC = `persistent://public/default/${source}-partition-0`;
      await fixture.send(redrivenBody("a"), {
        properties: { REAL_TOPIC, "bq-job": "urn:babel:other:route" },
      });
      await undoAndRedrive(pulsar(fixture.address), deadLetterQueue, source, "maxRedeliverCount");
      const [redriven] = await fixture.take(source);
      assert.equal(redriven!.properties["bq-job"], "urn:babel:other:route");
    }),
  { ignore },
);

test(
  "pulsar: size() with 'gaps' counts each message of a batch, and warns if there are too many to read",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { bq, seen } = fixture.client();
      const countReady = async (): Promise<number> =>
        (await bq.size(fixture.queue, { gaps: true })).ready;
      const bodies = (count: number): string[] => Array.from({ length: count }, (_, n) => `m${n}`);
      await fixture.createSubscription();
      await sendBatch(fixture.place, fixture.queue, bodies(5));
      await eventually(async () => assert.equal(await countReady(), 5));
      assert.deepEqual(seen.of("warning"), []);

      // `size()` reads at most 1,000 messages per partition, and the topic will have 1,005.
      await sendBatch(fixture.place, fixture.queue, bodies(1_000));
      await eventually(async () => {
        const ready = await countReady();
        assert.ok(ready >= 1_000, `only ${ready} messages are ready`);
      });
      // A further call must not repeat the warning.
      await countReady();
      assertFaults(seen.of("warning").map(({ message }) => message), /counts a batch as one/);
    }),
  { ignore },
);

test(
  "pulsar: peek() warns if it does not reach the topic's last entry",
  () =>
    withFixture(broker().url, async (fixture) => {
      await fixture.createSubscription();
      await fixture.send(redrivenBody("a"));
      let reportsLaterEntry = false;
      // This proxy for the admin API can report a last entry that the reader never receives.
      const server = createServer(async ({ url }, response) => {
        const answer = await fetch(`http://127.0.0.1:${broker().port}${url}`, {
          headers: { connection: "close" },
        });
        const text = await answer.text();
        const withLaterEntry = text.replace(/("lastConfirmedEntry" ?: ?"\d+):\d+/, "$1:99");
        response.writeHead(answer.status).end(reportsLaterEntry ? withLaterEntry : text);
      });
      await once(server.listen(0, "127.0.0.1"), "listening");
      fixture.onClose(() => new Promise((closed) => server.close(closed).closeAllConnections()));
      const adminUrl = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
      const { bq, seen } = fixture.client({}, { adminUrl });
      const transportWarnings = (): string[] =>
        seen.of("warning").filter(({ code }) => code === "transport").map(({ message }) => message);

      assert.equal((await Array.fromAsync(bq.peek(fixture.queue))).length, 1);
      assert.deepEqual(transportWarnings(), []);

      reportsLaterEntry = true;
      assert.equal((await Array.fromAsync(bq.peek(fixture.queue))).length, 1);
      assertFaults(transportWarnings(), /stopped before the topic's last entry/);
    }),
  { ignore },
);
