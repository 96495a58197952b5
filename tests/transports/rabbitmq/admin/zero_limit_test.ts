/**
 * Tests that a tool never requeues a message on a quorum queue whose delivery limit is known to be
 * 0, because the broker would delete it (`thresholdsForTool` in
 * `transports/rabbitmq/receiving/delivery_limit.ts`).
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { search } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { idsOn } from "../../../features/operations/records.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { assertFaults } from "../../findings.ts";
import { type Fixture, withFixture } from "../fixture.ts";
import { assertLeftFresh, idsUpTo, operatorOf, publish, QUORUM } from "./browsing.ts";

const IDS = idsUpTo(20);
const NO_REDELIVERY = { ...QUORUM, "x-delivery-limit": 0 };
const SOURCES = ["the option 'arguments'", "a reported argument", "a reported policy"] as const;

for (const version of [4, 3] as const) {
  const conf = ["collect_statistics_interval = 500"];
  const ignore = await absentRabbitmq({ version });
  const broker = brokerOfFile(ignore, () => startRabbitmq({ version, management: true, conf }));
  const it = (title: string, run: (fixture: Fixture) => Promise<void>): void =>
    test(`rabbitmq ${version}: ${title}`, () => withFixture(broker(), run), { ignore });

  const waitForApiToShow = (queue: string, text: string): Promise<void> =>
    eventually(async () => {
      const response = await fetch(`${broker().managementUrl}/api/queues/%2F/${queue}`, {
        headers: { authorization: `Basic ${btoa("guest:guest")}`, connection: "close" },
      });
      const description = await response.text();
      assert.ok(description.includes(text), description);
    });

  /** Fills a dead-letter queue, and creates a client that learns its limit from `source`. */
  const setUp = async (fixture: Fixture, source: typeof SOURCES[number]) => {
    const { admin } = fixture;
    const queue = `${fixture.queue}.dlq`;
    const isPolicy = source === "a reported policy";
    if (isPolicy) await broker().ctl("set_policy", queue, `^${queue}$`, '{"delivery-limit":0}');
    await admin.declare(queue, isPolicy ? QUORUM : NO_REDELIVERY);
    await publish({ admin, queue }, IDS);
    await waitForApiToShow(queue, 'delivery-limit":0');
    const options = source === "the option 'arguments'"
      ? { arguments: NO_REDELIVERY }
      : { managementUrl: broker().managementUrl };
    return { admin, queue, bq: operatorOf(fixture, options).bq };
  };

  for (const source of SOURCES) {
    it(`a search for five dead letters deletes none if ${source} sets the limit`, async (fixture) => {
      const { admin, queue, bq } = await setUp(fixture, source);
      const shown = await Array.fromAsync(search(bq, queue, { max: 5, receive: true }));
      assert.deepEqual(shown.map(({ id }) => id), IDS.slice(0, 5));
      await assertLeftFresh({ admin, queue }, IDS);
    });

    it(`a redrive that is aborted in a batch deletes none if ${source} sets the limit`, async (fixture) => {
      const { admin, queue, bq } = await setUp(fixture, source);
      const stop = new AbortController();
      const select = (): boolean => {
        stop.abort();
        return false;
      };
      await redrive(bq, queue, { select, signal: stop.signal });
      assert.ok(stop.signal.aborted, "'select' was not called");
      await assertLeftFresh({ admin, queue }, IDS);
    });
  }

  it("browsing warns once and continues if the management API denies access", async (fixture) => {
    const { admin, queue } = fixture;
    await admin.declare(queue, QUORUM);
    await publish(fixture, IDS);
    await waitForApiToShow(queue, queue);
    const managementUrl = broker().managementUrl.replace("//", "//guest:wrong@");
    const { bq, warnings } = operatorOf(fixture, { managementUrl });

    assert.deepEqual(await idsOn(bq, queue), IDS);
    assert.deepEqual(await idsOn(bq, queue), IDS);
    assertFaults(warnings, /the delivery limit of .* is unknown: .* denied access/);
  });
}
