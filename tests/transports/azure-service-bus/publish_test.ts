/**
 * Publishes: the projection, ids, keys, batches, limits and throttling.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/transport";
import {
  SAMPLE_BODY,
  SAMPLE_MESSAGE_ID,
  SAMPLE_TRACE_ID,
  SAMPLE_URN,
} from "../../contract/vectors.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { numberedMessages, peerTests } from "./fixture.ts";

const test = peerTests();

test("the body is a data section and the integers are AMQP integers (A1, A2, A3)", async (fixture) => {
  const headers = { "bq-schema-version": "9" };
  await fixture.client().bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY), { headers });
  const { body, fields, properties, types } = await fixture.call("take", fixture.queue);
  assert.equal(body, SAMPLE_BODY);
  assert.deepEqual(fields, {
    subject: SAMPLE_URN,
    correlation_id: SAMPLE_TRACE_ID,
    message_id: SAMPLE_MESSAGE_ID,
    content_type: "application/json",
  });
  assert.deepEqual(properties, {
    "bq-schema-version": 1,
    "bq-source-lang": "go",
    "bq-created-at": 1760000000123,
  });
  assert.deepEqual(Object.values(types), ["SmallUint", "Str8", "Ulong"]);
});

test("a delay is the scheduled enqueue time (A5)", async (fixture) => {
  const clock = { ...systemClock, now: () => 1760000000000 };
  // A signature from this clock would be expired.
  await fixture.call("policy", "entra", { rights: ["Send"] });
  const getToken = () =>
    Promise.resolve({ token: "entra", expiresOnTimestamp: Date.now() + 3_600_000 });
  const transport = await fixture.opened(fixture.make({ credentials: { getToken } }), { clock });
  const outcomes = await transport.publish(
    fixture.queue,
    [30_000, 2 ** 52].map((delayMs) => ({ body: bytes(SAMPLE_BODY), delayMs })),
  );
  assert.deepEqual(outcomes.map(({ status }) => status), ["confirmed", "failed"]);
  const { annotations } = await fixture.call("take", fixture.queue);
  assert.deepEqual(annotations, { "x-opt-scheduled-enqueue-time": "2025-10-09T08:53:50.000Z" });
});

test(
  "duplicate detection drops a repeated envelope, and no body without an id (A4)",
  async (fixture) => {
    const { bq } = fixture.client();
    const longId = SAMPLE_BODY.replace(SAMPLE_MESSAGE_ID, "x".repeat(129));
    for (const body of [SAMPLE_BODY, SAMPLE_BODY, "raw", "raw", longId]) {
      await bq.publishRaw(
        fixture.queue,
        bytes(body),
      );
    }
    assert.deepEqual(await fixture.bodies(), [SAMPLE_BODY, "raw", "raw", longId]);
  },
  { duplicateDetection: true },
);

test("batches follow the size limit of the link, and one large message fails alone", async (fixture) => {
  const transport = await fixture.transport();
  const sizes = [100_000, 100_000, 100_000, 300_000, 262_140, 10];
  const outcomes = await transport.publish(
    fixture.queue,
    sizes.map((size) => ({ body: new Uint8Array(size) })),
  );
  const errors = outcomes.map((one) => one.status === "failed" ? one.error.message : one.status);
  assert.match(
    errors.join("|"),
    /^(confirmed\|){3}(.* bytes with its properties, limit 262144\|){2}confirmed$/,
  );
  assert.deepEqual((await fixture.call("state", fixture.queue)).sends, [2, 1, 1]);
});

test("a premium link accepts a large message, and batches stay below 1 MB", async (fixture) => {
  const sizes = [2_000_000, 400_000, 400_000, 400_000];
  await (await fixture.transport()).publish(
    fixture.queue,
    sizes.map((size) => ({ body: new Uint8Array(size) })),
  );
  assert.deepEqual((await fixture.call("state", fixture.queue)).sends, [1, 2, 1]);
}, { maxBytes: 104_857_600 });

test("the key is the partition key, and a batch has one key", async (fixture) => {
  const { bq } = fixture.client();
  await bq.publishMany(numberedMessages(4, 2));
  const keys = (await fixture.messages()).map(({ annotations }) =>
    annotations["x-opt-partition-key"]
  );
  assert.deepEqual(keys, ["key-0", "key-0", "key-1", "key-1"]);
  await assert.rejects(
    bq.publish(SAMPLE_URN, {}, { key: "k".repeat(129) }),
    /129 characters, limit 1 to 128/,
  );
}, { partitioned: true });

test("an entity that refuses a batch gets the messages one by one", async (fixture) => {
  await fixture.client().bq.publishMany(numberedMessages(3));
  assert.deepEqual((await fixture.call("state", fixture.queue)).sends, [1, 1, 1]);
}, { partitioned: true, duplicateDetection: true });

test("a throttled publish is repeated in order, and fails at its deadline", async (fixture) => {
  const { bq } = fixture.client();
  const ids = await bq.publishMany(numberedMessages(250, 1));
  assert.deepEqual((await fixture.messages()).map(({ fields }) => fields["message_id"]), ids);
  await fixture.call("configure", fixture.queue, { throttle: 1_000 });
  await assert.rejects(bq.publish(SAMPLE_URN, {}, { timeoutMs: 500 }));
  assert.equal((await fixture.messages()).length, 250);
}, { throttle: 3 });

test("a detached sender attaches again", async (fixture) => {
  const { bq, seen } = fixture.client();
  await bq.publish(SAMPLE_URN, {});
  await fixture.call("detach", fixture.queue, "amqp:link:detach-forced");
  await eventually(() => bq.publish(SAMPLE_URN, {}));
  assert.deepEqual([(await fixture.messages()).length, seen.of("disconnected")], [2, []]);
});

test("a publish to a wrong target names the reason", async (fixture) => {
  const { bq } = fixture.client({}, { sessions: false });
  await assert.rejects(bq.publish(SAMPLE_URN, {}), /option 'sessions' must match/);
  await assert.rejects(
    bq.publish(SAMPLE_URN, {}, { queue: "missing" }),
    /'missing' could not be found/,
  );
  await assert.rejects(bq.publish(SAMPLE_URN, {}, { queue: "a/../b" }), /a name has only/);
  await assert.rejects(
    bq.publish(SAMPLE_URN, {}, { queue: "a/Subscriptions/b" }),
    /publish to 'a'$/,
  );
}, { sessions: true });

test("only a worker warns when the service closes its connection", async (fixture) => {
  const [publisher, worker] = [fixture.client(), fixture.client()];
  const running = worker.bq.handle(SAMPLE_URN, () => {}).run();
  await publisher.bq.publish(SAMPLE_URN, {});
  await eventually(() => worker.seen.of("handled").length === 1);
  await fixture.call("closeConnections");
  await eventually(() => worker.seen.of("connected").length === 2);
  await eventually(() => publisher.bq.publish(SAMPLE_URN, {}));
  await worker.bq.stop();
  await running;
  assert.deepEqual(
    { publisher: publisher.seen.of("disconnected"), worker: worker.seen.of("disconnected").length },
    { publisher: [], worker: 1 },
  );
});

test("a publish to a missing queue leaves no AMQP session open", async (fixture) => {
  const { bq } = fixture.client();
  await bq.publish(SAMPLE_URN, {});
  const before = await fixture.call("amqpSessions");
  for (let n = 0; n < 10; n++) {
    await assert.rejects(bq.publish(SAMPLE_URN, {}, { queue: "missing" }), /could not be found/);
  }
  await eventually(async () => await fixture.call("amqpSessions") <= before);
  await bq.publish(SAMPLE_URN, {});
  assert.equal((await fixture.bodies()).length, 2);
});
