/**
 * Publishing: confirmations, refusals, the window of unconfirmed publishes, and uncertain outcomes.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { type BabelQueueError, PublishUncertainError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { bytes, latinText } from "../../../fixtures/bytes.ts";
import {
  absentRabbitmq,
  brokerOfFile,
  type Proxy,
  startProxy,
  startRabbitmq,
} from "../../../fixtures/brokers/mod.ts";
import {
  SAMPLE_BODY,
  SAMPLE_TRACEPARENT,
  SAMPLE_URN,
  sampleBodyWith,
} from "../../../contract/vectors.ts";
import { context } from "../../../fixtures/context.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { bodyOf, type Fixture, headersOf, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore });

const body: Uint8Array = bytes(SAMPLE_BODY);
const QUORUM = { "x-queue-type": "quorum" };
const NUMBERS = Array.from({ length: 20 }, (_, n) => `${n}`);
const NUMBERED = NUMBERS.map((n) => ({ body: bytes(n) }));

/** Takes the numbered messages off the queue, and expects no other. */
async function takeAll({ admin, queue }: Fixture): Promise<string[]> {
  const bodies: string[] = [];
  while (bodies.length < NUMBERS.length) bodies.push(bodyOf(await admin.next(queue)));
  await assert.rejects(admin.take(queue), /it is empty/);
  return bodies;
}

/** The URL of the broker behind a proxy. */
function through({ url }: Fixture, proxy: Proxy): string {
  const address = new URL(url);
  address.port = `${proxy.port}`;
  return address.href;
}

async function behindProxy(work: (proxy: Proxy) => Promise<void>): Promise<void> {
  const proxy = await startProxy(broker().port);
  try {
    await work(proxy);
  } finally {
    await proxy.close();
  }
}

it("a publish that no queue takes fails and says so, where nothing is declared", async (fixture) => {
  const { bq } = fixture.client({}, fixture.transport({ queues: "leave" }));
  await assert.rejects(bq.publish(SAMPLE_URN, {}), (error: BabelQueueError) => {
    assert.equal(error.code, "publish_failed");
    assert.match(error.message, /could not route the message to a queue \(312 NO_ROUTE\)/);
    return true;
  });
  await fixture.admin.declare(fixture.queue);
  await bq.publish(SAMPLE_URN, {});
  assert.equal(await fixture.admin.count(fixture.queue), 1);
});

it("only the unroutable publishes of a batch fail", async (fixture) => {
  const { transport } = await fixture.open({ queues: "leave" });
  const there = fixture.admin.queue();
  await fixture.admin.declare(there);
  const results = await Promise.all(
    Array.from(
      { length: 60 },
      (_, n) => transport.publish(n % 3 === 0 ? "nowhere" : there, [{ body }]),
    ),
  );
  results.forEach(([outcome], n) => {
    assert.equal(outcome!.status, n % 3 === 0 ? "failed" : "confirmed", `publish ${n}`);
  });
  assert.equal(await fixture.admin.count(there), 40);
});

it("a queue that was deleted is declared again by the next publish", async (fixture) => {
  const { bq } = fixture.client();
  await bq.publish(SAMPLE_URN, {});
  await fixture.admin.delete(fixture.queue);
  await bq.publish(SAMPLE_URN, {});
  assert.equal(await fixture.admin.count(fixture.queue), 1);
});

it("a batch for a queue that was deleted keeps its order", async (fixture) => {
  const { transport } = await fixture.open();
  await transport.publish(fixture.queue, [{ body }]);
  await fixture.admin.delete(fixture.queue);
  await transport.publish(fixture.queue, NUMBERED);
  assert.deepEqual(await takeAll(fixture), NUMBERS);
});

it("clients that declare one quorum queue at the same time all publish to it", async (fixture) => {
  const clients = await Promise.all([1, 2, 3].map(() => fixture.open({ arguments: QUORUM })));
  for (let round = 0; round < 15; round++) {
    const queue = fixture.admin.queue();
    const outcomes = await Promise.all(
      clients.map(({ transport }) => transport.publish(queue, [{ body }])),
    );
    assert.deepEqual(outcomes.flat(), clients.map(() => ({ status: "confirmed" })));
    await eventually(async () => await fixture.admin.count(queue) === clients.length);
  }
});

/** Stops or starts the process of a quorum queue. Without it, the queue exists and refuses each message. */
async function setQuorumProcess(queue: string, call: "stop" | "restart"): Promise<void> {
  await broker().ctl("eval", `ra:${call}_server(quorum_queues, {'%2F_${queue}', node()}).`);
}

/** Opens a transport on a quorum queue that has not started. Only the test moves its clock. */
async function beforeStart(fixture: Fixture) {
  await fixture.admin.declare(fixture.queue, QUORUM);
  await setQuorumProcess(fixture.queue, "stop");
  const time = { elapsedMs: 0 };
  const transport = fixture.transport({ arguments: QUORUM });
  await transport.open(context({ clock: { ...systemClock, elapsed: () => time.elapsedMs } }));
  return { transport, time };
}

