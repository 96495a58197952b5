/**
 * A copy matches the filter that its original matched, or the worker warns.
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
import { DeliveryLimits } from "../../../../transports/artemis/receiving/delivery_limits.ts";
import { Filters, unsafeFields } from "../../../../transports/artemis/receiving/filters.ts";
import { ARTEMIS_PRODUCT } from "../../../../transports/artemis/connecting/management.ts";
import type { BrokerConnection } from "../../../../transports/artemis/connection.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { context } from "../../../fixtures/context.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

const HOUR = 3_600_000;
const FILTER = "amount > 10 AND paid = TRUE AND note = '' AND region = 'north' AND " +
  "bq_app_id = 'shop' AND AMQPriority > 5 AND JMSCorrelationID = 'c-1' AND JMSType = 'order' AND " +
  "AMQTimestamp > 4000000000000 AND AMQDurable = 'DURABLE' AND bq_schema_version = 1";
const FIELDS = {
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

function live(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

async function fill(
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
      ...FIELDS,
      ttl: HOUR,
      application_properties: PROPERTIES,
    });
  }
}

/** Returns a client whose handler fails, and whose retries wait in the companion. */
function failing(fixture: Fixture) {
  const options = { companion: memoryCompanion(), retry: { baseMs: HOUR } };
  const { bq } = fixture.client(options, artemis(fixture.url, { scheduler: false }));
  return bq.handle(SAMPLE_URN, () => Promise.reject(new Error("busy")));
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
  await bq.publish(SAMPLE_URN, {}, { headers: { tenant: "ada" } });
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
  bq.handle(SAMPLE_URN, () => free.promise);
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

live("a scheduled retry and a redrive pass the filter, without a warning", async (fixture) => {
  await fill(fixture, 1);
  const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 2, retry: { baseMs: 20 } });
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("busy")));
  assert.equal((await bq.consume({ maxMessages: 2, waitMs: 10_000 })).deadLettered, 1);
  await redrive(bq, fixture.dead, { toQueue: fixture.queue });
  await eventually(async () => assert.equal((await bq.size()).ready, 1));
  assert.deepEqual(seen.of("warning"), []);
});

for (const scheduler of [true, false]) {
  const where = scheduler ? "the broker" : "the companion";
  live(`a worker warns once of a filter that fails a retry in ${where}`, async (fixture) => {
    await fill(fixture, 3, "bq_attempts IS NULL");
    const options = {
      retry: { baseMs: HOUR },
      ...(!scheduler && { companion: memoryCompanion() }),
    };
    const { bq, seen } = fixture.client(options, artemis(fixture.url, { scheduler }));
    const warnings = () => seen.of("warning").filter((one) => one.exception === "artemisFilter");
    let calls = 0;
    bq.handle(SAMPLE_URN, () => {
      if (calls++ > 0) throw new Error("busy");
    });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    assert.equal(warnings().length, 0);
    assert.equal((await bq.consume({ maxMessages: 2, waitMs: 10_000 })).retried, 2);
    await eventually(() => warnings().length > 0);
    await bq.close();
    assert.equal(warnings().length, 1);
    assert.match(warnings()[0]!.message, /depends on bq_attempts,/);
  });
}

test("only a field that can fail a copy makes a filter unsafe", () => {
  const expected = {
    [FILTER]: [],
    "note = 'it''s NOT AMQSize' AND my_bq_attempts = 1 AND JMSType IS NOT NULL": [],
    "AMQDurable = 'NON_DURABLE'": ["AMQDurable"],
    "not (AMQDurable = 'DURABLE')": ["AMQDurable"],
    "AMQSize>1 AND AMQSize<900 AND AMQExpiration > 0": ["AMQSize", "AMQExpiration"],
    "JMSCorrelationID is null OR AMQTimestamp = 0": ["JMSCorrelationID", "AMQTimestamp"],
    "_AMQ_ORIG_ADDRESS = 'orders'": ["_AMQ_ORIG_ADDRESS"],
    '"m.x-opt-delivery-time" IS NULL': ["m.x-opt-delivery-time"],
  };
  for (const [filter, fields] of Object.entries(expected)) {
    assert.deepEqual(unsafeFields(filter), fields, filter);
  }
});

test("a failed read of a filter is repeated unless the broker refused it", async () => {
  const cases = [
    { up: true, code: "unsupported", expected: 1 },
    { up: true, code: "connection", expected: 3 },
    { up: false, code: "connection", expected: 3 },
  ];
  for (const { up, code, expected } of cases) {
    let questions = 0;
    const session = (): never => {
      questions++;
      throw Object.assign(new Error("no answer"), { code });
    };
    const connection = { up, product: ARTEMIS_PRODUCT, session } as unknown as BrokerConnection;
    const limits = new DeliveryLimits(connection, context());
    const filters = new Filters(context(), new CopyTargets(connection, context(), limits));
    for (let copy = 0; copy < 3; copy++) await filters.check("orders");
    assert.deepEqual({ up, code, questions }, { up, code, questions: expected });
  }
});

live(
  "a redrive loses nothing from a dead-letter queue that the broker created",
  async (fixture) => {
    const { peer, queue } = fixture;
    const settings = {
      deadLetterAddress: `DLA.${queue}`,
      autoCreateDeadLetterResources: true,
      deadLetterQueuePrefix: "DLQ.",
    };
    await peer.manage("broker", "addAddressSettings", queue, JSON.stringify(settings));
    await fill(fixture, 2);
    await peer.manage(`queue.${queue}`, "sendMessagesToDeadLetterAddress", "");
    const { bq } = fixture.client();
    const fullName = `DLA.${queue}::DLQ.${queue}`;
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
