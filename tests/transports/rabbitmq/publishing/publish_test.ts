/**
 * Tests publishing with confirms (`transports/rabbitmq/publisher.ts`).
 *
 * A publish is _confirmed_, _failed_, or _uncertain_ if the broker may have the message. A new
 * quorum queue is _starting_ until it has a leader, and refuses all messages meanwhile.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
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
const NUMBERED_MESSAGES = NUMBERS.map((n) => ({ body: bytes(n) }));

/** Takes as many bodies as there are `NUMBERS`, and asserts that the queue is then empty. */
async function takeNumberedAndAssertEmpty({ admin, queue }: Fixture): Promise<string[]> {
  const bodies: string[] = [];
  while (bodies.length < NUMBERS.length) bodies.push(bodyOf(await admin.next(queue)));
  await assert.rejects(admin.take(queue), /it is empty/);
  return bodies;
}

/** The URL of the broker behind a proxy. */
function proxiedUrl({ url }: Fixture, proxy: Proxy): string {
  const address = new URL(url);
  address.port = `${proxy.port}`;
  return address.href;
}

async function withProxy(work: (proxy: Proxy) => Promise<void>): Promise<void> {
  const proxy = await startProxy(broker().port);
  try {
    await work(proxy);
  } finally {
    await proxy.close();
  }
}

