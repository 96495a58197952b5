/**
 * Tests publishing over AMQP (`transports/azure-service-bus/publisher.ts` and `message.ts`): native
 * fields, ids, keys, batches, size limits and throttling.
 *
 * The _peer_ (`peer/`) simulates the service. Its `sends` lists the number of messages in each
 * batch that it accepted. Its default size limit is the standard tier's 262,144 bytes.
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

test("an envelope is sent as a data section, with its metadata in native fields and typed properties (A1, A2, A3)", async (fixture) => {
  // This header must not override the envelope's own schema version.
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

test("delayMs sets the scheduled enqueue time, and fails the message if it is out of range (A5)", async (fixture) => {
  const clock = { ...systemClock, now: () => 1760000000000 };
  // A signature dated by this clock would have expired, so log in with a token.
  await fixture.call("policy", "entra", { rights: ["Send"] });
  const getToken = () =>
    Promise.resolve({ token: "entra", expiresOnTimestamp: Date.now() + 3_600_000 });
  const transport = await fixture.opened(fixture.make({ credentials: { getToken } }), { clock });
  const outcomes = await transport.publish(
    fixture.queue,
    // The second delay goes beyond the year 9999, the latest time that the service can store.
    [30_000, 2 ** 52].map((delayMs) => ({ body: bytes(SAMPLE_BODY), delayMs })),
  );
  assert.deepEqual(outcomes.map(({ status }) => status), ["confirmed", "failed"]);
  const { annotations } = await fixture.call("take", fixture.queue);
  // The clock is fixed at 08:53:20, and the delay is 30 s.
  assert.deepEqual(annotations, { "x-opt-scheduled-enqueue-time": "2025-10-09T08:53:50.000Z" });
});

test(
  "duplicate detection drops a repeated envelope, but not a body without a usable id (A4)",
  async (fixture) => {
    const { bq } = fixture.client();
    // A message id may have at most 128 characters.
    const bodyWithLongId = SAMPLE_BODY.replace(SAMPLE_MESSAGE_ID, "x".repeat(129));
    for (const body of [SAMPLE_BODY, SAMPLE_BODY, "raw", "raw", bodyWithLongId]) {
      await bq.publishRaw(fixture.queue, bytes(body));
    }
    assert.deepEqual(await fixture.bodies(), [SAMPLE_BODY, "raw", "raw", bodyWithLongId]);
  },
  { duplicateDetection: true },
);

test("publish() splits batches at the link's size limit, and fails only the oversized messages", async (fixture) => {
  const transport = await fixture.transport();
  // Two bodies of 100,000 bytes fit in a batch. The body of 262,140 bytes is below the limit, but
  // exceeds it together with its properties.
  const sizes = [100_000, 100_000, 100_000, 300_000, 262_140, 10];
  const outcomes = await transport.publish(
    fixture.queue,
    sizes.map((size) => ({ body: new Uint8Array(size) })),
  );
  assert.deepEqual(outcomes.map(({ status }) => status), [
    "confirmed",
    "confirmed",
    "confirmed",
    "failed",
    "failed",
    "confirmed",
  ]);
  for (const outcome of outcomes) {
    if (outcome.status !== "failed") continue;
    assert.match(outcome.error.message, /^.* bytes with its properties, limit 262144$/);
  }
  assert.deepEqual((await fixture.call("state", fixture.queue)).sends, [2, 1, 1]);
});

test(
  "with the premium tier's size limit, a 2 MB message is accepted, but batches stay below 1 MB",
  async (fixture) => {
    const sizes = [2_000_000, 400_000, 400_000, 400_000];
    await (await fixture.transport()).publish(
      fixture.queue,
      sizes.map((size) => ({ body: new Uint8Array(size) })),
    );
    assert.deepEqual((await fixture.call("state", fixture.queue)).sends, [1, 2, 1]);
  },
  { maxBytes: 104_857_600 },
);

test(
  "a key of up to 128 characters becomes the partition key, and messages are batched by key",
  async (fixture) => {
    const { bq } = fixture.client();
    await bq.publishMany(numberedMessages(4, 2));
    const keys = (await fixture.messages()).map(({ annotations }) =>
      annotations["x-opt-partition-key"]
    );
    // The keys alternated in the input, but a batch cannot span partitions.
    assert.deepEqual(keys, ["key-0", "key-0", "key-1", "key-1"]);
    await assert.rejects(
      bq.publish(SAMPLE_URN, {}, { key: "k".repeat(129) }),
      /129 characters, limit 1 to 128/,
    );

    const longestKey = "k".repeat(128);
    await bq.publish(SAMPLE_URN, {}, { key: longestKey });
    const newest = (await fixture.messages()).at(-1)!;
    assert.equal(newest.annotations["x-opt-partition-key"], longestKey);
  },
  { partitioned: true },
);

test(
  "publishMany() sends messages one by one if the queue refuses their batch",
  async (fixture) => {
    // With duplicate detection, each message id is a partition key, so the batch spans partitions.
    await fixture.client().bq.publishMany(numberedMessages(3));
    assert.deepEqual((await fixture.call("state", fixture.queue)).sends, [1, 1, 1]);
  },
  { partitioned: true, duplicateDetection: true },
);

test(
  "a throttled publish is retried in order, and rejects if throttling outlasts timeoutMs",
  async (fixture) => {
    const { bq } = fixture.client();
    // These need three batches of at most 100 messages. The peer throttles the first three sends.
    const ids = await bq.publishMany(numberedMessages(250, 1));
    assert.deepEqual((await fixture.messages()).map(({ fields }) => fields["message_id"]), ids);

    await fixture.call("configure", fixture.queue, { throttle: 1_000 });
    // The publish is uncertain if a send is still awaiting its reply at the timeout.
    await assert.rejects(bq.publish(SAMPLE_URN, {}, { timeoutMs: 500 }), {
      code: /^publish_(failed|uncertain)$/,
    });
    assert.equal((await fixture.messages()).length, 250);
  },
  { throttle: 3 },
);

test("after the service closes the sender's link, publishing resumes without a disconnect", async (fixture) => {
  const { bq, seen } = fixture.client();
  await bq.publish(SAMPLE_URN, {});
  await fixture.call("detach", fixture.queue, "amqp:link:detach-forced");
  await eventually(() => bq.publish(SAMPLE_URN, {}));
  assert.equal((await fixture.messages()).length, 2);
  assert.deepEqual(seen.of("disconnected"), []);
});

test(
  "publish() explains a 'sessions' mismatch, a missing queue, an invalid name and a subscription as target",
  async (fixture) => {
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
  },
  { sessions: true },
);

test("when the service closes connections, a worker emits 'disconnected' but an idle publisher does not", async (fixture) => {
  const publisher = fixture.client();
  const worker = fixture.client();
  const running = worker.bq.handle(SAMPLE_URN, () => {}).run();
  await publisher.bq.publish(SAMPLE_URN, {});
  await eventually(() => assert.equal(worker.seen.of("handled").length, 1));

  await fixture.call("closeConnections");
  await eventually(() => assert.equal(worker.seen.of("connected").length, 2));
  await eventually(() => publisher.bq.publish(SAMPLE_URN, {}));
  await worker.bq.stop();
  await running;

  assert.deepEqual(publisher.seen.of("disconnected"), []);
  assert.equal(worker.seen.of("disconnected").length, 1);
});

// Deno's leak check fails this test if a timer is left, which would keep a process from exiting.
test("if the connection closes while its link opens, a publish succeeds and leaves no timer", async (fixture) => {
  const transport = await fixture.transport();
  await fixture.call("closeConnectionsAtNextLink");

  await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);

  assert.deepEqual(await fixture.bodies(), [SAMPLE_BODY]);
});

test("a publish to a missing queue leaves no AMQP session open", async (fixture) => {
  const { bq } = fixture.client();
  await bq.publish(SAMPLE_URN, {});
  const sessionsBefore = await fixture.call("amqpSessions");
  for (let n = 0; n < 10; n++) {
    await assert.rejects(bq.publish(SAMPLE_URN, {}, { queue: "missing" }), /could not be found/);
  }
  await eventually(async () => {
    const sessions = await fixture.call("amqpSessions");
    assert.ok(
      sessions <= sessionsBefore,
      `open sessions rose from ${sessionsBefore} to ${sessions}`,
    );
  });
  await bq.publish(SAMPLE_URN, {});
  assert.equal((await fixture.bodies()).length, 2);
});