it("a batch for a quorum queue that is starting waits, and keeps its order", async (fixture) => {
  const { transport } = await beforeStart(fixture);
  const sending = transport.publish(fixture.queue, NUMBERED);
  const other = await transport.publish(fixture.admin.queue(), [{ body }]);
  assert.deepEqual(other, [{ status: "confirmed" }], "another queue does not wait");
  await setQuorumProcess(fixture.queue, "restart");
  assert.deepEqual(await sending, NUMBERS.map(() => ({ status: "confirmed" })));
  assert.deepEqual(await takeAll(fixture), NUMBERS);
});

it("close() ends the publishes that wait for a quorum queue to start", async (fixture) => {
  const { transport } = await beforeStart(fixture);
  const sending = transport.publish(fixture.queue, NUMBERED);
  await transport.publish(fixture.admin.queue(), [{ body }]);
  await transport.close();
  await setQuorumProcess(fixture.queue, "restart");
  const statuses = (await sending).slice(1).map(({ status }) => status);
  assert.deepEqual(new Set(statuses), new Set(["failed"]));
});

it("a publish fails when its quorum queue does not start in ten seconds", async (fixture) => {
  const { transport, time } = await beforeStart(fixture);
  const ticks = setInterval(() => time.elapsedMs += 1_000, 20);
  const [outcome] = await transport.publish(fixture.queue, [{ body }]);
  clearInterval(ticks);
  await setQuorumProcess(fixture.queue, "restart");
  assert.ok(outcome?.status === "failed" && time.elapsedMs >= 10_000);
  assert.match(outcome.error.message, /the broker rejected the message: .* no leader/);
});

it("a publish that the broker refuses fails, and the next one is independent", async (fixture) => {
  await fixture.admin.declare(fixture.queue, { "x-max-length": 1, "x-overflow": "reject-publish" });
  const { bq } = fixture.client();
  await bq.publish(SAMPLE_URN, {});
  await assert.rejects(bq.publish(SAMPLE_URN, {}), { code: "publish_failed", message: /rejected/ });
  await fixture.admin.take(fixture.queue);
  await bq.publish(SAMPLE_URN, {});
});

it("after a message that was not confirmed no further one of the same call is sent", async (fixture) => {
  await fixture.admin.declare(fixture.queue, { "x-max-length": 2, "x-overflow": "reject-publish" });
  const { transport } = await fixture.open({ maxUnconfirmed: 1 });
  const outcomes = await transport.publish(
    fixture.queue,
    Array.from({ length: 5 }, () => ({ body })),
  );
  assert.deepEqual(outcomes.map(({ status }) => status), [
    "confirmed",
    "confirmed",
    "failed",
    "failed",
    "failed",
  ]);
  assert.equal(await fixture.admin.count(fixture.queue), 2);
});

/** The canonical body, that many bytes longer. */
const grown = (by: number): Uint8Array =>
  bytes(sampleBodyWith({ data: `"data":{"id":"${"x".repeat(by)}"}` }));
const MIB = 2 ** 20;

for (
  const [what, maxUnconfirmed, bodies, most] of [
    ["messages", 5, Array(50).fill(body), 5],
    ["bytes", 1_000, Array(9).fill(grown(3 * MIB)), 5],
    ["bytes, where one fills it", 1_000, Array(2).fill(grown(16 * MIB - grown(0).length)), 1],
  ] as const satisfies readonly (readonly [string, number, readonly Uint8Array[], number])[]
) {
  it(`no more is unconfirmed at a time than the window holds: ${what}`, async (fixture) => {
    await behindProxy(async (proxy) => {
      const { transport } = await fixture.open({ url: through(fixture, proxy), maxUnconfirmed });
      // The first body of its size is sent alone.
      await transport.publish(fixture.queue, [{ body: bodies[0] }]);
      const called = new AbortController();
      proxy.stall();
      const sending = transport.publish(
        fixture.queue,
        bodies.map((body) => ({ body })),
        { signal: called.signal },
      );
      await eventually(() => proxy.bufferedBytes >= most * bodies[0].length);
      called.abort();
      const statuses = (await sending).map(({ status }) => status);
      assert.deepEqual(statuses, bodies.map((_, n) => n < most ? "uncertain" : "failed"));
      proxy.resume();
      await eventually(async () => await fixture.admin.count(fixture.queue) === 1 + most);
    });
  });
}

it("a publish whose confirmation was cut off is uncertain, and there once", async (fixture) => {
  await behindProxy(async (proxy) => {
    const { bq } = fixture.client({}, fixture.transport({ url: through(fixture, proxy) }));
    await bq.publish(SAMPLE_URN, { n: 0 });
    const cut = proxy.cutAnswer({
      request: (bytes) => latinText(bytes).includes(fixture.queue),
    });
    await assert.rejects(
      bq.publish(SAMPLE_URN, { n: 1 }, { timeoutMs: 20_000 }),
      PublishUncertainError,
    );
    await cut;
    await eventually(async () => await fixture.admin.count(fixture.queue) === 2);
    await bq.publish(SAMPLE_URN, { n: 2 });
    assert.equal(await fixture.admin.count(fixture.queue), 3);
  });
});

