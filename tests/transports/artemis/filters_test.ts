/**
 * A copy that has waited in the companion matches the filter that its original matched.
 *
 * @module
 * @level short
 */

import { artemis } from "@bq/artemis";
import { memoryCompanion } from "@bq/core/companion";
import {
  exportMessages,
  exportTimers,
  planDropTimers,
  planImport,
  planSendTimers,
} from "@bq/core/operations";
import assert from "node:assert/strict";
import { linkOf } from "../../../features/companion/admin.ts";
import { linePages } from "../../../features/companion/fair/waiting.ts";
import { B0, U } from "../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

const HOUR = 3_600_000;
const FILTER = "amount > 10 AND paid = TRUE AND note = '' AND region = 'north' AND " +
  "bq_app_id = 'shop' AND AMQPriority > 5 AND JMSCorrelationID = 'c-1' AND JMSType = 'order'";
const FIELDS = {
  priority: 7,
  message_id: "m-1",
  correlation_id: "c-1",
  group_id: "g-1",
  subject: "order",
};
const PROPERTIES = { amount: 99.5, paid: true, note: "", region: "north", bq_app_id: "shop" };

function live(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

async function fill({ peer, queue }: Fixture, count: number): Promise<void> {
  const settings = {
    "name": queue,
    "address": queue,
    "routing-type": "ANYCAST",
    "filter-string": FILTER,
  };
  await peer.manage("broker", "createQueue", JSON.stringify(settings));
  for (let n = 0; n < count; n++) {
    await peer.send(queue, { body: B0, ...FIELDS, ttl: HOUR, application_properties: PROPERTIES });
  }
}

/** Returns a client whose handler fails, and whose retries wait in the companion. */
function failing(fixture: Fixture) {
  const options = { companion: memoryCompanion(), retry: { baseMs: HOUR } };
  const { bq } = fixture.client(options, artemis(fixture.url, { scheduler: false }));
  return bq.handle(U, () => Promise.reject(new Error("busy")));
}

live(
  "a timed retry passes the filter after an export and an import, without an expiry",
  async (fixture) => {
    await fill(fixture, 1);
    const bq = failing(fixture);
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const [line] = await Array.fromAsync(exportTimers(bq, fixture.queue));
    const edited = (change: object) => () => [JSON.stringify({ ...JSON.parse(line!), ...change })];
    await (await planDropTimers(bq, fixture.queue)).apply();
    await assert.rejects(
      planImport(bq, edited({ nativeBase64: 7 })),
      /'nativeBase64' is not valid/,
    );
    await (await planImport(bq, edited({}))).apply();
    await (await planSendTimers(bq, fixture.queue)).apply();

    const [copy = {}] = await fixture.peer.receive(fixture.queue);
    assert.deepEqual({ ...copy }, { ...copy, ...FIELDS });
    assert.deepEqual([copy["ttl"], copy["absolute_expiry_time"]], [undefined, undefined]);
    assert.equal(copy.application_properties?.["bq_attempts"], "1");
  },
);

live("the timer of a plain message stores nothing more", async (fixture) => {
  const bq = failing(fixture);
  await bq.publish(U, {}, { headers: { tenant: "ada" } });
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  const [line] = await Array.fromAsync(exportTimers(bq, fixture.queue));
  assert.equal(JSON.parse(line!).nativeBase64, undefined);
});

live("a moved backlog passes the filter, also after an export and an import", async (fixture) => {
  await fill(fixture, 40);
  const companion = memoryCompanion();
  const { bq, seen } = fixture.client({ companion });
  const { bq: tool } = fixture.client({ companion });
  const free = Promise.withResolvers<void>();
  bq.handle(U, () => free.promise);
  void bq.run({ concurrency: { max: 2, key: () => "ada", fair: true } });
  const link = await linkOf(tool);
  const lines: string[] = [];
  try {
    await eventually(async () =>
      (await Array.fromAsync(linePages(link, fixture.queue))).flat().length > 20
    );
    for await (const line of exportMessages(tool, fixture.queue)) {
      if ("nativeBase64" in JSON.parse(line) && lines.push(line) === 5) break;
    }
  } finally {
    free.resolve();
  }
  await eventually(() => assert.equal(seen.of("handled").length, 40));
  await (await planImport(tool, () => lines)).apply();
  await eventually(() => assert.equal(seen.of("handled").length, 45));
});
