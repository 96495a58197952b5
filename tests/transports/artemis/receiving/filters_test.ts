/**
 * Tests queues that have a filter (`transports/artemis/receiving/filters.ts` and
 * `wire/timer_properties.ts`).
 *
 * A _copy_ is a message that is republished, for example for a retry. Artemis discards a copy that
 * does not match the queue's filter, so the copy must keep the original's metadata, or the worker
 * must warn. A _timer_ is a delayed message in the _companion_, a store outside the broker.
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
import { redrive } from "@bq/core/redrive";
import assert from "node:assert/strict";
import { linkOf } from "../../../../features/companion/admin.ts";
import { linePages } from "../../../../features/companion/fair/line_reader.ts";
import { CopyTargets } from "../../../../transports/artemis/receiving/copy_targets.ts";
import { Filters, unsafeFields } from "../../../../transports/artemis/receiving/filters.ts";
import {
  ARTEMIS_PRODUCT,
  Management,
} from "../../../../transports/artemis/connecting/management.ts";
import type { BrokerConnection } from "../../../../transports/artemis/connection.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { context } from "../../../fixtures/context.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

const HOUR_MS = 3_600_000;
/** Matches a message with `AMQP_FIELDS` and `PROPERTIES`, and reads only what a copy keeps. */
const FILTER = "amount > 10 AND paid = TRUE AND note = '' AND region = 'north' AND " +
  "bq_app_id = 'shop' AND AMQPriority > 5 AND JMSCorrelationID = 'c-1' AND JMSType = 'order' AND " +
  "AMQTimestamp > 4000000000000 AND AMQDurable = 'DURABLE' AND bq_schema_version = 1";
const AMQP_FIELDS = {
  priority: 7,
  message_id: "m-1",
  correlation_id: "c-1",
  creation_time: new Date(4_000_000_000_001),
  group_id: "g-1",
  subject: "order",
};
const PROPERTIES = {
  amount: 99.5,
  paid: true,
  note: "",
  region: "north",
  bq_app_id: "shop",
  bq_schema_version: 1,
};

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

/** Creates the fixture's queue with a filter, and sends it `count` messages with a TTL. */
async function createFilteredQueue(
  { peer, queue }: Fixture,
  count: number,
  filter: string = FILTER,
): Promise<void> {
  const settings = {
    "name": queue,
    "address": queue,
    "routing-type": "ANYCAST",
    "filter-string": filter,
  };
  await peer.manage("broker", "createQueue", JSON.stringify(settings));
  for (let n = 0; n < count; n++) {
    await peer.send(queue, {
      body: SAMPLE_BODY,
      ...AMQP_FIELDS,
      ttl: HOUR_MS,
      application_properties: PROPERTIES,
    });
  }
}

/** Returns a client whose handler fails, and whose retries wait in the companion. */
function failingClient(fixture: Fixture) {
  const options = { companion: memoryCompanion(), retry: { baseMs: HOUR_MS } };
  const { bq } = fixture.client(options, artemis(fixture.url, { scheduler: false }));
  return bq.handle(SAMPLE_URN, () => Promise.reject(new Error("busy")));
}

brokerTest(
  "a retry timer that is exported and imported still matches the filter, and has no expiry",
  async (fixture) => {
    await createFilteredQueue(fixture, 1);
    const bq = failingClient(fixture);
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const [line] = await Array.fromAsync(exportTimers(bq, fixture.queue));
    const exportWith =
      (change: object) => () => [JSON.stringify({ ...JSON.parse(line!), ...change })];
    await (await planDropTimers(bq, fixture.queue)).apply();
    await assert.rejects(
      planImport(bq, exportWith({ nativeBase64: 7 })),
      /'nativeBase64' is not valid/,
    );
    await (await planImport(bq, exportWith({}))).apply();
    await (await planSendTimers(bq, fixture.queue)).apply();

    const [copy = {}] = await fixture.peer.receive(fixture.queue);
    // The copy has all of `AMQP_FIELDS`, whatever else it has.
    assert.deepEqual({ ...copy }, { ...copy, ...AMQP_FIELDS });
    assert.equal(copy["ttl"], undefined);
    assert.equal(copy["absolute_expiry_time"], undefined);
    assert.equal(copy.application_properties?.["bq_attempts"], "1");
  },
);

brokerTest(
  "the timer of a message from publish() stores no extra AMQP metadata",
  async (fixture) => {
    const bq = failingClient(fixture);
    await bq.publish(SAMPLE_URN, {}, { headers: { tenant: "ada" } });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const [line] = await Array.fromAsync(exportTimers(bq, fixture.queue));
    assert.equal(JSON.parse(line!).nativeBase64, undefined);
  },
);

brokerTest(
  "messages from a fair backlog still match the filter, even after export and import",
  async (fixture) => {
    await createFilteredQueue(fixture, 40);
    const companion = memoryCompanion();
    const { bq, seen } = fixture.client({ companion });
    const { bq: tool } = fixture.client({ companion });
    const unblockHandlers = Promise.withResolvers<void>();
    bq.handle(SAMPLE_URN, () => unblockHandlers.promise);
    void bq.run({ concurrency: { max: 2, key: () => "ada", fair: true } });

    // The handlers are blocked, so the worker moves waiting messages to the companion. Export five.
    const link = await linkOf(tool);
    const lines: string[] = [];
    try {
      await eventually(async () =>
        (await Array.fromAsync(linePages(link, fixture.queue))).flat().length > 20
      );
      for await (const line of exportMessages(tool, fixture.queue)) {
        if ("nativeBase64" in JSON.parse(line)) lines.push(line);
        if (lines.length === 5) break;
      }
    } finally {
      unblockHandlers.resolve();
    }
    await eventually(() => assert.equal(seen.of("handled").length, 40));

    // The five imported messages are handled in addition to the 40 originals.
    await (await planImport(tool, () => lines)).apply();
    await eventually(() => assert.equal(seen.of("handled").length, 45));
  },
);

