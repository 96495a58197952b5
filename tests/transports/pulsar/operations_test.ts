/**
 * Every operation on Pulsar.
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
import { testBesideOthers } from "../../features/operations/beside_others.ts";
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

test("pulsar: a redrive runs only in the subscription that failed", async () => {
  await redriveInGroups(
    `q-${crypto.randomUUID()}`,
    (subscription) => pulsar(broker().url, subscription ? { subscription } : {}),
  );
}, { ignore, sanitize: false, timeoutMs: 300_000 });
testBesideOthers("pulsar", () => pulsarHarness(broker()), { messages: 240, rounds: 6, ignore });

test(
  "pulsar: a message of a client's dead-letter policy keeps its source and its route in an undo",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { queue } = fixture;
      const source = `${queue}-source`;
      const transport = await fixture.transport();
      await (await transport.subscribe(source, {
        prefetch: 1,
        receiving: new AbortController().signal,
        lost() {},
      })).close();
      await fixture.createSubscription();
      const REAL_TOPIC = `persistent://public/default/${source}-partition-0`;
      await fixture.send(redrivenBody("a"), {
        properties: { REAL_TOPIC, "bq-job": "urn:babel:other:route" },
      });
      await undoAndRedrive(pulsar(fixture.address), queue, source, "maxRedeliverCount");
      assert.equal((await fixture.take(source))[0]!.properties["bq-job"], "urn:babel:other:route");
    }),
  { ignore },
);

test(
  "pulsar: a tool counts the messages of a batch, and warns where they are too many to read",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { bq, seen } = fixture.client();
      const ready = async (): Promise<number> =>
        (await bq.size(fixture.queue, { gaps: true })).ready;
      const bodies = (count: number): string[] => Array.from({ length: count }, (_, n) => `m${n}`);
      await fixture.createSubscription();
      await sendBatch(fixture.place, fixture.queue, bodies(5));
      await eventually(async () => assert.equal(await ready(), 5));
      assert.deepEqual(seen.of("warning"), []);
      await sendBatch(fixture.place, fixture.queue, bodies(1_000));
      await eventually(async () => await ready() >= 1_000);
      await ready();
      assertFaults(seen.of("warning").map(({ message }) => message), /counts a batch as one/);
    }),
  { ignore },
);

test(
  "pulsar: a look that does not reach the last entry warns",
  () =>
    withFixture(broker().url, async (fixture) => {
      await fixture.createSubscription();
      await fixture.send(redrivenBody("a"));
      let isAhead = false;
      // The statistics name an entry that the reader never gets.
      const server = createServer(async ({ url }, response) => {
        const answer = await fetch(`http://127.0.0.1:${broker().port}${url}`, {
          headers: { connection: "close" },
        });
        const text = await answer.text();
        const later = text.replace(/("lastConfirmedEntry" ?: ?"\d+):\d+/, "$1:99");
        response.writeHead(answer.status).end(isAhead ? later : text);
      });
      await once(server.listen(0, "127.0.0.1"), "listening");
      fixture.onClose(() => new Promise((closed) => server.close(closed).closeAllConnections()));
      const adminUrl = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
      const { bq, seen } = fixture.client({}, { adminUrl });
      for (const wanted of [[], [/stopped before the topic's last entry/]]) {
        assert.equal((await Array.fromAsync(bq.peek(fixture.queue))).length, 1);
        const warnings = seen.of("warning").filter(({ code }) => code === "transport");
        assertFaults(warnings.map(({ message }) => message), ...wanted);
        isAhead = true;
      }
    }),
  { ignore },
);
