/**
 * Tests browsing a queue whose messages have priorities
 * (`transports/rabbitmq/receiving/own_copies.ts`).
 *
 * Browsing republishes each message, and such a _copy_ can overtake messages that are still unread.
 * An _urgent_ message has priority 9, and the others have none.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { exportMessages } from "@bq/core/operations";
import { idsOn, redrivenBody } from "../../../features/operations/records.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

/** More than a batch of 100, so that copies are written before the last messages are read. */
const IDS = Array.from({ length: 130 }, (_, n) => `m${n}`);
const QUORUM = { "x-queue-type": "quorum" };
const CLASSIC = { "x-queue-type": "classic", "x-max-priority": 9 };

/** Publishes a message for each id. The first `urgentCount` are urgent. */
async function publish(
  { admin, queue }: Fixture,
  ids: readonly string[],
  urgentCount: number,
): Promise<void> {
  const channel = await admin.channel();
  for (const [index, id] of ids.entries()) {
    const properties = index < urgentCount ? { priority: 9 } : {};
    channel.sendToQueue(queue, Buffer.from(redrivenBody(id)), properties);
  }
  await eventually(async () => assert.equal(await admin.count(queue), ids.length));
}

const CASES = [
  { what: "a classic priority queue", settings: CLASSIC, ids: IDS, urgentCount: 20 },
  {
    what: "a quorum queue with a few urgent messages",
    settings: QUORUM,
    ids: IDS,
    urgentCount: 20,
  },
  {
    what: "a quorum queue of mostly urgent messages",
    settings: QUORUM,
    ids: IDS,
    urgentCount: 120,
  },
  {
    what: "a queue with identical bodies",
    settings: CLASSIC,
    ids: [...IDS, ...IDS],
    urgentCount: 200,
  },
  {
    what: "a queue that allows one redelivery",
    settings: { ...QUORUM, "x-delivery-limit": 1 },
    ids: IDS,
    urgentCount: 20,
  },
];

for (const { what, settings, ids, urgentCount } of CASES) {
  test(
    `each of three passes over ${what} shows every message once`,
    () =>
      withFixture(broker(), async (fixture) => {
        await fixture.admin.declare(fixture.queue, settings);
        await publish(fixture, ids, urgentCount);
        const { bq } = fixture.client();
        for (const pass of [1, 2, 3]) {
          const shown = await idsOn(bq, fixture.queue);
          assert.deepEqual({ pass, ids: shown.toSorted() }, { pass, ids: ids.toSorted() });
        }
      }),
    { ignore },
  );
}

test(
  "browsing deletes no urgent message if 'arguments' allow no redelivery",
  () =>
    withFixture(broker(), async (fixture) => {
      const { admin, queue } = fixture;
      const settings = { ...QUORUM, "x-delivery-limit": 0 };
      await admin.declare(queue, settings);
      await publish(fixture, IDS, 20);
      const { bq } = fixture.client({}, fixture.transport({ arguments: settings }));
      await idsOn(bq, queue);
      await eventually(async () => assert.equal(await admin.count(queue), IDS.length));
    }),
  { ignore },
);

for (const property of ["messageId", "correlationId"]) {
  test(
    `an export has each of the urgent messages that differ only in '${property}'`,
    () =>
      withFixture(broker(), async ({ admin, queue, client }) => {
        await admin.declare(queue, CLASSIC);
        const channel = await admin.channel();
        for (const id of IDS) {
          channel.sendToQueue(queue, Buffer.from("refresh"), { priority: 9, [property]: id });
        }
        await eventually(async () => assert.equal(await admin.count(queue), IDS.length));

        const exportedIds: (string | undefined)[] = [];
        for await (const line of exportMessages(client().bq, queue, { receive: true })) {
          exportedIds.push(/"(m\d+)"/.exec(line)?.[1]);
        }
        assert.deepEqual(exportedIds, IDS);
      }),
    { ignore },
  );
}
