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
import { exportMessages, search } from "@bq/core/operations";
import amqp from "amqplib";
import { idsOn, redrivenBody } from "../../../features/operations/records.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { assertFaults } from "../../findings.ts";
import { headersOf } from "../fixture.ts";
import {
  assertLeftFresh,
  idsUpTo,
  operatorOf,
  publish,
  QUORUM,
  testerOfEachVersion,
} from "./browsing.ts";

const test = await testerOfEachVersion();

/** More than a batch of 100, so that copies are written before the last messages are read. */
const IDS = idsUpTo(130);
const CLASSIC = { "x-queue-type": "classic", "x-max-priority": 9 };
const NO_REDELIVERY = { ...QUORUM, "x-delivery-limit": 0 };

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
  {
    what: "a queue whose delivery limit of 0 is unknown to the tool",
    settings: NO_REDELIVERY,
    ids: IDS,
    urgentCount: 20,
  },
];

for (const { what, settings, ids, urgentCount } of CASES) {
  test(
    `each of three passes over ${what} shows every message once, and none is redelivered`,
    async (fixture) => {
      await fixture.admin.declare(fixture.queue, settings);
      await publish(fixture, ids, urgentCount);
      const { bq, warnings } = operatorOf(fixture);
      for (const pass of [1, 2, 3]) {
        const shown = await idsOn(bq, fixture.queue);
        assert.deepEqual({ pass, ids: shown.toSorted() }, { pass, ids: ids.toSorted() });
      }
      await assertLeftFresh(fixture, ids);
      assert.deepEqual(warnings, []);
    },
  );
}

const QUIET_STOP_CASES = [
  { what: "a classic queue", settings: CLASSIC, options: {} },
  { what: "a queue with an unknown delivery limit of 0", settings: NO_REDELIVERY, options: {} },
  {
    what: "a queue with a known delivery limit of 0",
    settings: NO_REDELIVERY,
    options: { arguments: NO_REDELIVERY },
  },
];

for (const { what, settings, options } of QUIET_STOP_CASES) {
  test(
    `if a worker takes one of the urgent messages of ${what}, browsing holds only one copy`,
    async (fixture) => {
      const { admin, queue } = fixture;
      await admin.declare(queue, settings);
      await publish(fixture, IDS, IDS.length);
      const { bq, warnings } = operatorOf(fixture, options);
      const remainingIds = IDS.filter((id) => id !== "m100");

      const shown: unknown[] = [];
      for await (const { id } of search(bq, queue, { receive: true })) {
        shown.push(id);
        // The first batch has been read, so the worker gets `m100`.
        if (id === "m0") await admin.take(queue);
        if (id !== "m129") continue;
        await eventually(async () =>
          assert.equal(await admin.count(queue), remainingIds.length - 1)
        );
      }
      assert.deepEqual(shown, remainingIds);
      await assertLeftFresh(fixture, remainingIds);
      assert.deepEqual(warnings, []);
    },
  );
}

test("with a known delivery limit of 0, browsing warns and stops at its first copy", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue, NO_REDELIVERY);
  await publish(fixture, IDS, 20);
  const { bq, warnings } = operatorOf(fixture, { arguments: NO_REDELIVERY });

  const shown = await idsOn(bq, queue);
  assert.equal(new Set(shown).size, shown.length);
  if (await admin.isAtLeast("4.0")) {
    assertFaults(warnings, /stopped reading .* limit of 0 .* raise the delivery limit/);
  } else {
    // A quorum queue on RabbitMQ 3 ignores priorities, so no copy overtakes an original.
    assert.deepEqual({ shown, warnings }, { shown: IDS, warnings: [] });
  }
  await assertLeftFresh(fixture, IDS);
});

test("a browse that is aborted while it holds copies republishes them", async (fixture) => {
  const { admin, queue } = fixture;
  const ids = idsUpTo(350);
  await admin.declare(queue, CLASSIC);
  await publish(fixture, ids, 250);
  const stop = new AbortController();

  await assert.rejects(async () => {
    const results = search(operatorOf(fixture).bq, queue, { receive: true, signal: stop.signal });
    // To reach the first ordinary message, the third batch holds the 200 copies of the first two.
    for await (const { id } of results) if (id === "m250") stop.abort();
  }, { name: "AbortError" });
  await assertLeftFresh(fixture, ids);
});

test("a held copy keeps the header 'x-death' when it is republished", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue, CLASSIC);
  await publish(fixture, IDS);
  const deaths = [{ queue: "orders", reason: "rejected", count: 1 }];
  await admin.put(queue, redrivenBody("dead"), { priority: 9, headers: { "x-death": deaths } });

  await idsOn(operatorOf(fixture).bq, queue);
  assert.deepEqual(headersOf(await admin.take(queue))["x-death"], deaths);
});

test("browsing rejects if it loses the channel that holds its copies", async (fixture) => {
  const { admin, queue, url } = fixture;
  await admin.declare(queue, CLASSIC);
  await publish(fixture, idsUpTo(250), 20);
  const client = await amqp.connect(url, { noDelay: true });
  let fetchingChannel: amqp.Channel | undefined;
  const createChannel = client.createChannel.bind(client);
  client.createChannel = async () => {
    const channel = await createChannel();
    const get = channel.get.bind(channel);
    channel.get = (...args) => {
      fetchingChannel = channel;
      return get(...args);
    };
    return channel;
  };
  const { bq } = operatorOf(fixture, { client });
  try {
    await assert.rejects(async () => {
      // The second batch, which starts with `m100`, holds the copies of the urgent messages.
      for await (const { id } of search(bq, queue, { receive: true })) {
        if (id === "m100") await fetchingChannel!.close();
      }
    }, { code: "lease_lost", message: /the channel was lost .* run the operation again/ });
  } finally {
    await bq.close();
    await client.close();
  }
});

for (const property of ["messageId", "correlationId"]) {
  test(
    `an export has each of the urgent messages that differ only in '${property}'`,
    async ({ admin, queue, client }) => {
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
    },
  );
}