brokerTest(
  "a scheduled retry and a redriven message match the filter, without a warning",
  async (fixture) => {
    await createFilteredQueue(fixture, 1);
    const { bq, seen } = fixture.client({
      deadLetter: true,
      maxAttempts: 2,
      retry: { baseMs: 20 },
    });
    bq.handle(SAMPLE_URN, () => Promise.reject(new Error("busy")));
    assert.equal((await bq.consume({ maxMessages: 2, waitMs: 10_000 })).deadLettered, 1);
    await redrive(bq, fixture.dead, { toQueue: fixture.queue });
    await eventually(async () => assert.equal((await bq.size()).ready, 1));
    assert.deepEqual(seen.of("warning"), []);
  },
);

for (const scheduler of [true, false]) {
  const where = scheduler ? "the broker" : "the companion";
  brokerTest(
    `a worker warns once if the filter may discard a retry that waits in ${where}`,
    async (fixture) => {
      await createFilteredQueue(fixture, 3, "bq_attempts IS NULL");
      const options = {
        retry: { baseMs: HOUR_MS },
        ...(!scheduler && { companion: memoryCompanion() }),
      };
      const { bq, seen } = fixture.client(options, artemis(fixture.url, { scheduler }));
      const filterWarnings = () =>
        seen.of("warning").filter((warning) => warning.exception === "artemisFilter");
      let calls = 0;
      bq.handle(SAMPLE_URN, () => {
        calls++;
        if (calls > 1) throw new Error("busy");
      });

      // The first message succeeds, so it needs no copy.
      await bq.consume({ maxMessages: 1, waitMs: 10_000 });
      assert.equal(filterWarnings().length, 0);

      // The other two fail, and their copies gain the property `bq_attempts`.
      assert.equal((await bq.consume({ maxMessages: 2, waitMs: 10_000 })).retried, 2);
      await eventually(() => filterWarnings().length > 0);
      await bq.close();
      assert.equal(filterWarnings().length, 1);
      assert.match(filterWarnings()[0]!.message, /depends on bq_attempts,/);
    },
  );
}

test("unsafeFields() returns only the fields that may make a filter discard a copy", () => {
  const cases = [
    { filter: FILTER, unsafe: [] },
    {
      filter: "note = 'it''s NOT AMQSize' AND my_bq_attempts = 1 AND JMSType IS NOT NULL",
      unsafe: [],
    },
    // A copy is always durable.
    { filter: "AMQDurable = 'NON_DURABLE'", unsafe: ["AMQDurable"] },
    { filter: "not (AMQDurable = 'DURABLE')", unsafe: ["AMQDurable"] },
    // A copy may change, gain or lose these fields.
    {
      filter: "AMQSize>1 AND AMQSize<900 AND AMQExpiration > 0",
      unsafe: ["AMQSize", "AMQExpiration"],
    },
    {
      filter: "JMSCorrelationID is null OR AMQTimestamp = 0",
      unsafe: ["JMSCorrelationID", "AMQTimestamp"],
    },
    { filter: "_AMQ_ORIG_ADDRESS = 'orders'", unsafe: ["_AMQ_ORIG_ADDRESS"] },
    { filter: '"m.x-opt-delivery-time" IS NULL', unsafe: ["m.x-opt-delivery-time"] },
  ];
  for (const { filter, unsafe } of cases) {
    assert.deepEqual({ filter, unsafe: unsafeFields(filter) }, { filter, unsafe });
  }
});

test("check() repeats a failed filter query for each copy, unless the broker refused it", async () => {
  const cases = [
    { up: true, code: "unsupported", expectedQueries: 1 },
    { up: true, code: "connection", expectedQueries: 3 },
    { up: false, code: "connection", expectedQueries: 3 },
  ];
  for (const { up, code, expectedQueries } of cases) {
    let queries = 0;
    const session = (): never => {
      queries++;
      throw Object.assign(new Error("no answer"), { code });
    };
    const connection = {
      up,
      product: ARTEMIS_PRODUCT,
      session,
      watch() {},
    } as unknown as BrokerConnection;
    const management = new Management(connection, context().clock);
    const filters = new Filters(context(), new CopyTargets(connection, management, context()));
    for (let copy = 0; copy < 3; copy++) await filters.check("orders");
    assert.deepEqual({ up, code, queries }, { up, code, queries: expectedQueries });
  }
});

brokerTest(
  "redrive() refuses to skip messages on a broker-created dead-letter queue, and loses none",
  async (fixture) => {
    const { peer, queue } = fixture;
    const settings = {
      deadLetterAddress: `DLA.${queue}`,
      autoCreateDeadLetterResources: true,
      deadLetterQueuePrefix: "DLQ.",
    };
    await peer.manage("broker", "addAddressSettings", queue, JSON.stringify(settings));
    await createFilteredQueue(fixture, 2);
    await peer.manage(`queue.${queue}`, "sendMessagesToDeadLetterAddress", "");
    const { bq } = fixture.client();
    const fullName = `DLA.${queue}::DLQ.${queue}`;

    // A skipped message would be put back as a copy, which this queue's filter would discard.
    for (const name of [fullName, `DLQ.${queue}`]) {
      await assert.rejects(
        redrive(bq, name, { select: () => false }),
        /without _AMQ_ORIG_ADDRESS, on which the queue's filter depends/,
      );
      await eventually(async () =>
        assert.deepEqual(await bq.size(fullName), { ready: 2, delayed: 0, inFlight: 0 })
      );
    }
    assert.equal((await redrive(bq, fullName)).redriven, 2);
  },
);
