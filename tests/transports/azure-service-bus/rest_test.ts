/**
 * The REST producer against the peer, here and inside workerd. Contract: A1, A3, A5.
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

test("REST reads Sessions= of a connection string", async (fixture) => {
  const { bq } = fixture.clientOn(
    serviceBusRest(`${fixture.url};Sessions=other, ${fixture.queue}`),
  );
  await bq.publish(SAMPLE_URN, {});
  const [stored] = await fixture.messages();
  assert.equal(stored!.fields.group_id, fixture.queue);
  assert.doesNotThrow(() => serviceBusRest(`${fixture.url};Sessions=`));
}, { sessions: true });

test("REST carries headers that HTTP would change, and rounds a delay up", async (fixture) => {
  const headers = { Tenant: 'größe "7"', authorization: "mine", n: "7" };
  const dueMs = Date.now() + 60_001;
  await fixture.clientOn(serviceBusRest(fixture.url)).bq.publishRaw(fixture.queue, bytes("raw"), {
    headers,
    delayMs: 60_001,
  });
  const { body, properties, annotations } = await fixture.call("take", fixture.queue);
  assert.deepEqual([body, properties], ["raw", headers]);
  assert.ok(Date.parse(String(annotations["x-opt-scheduled-enqueue-time"])) >= dueMs);
});

test(
  "REST batches by size, repeats when throttled, and fails a bad message alone",
  async (fixture) => {
    const transport = await fixture.opened(serviceBusRest(fixture.url));
    const outcomes = await transport.publish(fixture.queue, [
      ...[100_000, 100_000, 100_000, 300_000].map((size) => ({ body: bytes("x".repeat(size)) })),
      { body: Uint8Array.of(255), headers: { Tenant: "7" } },
      { body: Uint8Array.of(255) },
    ]);
    assert.equal(
      outcomes.map(({ status }) => status).join(),
      "confirmed,confirmed,confirmed,failed,failed,confirmed",
    );
    assert.deepEqual((await fixture.call("state", fixture.queue)).sends, [2, 1, 1]);
  },
  { throttle: 2 },
);

test("REST sends one by one to an entity that refuses a batch", async (fixture) => {
  await fixture.clientOn(serviceBusRest(fixture.url)).bq.publishMany(numberedMessages(2));
  assert.deepEqual((await fixture.call("state", fixture.queue)).sends, [1, 1]);
}, { partitioned: true, duplicateDetection: true });

test("REST reports a wrong key, a missing queue, a lost answer and a worker", async (fixture) => {
  const on = (options: object) =>
    fixture.clientOn(serviceBusRest({ url: fixture.url, ...options })).bq;
  await assert.rejects(
    on({ credentials: { username: "root", password: "wrong" } }).publish(SAMPLE_URN, {}),
    /401.*invalid signature/,
  );
  await assert.rejects(on({}).publish(SAMPLE_URN, {}, { queue: "missing" }), /status 410/);
  await assert.rejects(on({}).run(), /can only publish/);
  const client = async (url: string, init: RequestInit): Promise<never> => {
    await (await fetch(url, init)).text();
    throw new Error("connection reset");
  };
  await assert.rejects(on({ client }).publish(SAMPLE_URN, {}), { code: "publish_uncertain" });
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
      what: "an uncertain message withholds the rest of its session",
      httpStatus: 500,
      statusesOfA: ["confirmed", "uncertain", "failed"],
      stored: ["a1", "b1", "b2", "b3"],
    },
    {
      what: "a refused message withholds the rest of its session",
      httpStatus: 403,
      statusesOfA: ["confirmed", "failed", "failed"],
      stored: ["a1", "b1", "b2", "b3"],
    },
    {
      what: "a message that is too large withholds nothing",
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

test("over REST, messages that time out behind a throttled one report that", async (fixture) => {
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

  assert.ok(unsent?.status === "failed");
  assert.match(unsent.error.message, /HTTP status 503/);
  assert.deepEqual(unsent, throttled);
});