it("a publish waits for a lost connection, and fails when its time is over first", async (fixture) => {
  await behindProxy(async (proxy) => {
    const { bq, seen } = fixture.client({}, fixture.transport({ url: through(fixture, proxy) }));
    await bq.publish(SAMPLE_URN, {});
    proxy.refuse();
    await seen.waitFor("disconnected");
    await assert.rejects(bq.publish(SAMPLE_URN, {}, { timeoutMs: 1_000 }), {
      code: "publish_failed",
    });
    const waiting = bq.publish(SAMPLE_URN, {}, { timeoutMs: 30_000 });
    proxy.resume();
    await waiting;
    assert.equal(await fixture.admin.count(fixture.queue), 2);
  });
});

it("a body that the broker takes for too large fails, and says why", async (fixture) => {
  const { transport } = await fixture.open();
  // The default limit of the broker is 16 MiB.
  const huge = new Uint8Array(16 * MIB + 1);
  const [outcome] = await transport.publish(fixture.queue, [{ body: huge }]);
  assert.equal(outcome!.status, "failed");
  assert.match((outcome as { error: Error }).error.message, /larger|size/);
  const [next] = await transport.publish(fixture.queue, [{ body }]);
  assert.equal(next!.status, "confirmed");
});

it("a URN too long for its property stands in the body alone", async (fixture) => {
  const { transport } = await fixture.open();
  const urn = `urn:babel:${"ü".repeat(130)}`;
  await transport.publish(fixture.queue, [{
    body: bytes(sampleBodyWith({ job: `"job":"${urn}"` })),
  }]);
  const message = await fixture.admin.take(fixture.queue);
  assert.equal(message.properties.type, undefined);
  assert.equal(message.properties.messageId !== undefined, true);
  assert.equal(JSON.parse(bodyOf(message)).job, urn);
});

it("a header with a meaning for the broker is not published", async (fixture) => {
  const other = fixture.admin.queue();
  await fixture.admin.declare(other);
  const { bq } = fixture.client();
  const headers = {
    CC: other,
    BCC: other,
    "x-death": "1",
    "x-delay": "5",
    traceparent: SAMPLE_TRACEPARENT,
  };
  await bq.publish(SAMPLE_URN, {}, { headers });
  const { traceparent, ...contract } = headersOf(await fixture.admin.take(fixture.queue));
  assert.equal(traceparent, SAMPLE_TRACEPARENT);
  assert.deepEqual(Object.keys(contract).sort(), [
    "x-attempts",
    "x-schema-version",
    "x-source-lang",
  ]);
  assert.equal(await fixture.admin.count(other), 0);
});

it("headers that do not fit fail their publish, and no other", async (fixture) => {
  const { transport } = await fixture.open();
  const outcomes = await transport.publish(fixture.queue, [
    { body, headers: { large: "x".repeat(70_000) } },
    { body, headers: { ["n".repeat(300)]: "x" } },
    { body },
  ]);
  assert.deepEqual(outcomes.map(({ status }) => status), ["failed", "failed", "confirmed"]);
  const { error } = outcomes[1] as { error: Error };
  assert.match(error.message, /header name 'n+…' is 300 bytes long, but AMQP allows at most 255/);
});

it("a call may have more messages than a function takes arguments", async (fixture) => {
  const { transport } = await fixture.open();
  const messages = Array.from({ length: 200_000 }, () => ({ body: new Uint8Array() }));
  const called = new AbortController();
  const sending = transport.publish(fixture.queue, messages, { signal: called.signal });
  called.abort();
  assert.equal((await sending).length, messages.length);
});

// Contract: G5.
it("a raw body that is not an envelope has the slots that need none", async (fixture) => {
  const { bq } = fixture.client();
  await bq.publishRaw(fixture.queue, bytes("not json"), {
    headers: { tenant: "7" },
  });
  const { properties } = await fixture.admin.take(fixture.queue);
  assert.deepEqual({ ...properties.headers }, { tenant: "7" });
  assert.equal(properties.appId, "babelqueue");
  assert.equal(properties.contentType, "application/json");
  assert.equal(properties.deliveryMode, 2);
  assert.equal(properties.type, undefined);
  assert.equal(properties.messageId, undefined);
});

it("headers with a reserved name are left out with one warning", async (fixture) => {
  const { transport, events } = await fixture.open();
  const message = {
    body: bytes(SAMPLE_BODY),
    headers: { CC: "other", "x-delay": "5", tenant: "a" },
  };
  await transport.publish(fixture.queue, [message, message]);
  const warnings = events.filter((event) => event.type === "warning");
  assert.deepEqual(warnings.map(({ code }) => code), ["headersDropped"]);
  assert.match(warnings[0]!.message, /: CC, x-delay$/);
});
