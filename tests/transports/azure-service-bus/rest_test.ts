/**
 * Tests the publish-only HTTP transport (`transports/azure-service-bus/rest/`), in this process and
 * inside workerd. Contract: A1, A3, A5.
 *
 * The _peer_ (`peer/`) simulates the service. Its `sends` lists the number of messages in each
 * request that it accepted. Its default size limit is 262,144 bytes.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { SAMPLE_BODY, SAMPLE_TRACEPARENT, SAMPLE_URN } from "../../contract/vectors.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { absentWorkerd, startWorkerd } from "../../fixtures/workerd_program.ts";
import { numberedMessages, peerTests } from "./fixture.ts";

const test = peerTests();

test("REST stores the same message as AMQP", async (fixture) => {
  const { url, queue } = fixture;
  for (const transport of [fixture.make(), serviceBusRest({ url, sessions: true })]) {
    await fixture.clientOn(transport).bq.publishRaw(queue, bytes(SAMPLE_BODY), {
      key: "größe €",
      headers: { traceparent: SAMPLE_TRACEPARENT },
    });
  }
  const [amqp, rest] = await fixture.messages();
  assert.deepEqual(rest, amqp);
}, { sessions: true });

test(
  "REST sets a session id for a queue that the connection string lists in Sessions=",
  async (fixture) => {
    const { bq } = fixture.clientOn(
      serviceBusRest(`${fixture.url};Sessions=other, ${fixture.queue}`),
    );
    await bq.publish(SAMPLE_URN, {});
    const [stored] = await fixture.messages();
    // A message without a key gets the queue's name as its session id.
    assert.equal(stored!.fields.group_id, fixture.queue);
    assert.doesNotThrow(() => serviceBusRest(`${fixture.url};Sessions=`));
  },
  { sessions: true },
);

test("REST preserves headers that HTTP would change, and rounds a delay up", async (fixture) => {
  const headers = { Tenant: 'größe "7"', authorization: "mine", n: "7" };
  // The REST API takes whole seconds, and rounding down would deliver the message early.
  const dueMs = Date.now() + 60_001;
  await fixture.clientOn(serviceBusRest(fixture.url)).bq.publishRaw(fixture.queue, bytes("raw"), {
    headers,
    delayMs: 60_001,
  });
  const { body, properties, annotations } = await fixture.call("take", fixture.queue);
  assert.equal(body, "raw");
  assert.deepEqual(properties, headers);
  const scheduledMs = Date.parse(String(annotations["x-opt-scheduled-enqueue-time"]));
  assert.ok(scheduledMs >= dueMs, `the message is scheduled ${dueMs - scheduledMs} ms early`);
});

test(
  "REST splits batches by size, retries when throttled, and fails only the messages that it cannot send",
  async (fixture) => {
    const transport = await fixture.opened(serviceBusRest(fixture.url));
    const outcomes = await transport.publish(fixture.queue, [
      // Two bodies of 100,000 bytes fit in a batch, and 300,000 bytes exceed the limit.
      ...[100_000, 100_000, 100_000, 300_000].map((size) => ({ body: bytes("x".repeat(size)) })),
      // Only a JSON batch preserves this header's case, but JSON cannot carry a non-UTF-8 body.
      { body: Uint8Array.of(255), headers: { Tenant: "7" } },
      { body: Uint8Array.of(255) },
    ]);
    assert.deepEqual(outcomes.map(({ status }) => status), [
      "confirmed",
      "confirmed",
      "confirmed",
      "failed",
      "failed",
      "confirmed",
    ]);
    assert.deepEqual((await fixture.call("state", fixture.queue)).sends, [2, 1, 1]);
  },
  { throttle: 2 },
);

test("REST sends messages one by one if the queue refuses their batch", async (fixture) => {
  // With duplicate detection, each message id is a partition key, so the batch spans partitions.
  await fixture.clientOn(serviceBusRest(fixture.url)).bq.publishMany(numberedMessages(2));
  assert.deepEqual((await fixture.call("state", fixture.queue)).sends, [1, 1]);
}, { partitioned: true, duplicateDetection: true });

test("REST rejects a wrong key, a missing queue and run(), and reports a lost response as uncertain", async (fixture) => {
  const restClient = (options: object) =>
    fixture.clientOn(serviceBusRest({ url: fixture.url, ...options })).bq;
  await assert.rejects(
    restClient({ credentials: { username: "root", password: "wrong" } }).publish(SAMPLE_URN, {}),
    /401.*invalid signature/,
  );
  await assert.rejects(restClient({}).publish(SAMPLE_URN, {}, { queue: "missing" }), /status 410/);
  await assert.rejects(restClient({}).run(), /can only publish/);

  // The peer stores this message, but its response is lost.
  const client = async (url: string, init: RequestInit): Promise<never> => {
    await (await fetch(url, init)).text();
    throw new Error("connection reset");
  };
  await assert.rejects(restClient({ client }).publish(SAMPLE_URN, {}), {
    code: "publish_uncertain",
  });
  assert.equal((await fixture.messages()).length, 1);
});

if (!absentWorkerd()) {
  test("the edge example publishes from workerd, singly and as a batch, with typed properties", async (fixture) => {
    const edge = await startWorkerd("examples/service_bus_edge.ts", {
      SERVICE_BUS: fixture.url,
      QUEUE: fixture.queue,
    });
    fixture.onClose(() => edge.stop());
    for (const orders of [[{ order_id: 1 }], [{ order_id: 2 }, { order_id: 3 }]]) {
      const response = await fetch(edge.url, { method: "POST", body: JSON.stringify(orders) });
      assert.equal(response.status, 202, await response.text() + edge.log());
    }
    assert.deepEqual((await fixture.call("state", fixture.queue)).sends, [1, 2]);
    for (const { types } of await fixture.messages()) {
      assert.deepEqual(types, {
        "bq-schema-version": "SmallUint",
        "bq-source-lang": "Str8",
        "bq-created-at": "Ulong",
      });
    }
    const { bq } = fixture.client();
    const orders: unknown[] = [];
    bq.handle("urn:babel:orders:created", ({ order_id }) => orders.push(order_id));
    await bq.consume({ maxMessages: 3, waitMs: 30_000 });
    assert.deepEqual(orders, [1, 2, 3]);
  });
}

// The keys alternate, so that each message needs a request of its own.
const INTERLEAVED_STEPS = ["a1", "b1", "a2", "b2", "a3", "b3"];

for (
  const { what, httpStatus, statusesOfA, stored } of [
    {
      what: "after an uncertain message, the rest of its session is not sent",
      httpStatus: 500,
      statusesOfA: ["confirmed", "uncertain", "failed"],
      stored: ["a1", "b1", "b2", "b3"],
    },
    {
      what: "after a refused message, the rest of its session is not sent",
      httpStatus: 403,
      statusesOfA: ["confirmed", "failed", "failed"],
      stored: ["a1", "b1", "b2", "b3"],
    },
    {
      what: "after an oversized message, the rest of its session is still sent",
      httpStatus: 413,
      statusesOfA: ["confirmed", "failed", "confirmed"],
      stored: ["a1", "b1", "b2", "a3", "b3"],
    },
  ]
) {
  test(`over REST, ${what}`, async (fixture) => {
    async function failA2(url: string, init: RequestInit) {
      const body = await new Response(init.body).text();
      return body === "a2" ? new Response("", { status: httpStatus }) : await fetch(url, init);
    }
    const transport = await fixture.opened(
      serviceBusRest(fixture.url, { client: failA2, sessions: true }),
    );
    const messages = INTERLEAVED_STEPS.map((step) => ({ body: bytes(step), key: step[0]! }));

    const outcomes = await transport.publish(fixture.queue, messages);

    const outcomesOfA = outcomes.filter((_, index) => messages[index]!.key === "a");
    assert.deepEqual(outcomesOfA.map(({ status }) => status), statusesOfA);
    assert.deepEqual(await fixture.bodies(), stored);
  }, { sessions: true });
}

test("over REST, a message that times out waiting for a throttled message fails with the same error", async (fixture) => {
  const timeout = new AbortController();
  function throttleUntilTimeout(): Promise<Response> {
    timeout.abort();
    return Promise.resolve(new Response("", { status: 503 }));
  }
  const transport = await fixture.opened(
    serviceBusRest(fixture.url, { client: throttleUntilTimeout }),
  );
  // Each key needs a request of its own.
  const messages = ["a", "b"].map((key) => ({ body: bytes(key), key }));

  const [throttled, unsent] = await transport.publish(fixture.queue, messages, {
    signal: timeout.signal,
  });

  assert.ok(unsent?.status === "failed", `the unsent message is ${unsent?.status}`);
  assert.match(unsent.error.message, /HTTP status 503/);
  assert.deepEqual(unsent, throttled);
});