it("with queues: 'leave', publish() fails with NO_ROUTE until the queue exists", async (fixture) => {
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

it("among concurrent publishes, only the unroutable ones fail", async (fixture) => {
  const { transport } = await fixture.open({ queues: "leave" });
  const existingQueue = fixture.admin.queue();
  await fixture.admin.declare(existingQueue);
  const results = await Promise.all(
    Array.from(
      { length: 60 },
      (_, n) => transport.publish(n % 3 === 0 ? "nowhere" : existingQueue, [{ body }]),
    ),
  );
  results.forEach(([outcome], n) => {
    assert.equal(
      outcome!.status,
      n % 3 === 0 ? "failed" : "confirmed",
      `publish ${n} is ${outcome!.status}`,
    );
  });
  // Every third of the 60 publishes was unroutable.
  assert.equal(await fixture.admin.count(existingQueue), 40);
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
  await transport.publish(fixture.queue, NUMBERED_MESSAGES);
  assert.deepEqual(await takeNumberedAndAssertEmpty(fixture), NUMBERS);
});

it("clients that declare one quorum queue at the same time all publish to it", async (fixture) => {
  const clients = await Promise.all([1, 2, 3].map(() => fixture.open({ arguments: QUORUM })));
  for (let round = 0; round < 15; round++) {
    const queue = fixture.admin.queue();
    const outcomes = await Promise.all(
      clients.map(({ transport }) => transport.publish(queue, [{ body }])),
    );
    assert.deepEqual(
      outcomes.flat(),
      clients.map(() => ({ status: "confirmed" })),
      `round ${round}: ${inspect(outcomes.flat())}`,
    );
    await eventually(async () => assert.equal(await fixture.admin.count(queue), clients.length));
  }
});

/** Stops or restarts a quorum queue's process. A stopped queue exists, but refuses messages. */
async function setQuorumProcess(queue: string, call: "stop" | "restart"): Promise<void> {
  await broker().ctl("eval", `ra:${call}_server(quorum_queues, {'%2F_${queue}', node()}).`);
}

/** Opens a transport on a quorum queue that has not started. Only the test moves its clock. */
async function openOnStartingQueue(fixture: Fixture) {
  await fixture.admin.declare(fixture.queue, QUORUM);
  await setQuorumProcess(fixture.queue, "stop");
  const time = { elapsedMs: 0 };
  const transport = fixture.transport({ arguments: QUORUM });
  await transport.open(context({ clock: { ...systemClock, elapsed: () => time.elapsedMs } }));
  return { transport, time };
}

it("a batch for a quorum queue that is starting waits, and keeps its order", async (fixture) => {
  const { transport } = await openOnStartingQueue(fixture);
  const sending = transport.publish(fixture.queue, NUMBERED_MESSAGES);
  // A publish to another queue does not have to wait.
  const other = await transport.publish(fixture.admin.queue(), [{ body }]);
  assert.deepEqual(other, [{ status: "confirmed" }]);
  await setQuorumProcess(fixture.queue, "restart");
  assert.deepEqual(await sending, NUMBERS.map(() => ({ status: "confirmed" })));
  assert.deepEqual(await takeNumberedAndAssertEmpty(fixture), NUMBERS);
});

it("close() fails the publishes that are waiting for a quorum queue to start", async (fixture) => {
  const { transport } = await openOnStartingQueue(fixture);
  const sending = transport.publish(fixture.queue, NUMBERED_MESSAGES);
  await transport.publish(fixture.admin.queue(), [{ body }]);
  await transport.close();
  await setQuorumProcess(fixture.queue, "restart");
  // Only the first message was ever sent, so it may be uncertain.
  const statuses = (await sending).slice(1).map(({ status }) => status);
  assert.deepEqual(new Set(statuses), new Set(["failed"]));
});

it("a publish fails when its quorum queue does not start in ten seconds", async (fixture) => {
  const { transport, time } = await openOnStartingQueue(fixture);
  const ticks = setInterval(() => time.elapsedMs += 1_000, 20);
  const [outcome] = await transport.publish(fixture.queue, [{ body }]);
  clearInterval(ticks);
  await setQuorumProcess(fixture.queue, "restart");
  assert.ok(outcome?.status === "failed", `the publish is ${outcome?.status}`);
  assert.ok(time.elapsedMs >= 10_000, `the publish failed after only ${time.elapsedMs} ms`);
  assert.match(outcome.error.message, /the broker rejected the message: .* no leader/);
});

it("publish() fails on a full queue, and succeeds again once there is room", async (fixture) => {
  await fixture.admin.declare(fixture.queue, { "x-max-length": 1, "x-overflow": "reject-publish" });
  const { bq } = fixture.client();
  await bq.publish(SAMPLE_URN, {});
  await assert.rejects(bq.publish(SAMPLE_URN, {}), { code: "publish_failed", message: /rejected/ });
  await fixture.admin.take(fixture.queue);
  await bq.publish(SAMPLE_URN, {});
});

it("after the broker rejects a message, the rest of its batch fails without being sent", async (fixture) => {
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
  // An unsent message shares the rejected message's error. A sent message would have its own.
  const errors = outcomes.flatMap((outcome) => outcome.status === "failed" ? [outcome.error] : []);
  assert.equal(new Set(errors).size, 1);
  assert.equal(await fixture.admin.count(fixture.queue), 2);
});

/** Returns a sample body whose data has this many bytes of padding. */
const paddedBody = (padding: number): Uint8Array =>
  bytes(sampleBodyWith({ data: `"data":{"id":"${"x".repeat(padding)}"}` }));
const MIB = 2 ** 20;

for (
  const { what, maxUnconfirmed, bodies, sentCount } of [
    {
      what: "'maxUnconfirmed' messages are unconfirmed",
      maxUnconfirmed: 5,
      bodies: Array(50).fill(body),
      sentCount: 5,
    },
    {
      what: "another 3 MiB body would exceed 16 MiB of unconfirmed data",
      maxUnconfirmed: 1_000,
      bodies: Array(9).fill(paddedBody(3 * MIB)),
      sentCount: 5,
    },
    {
      what: "a single body of 16 MiB is unconfirmed",
      maxUnconfirmed: 1_000,
      bodies: Array(2).fill(paddedBody(16 * MIB - paddedBody(0).length)),
      sentCount: 1,
    },
  ]
) {
  it(`publish() stops sending while ${what}`, async (fixture) => {
    await withProxy(async (proxy) => {
      const { transport } = await fixture.open({ url: proxiedUrl(fixture, proxy), maxUnconfirmed });
      // A large body is sent alone until the broker has accepted one of its size.
      await transport.publish(fixture.queue, [{ body: bodies[0] }]);

      // No confirm arrives. At the abort, sent messages are uncertain, and unsent ones fail.
      const controller = new AbortController();
      proxy.stall();
      const sending = transport.publish(
        fixture.queue,
        bodies.map((body) => ({ body })),
        { signal: controller.signal },
      );
      await eventually(() => proxy.bufferedBytes >= sentCount * bodies[0].length);
      controller.abort();
      const statuses = (await sending).map(({ status }) => status);
      assert.deepEqual(statuses, bodies.map((_, n) => n < sentCount ? "uncertain" : "failed"));
      proxy.resume();
      await eventually(async () =>
        assert.equal(await fixture.admin.count(fixture.queue), 1 + sentCount)
      );
    });
  });
}

it("a publish whose confirm is lost is uncertain, and its message is stored once", async (fixture) => {
  await withProxy(async (proxy) => {
    const { bq } = fixture.client({}, fixture.transport({ url: proxiedUrl(fixture, proxy) }));
    await bq.publish(SAMPLE_URN, { n: 0 });
    const cut = proxy.cutAnswer({
      request: (bytes) => latinText(bytes).includes(fixture.queue),
    });
    await assert.rejects(
      bq.publish(SAMPLE_URN, { n: 1 }, { timeoutMs: 20_000 }),
      PublishUncertainError,
    );
    await cut;
    await eventually(async () => assert.equal(await fixture.admin.count(fixture.queue), 2));
    await bq.publish(SAMPLE_URN, { n: 2 });
    assert.equal(await fixture.admin.count(fixture.queue), 3);
  });
});

it("during an outage, publish() waits for the reconnect, or fails if it times out first", async (fixture) => {
  await withProxy(async (proxy) => {
    const { bq, seen } = fixture.client({}, fixture.transport({ url: proxiedUrl(fixture, proxy) }));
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

it("a body over the broker's size limit fails with the reason, and the next publish succeeds", async (fixture) => {
  const { transport } = await fixture.open();
  // The default limit of the broker is 16 MiB.
  const huge = new Uint8Array(16 * MIB + 1);
  const [outcome] = await transport.publish(fixture.queue, [{ body: huge }]);
  assert.equal(outcome!.status, "failed");
  assert.match((outcome as { error: Error }).error.message, /larger|size/);
  const [next] = await transport.publish(fixture.queue, [{ body }]);
  assert.equal(next!.status, "confirmed");
});

it("a URN that is too long for the 'type' property is sent only in the body", async (fixture) => {
  const { transport } = await fixture.open();
  // Each "ü" takes two bytes, so the URN exceeds the 255 bytes of an AMQP short string.
  const urn = `urn:babel:${"ü".repeat(130)}`;
  await transport.publish(fixture.queue, [{
    body: bytes(sampleBodyWith({ job: `"job":"${urn}"` })),
  }]);
  const message = await fixture.admin.take(fixture.queue);
  assert.equal(message.properties.type, undefined);
  assert.notEqual(message.properties.messageId, undefined);
  assert.equal(JSON.parse(bodyOf(message)).job, urn);
});

it("publish() omits the CC, BCC, x-death and x-delay headers, which the broker would act on", async (fixture) => {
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
  const { traceparent, ...otherHeaders } = headersOf(await fixture.admin.take(fixture.queue));
  assert.equal(traceparent, SAMPLE_TRACEPARENT);
  assert.deepEqual(Object.keys(otherHeaders).sort(), [
    "x-attempts",
    "x-schema-version",
    "x-source-lang",
  ]);
  assert.equal(await fixture.admin.count(other), 0);
});

it("an oversized header value or name fails only its own message, and not the rest of the batch", async (fixture) => {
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

it("publish() returns an outcome for each of 200,000 messages, too many to spread as arguments", async (fixture) => {
  const { transport } = await fixture.open();
  const messages = Array.from({ length: 200_000 }, () => ({ body: new Uint8Array() }));
  const controller = new AbortController();
  const sending = transport.publish(fixture.queue, messages, { signal: controller.signal });
  controller.abort();
  assert.equal((await sending).length, messages.length);
});

// Contract: G5.
it("publishRaw() of a non-envelope sets the constant properties, but no type or messageId", async (fixture) => {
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
