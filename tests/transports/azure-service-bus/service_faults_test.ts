/**
 * Tests that size limits, throttling, late replies, temporary refusals and duplicate detection
 * neither lose a message nor interrupt a handler (`transports/azure-service-bus/`).
 *
 * The _peer_ (`peer/`) simulates the service. A _pushed_ message reaches the client through
 * `receiveMessages()`, as from a webhook. A _drain_ asks the service to stop sending the messages
 * that a receive has requested.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { NonRetriableError } from "@bq/core";
import { redrive } from "@bq/core/redrive";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { type Clock, isTooLargeError, systemClock, type TransportEvent } from "@bq/core/transport";
import { receiveMessages } from "@bq/core/webhook";
import { SAMPLE_BODY, SAMPLE_URN, sampleBodyWith } from "../../contract/vectors.ts";
import { startProxy } from "../../fixtures/brokers/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { type Fixture, numberedMessages, peerTests } from "./fixture.ts";
import { connectionString } from "./peer/mod.ts";

const test = peerTests();

/** A handler whose error text of 1,400 characters pushes a dead letter over a 1,024-byte limit. */
function failWithLongError(): never {
  throw new NonRetriableError("broken ".repeat(200));
}

async function startProxyToPeer(fixture: Fixture) {
  const proxy = await startProxy(Number(/:(\d+)/.exec(fixture.url)![1]));
  fixture.onClose(() => proxy.close());
  return { proxy, url: connectionString(proxy.port) };
}

for (const protocol of ["AMQP", "REST"]) {
  const createTransport = (fixture: Fixture) =>
    protocol === "REST" ? serviceBusRest(fixture.url) : fixture.make();

  test(
    `over ${protocol}, duplicate detection does not drop a pushed message that is dead-lettered and redriven twice (A4)`,
    async (fixture) => {
      const { bq } = fixture.clientOn(createTransport(fixture), { deadLetter: true });
      await bq.handle(SAMPLE_URN, failWithLongError).publish(SAMPLE_URN, {}, { key: "seven" });
      // Each dead letter needs its own message id, or the second round would lose the message.
      for (let round = 0; round < 2; round++) {
        const { body, fields } = await fixture.call("take", fixture.queue);
        assert.equal(fields["group_id"], "seven");
        const results = await receiveMessages(bq, [{ body, key: "seven" }]);
        assert.deepEqual(results, [{ status: "deadLettered" }]);
        assert.equal((await redrive(fixture.make(), fixture.dead)).redriven, 1);
      }
      assert.equal((await fixture.bodies()).length, 1);
    },
    { duplicateDetection: true },
  );

  test(
    `over ${protocol}, a pushed message whose dead letter is too large is dead-lettered unchanged, if its body fits`,
    async (fixture) => {
      const { bq } = fixture.clientOn(createTransport(fixture), { deadLetter: true });
      const oversizedBody = sampleBodyWith({ data: `"data":{"pad":"${"x".repeat(2_000)}"}` });
      bq.handle(SAMPLE_URN, failWithLongError);

      const results = await receiveMessages(bq, [{ body: SAMPLE_BODY }, { body: oversizedBody }]);

      assert.deepEqual(results.map(({ status }) => status), ["deadLettered", "rejected"]);
      assert.deepEqual(await fixture.bodies(fixture.dead), [SAMPLE_BODY]);
    },
    { maxBytes: 1_024 },
  );

  test(
    `over ${protocol}, a key published to a topic becomes the session id in its subscription`,
    async (fixture) => {
      const billing = `${fixture.queue}/Subscriptions/billing`;
      await fixture.call("configure", billing, { sessions: true });
      await fixture.clientOn(createTransport(fixture)).bq.publish(SAMPLE_URN, {}, { key: "seven" });
      assert.equal((await fixture.call("take", billing)).fields["group_id"], "seven");
    },
    { topic: true },
  );
}

test(
  "publish() fails only the messages that exceed the size limit together with their properties",
  async (fixture) => {
    const transport = await fixture.transport();
    // The bodies shrink from exactly the limit to 729 bytes, so each would fit without properties.
    const sizes = Array.from({ length: 60 }, (_, n) => 1_024 - 5 * n);
    const outcomes = await transport.publish(
      fixture.queue,
      sizes.map((size) => ({ body: new Uint8Array(size), key: `key-${size}` })),
    );
    const failed = outcomes.filter(({ status }) => status === "failed").length;
    // The bounds are loose, because the exact number depends on the encoded size of the properties.
    assert.ok(failed > 1 && failed < 40, `${failed} of the 60 messages failed`);
    assert.deepEqual(
      outcomes.map(({ status }) => status),
      sizes.map((_, n) => n < failed ? "failed" : "confirmed"),
    );
  },
  { maxBytes: 1_024 },
);

test("if the size limit is lowered on an open link, only the oversized message fails, as too large", async (fixture) => {
  const transport = await fixture.transport();
  await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
  // The open link still announces the old limit.
  await fixture.call("configure", fixture.queue, { maxBytes: 1_024 });
  const messages = [10, 2_000, 10].map((size) => ({ body: new Uint8Array(size) }));
  const outcomes = await transport.publish(fixture.queue, messages);
  assert.deepEqual(outcomes.map(({ status }) => status), ["confirmed", "failed", "confirmed"]);
  const errors = outcomes.flatMap((outcome) => "error" in outcome ? [outcome.error] : []);
  assert.equal(errors.length, 1);
  assert.equal(isTooLargeError(errors[0]!), true, `the message failed with ${errors[0]}`);
});

test(
  "if a dead letter is too large, the worker dead-letters the unchanged body and warns",
  async (fixture) => {
    await fixture.store(SAMPLE_BODY);
    const { bq, seen } = fixture.client({ deadLetter: true });
    await bq.handle(SAMPLE_URN, failWithLongError).consume({ maxMessages: 1, waitMs: 30_000 });
    assert.deepEqual(await fixture.bodies(), []);
    assert.deepEqual(await fixture.bodies(fixture.dead), [SAMPLE_BODY]);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["tooLarge"]);
  },
  { maxBytes: 1_024 },
);

test("a worker warns at startup if its dead-letter queue does not exist", async (fixture) => {
  const { bq, seen } = fixture.client({ deadLetter: { queue: "missing" } });
  void bq.handle(SAMPLE_URN, () => {}).run();
  await eventually(() => seen.of("warning").some(({ code }) => code === "noDeadLetterQueue"));
});

test("a worker warns at startup if it may not send to its dead-letter queue", async (fixture) => {
  const { queue, url } = fixture;
  const deadLetter = `failed-${queue}`;
  await fixture.call("configure", deadLetter, {});
  await fixture.call("policy", queue, { key: "key", rights: ["Send", "Listen"], entity: queue });
  const { bq, seen } = fixture.client({ deadLetter }, {
    url: `${url};EntityPath=${queue}`,
    credentials: { username: queue, password: "key" },
  });
  void bq.handle(SAMPLE_URN, () => {}).run();
  const warning = () => seen.of("warning").find(({ code }) => code === "noDeadLetterQueue");
  await eventually(() => warning() !== undefined);
  assert.match(warning()!.message, /is not allowed to send to the dead-letter queue 'failed-/);
});

test("a worker without deadLetter does not warn that messages are dropped", async (fixture) => {
  // Nothing is dropped, because failed messages go to the service's built-in dead-letter queue.
  const { bq, seen } = fixture.client({ deadLetter: undefined as never });
  await bq.handle(SAMPLE_URN, () => {}).consume({ waitMs: 0 });
  assert.deepEqual(seen.of("warning").map(({ code }) => code), []);
});

for (const sessions of [false, true]) {
  test(
    `a throttled ack or deadLetterNatively is retried until it succeeds, sessions: ${sessions}`,
    async (fixture) => {
      const subscription = await fixture.subscribe(await fixture.transport());
      for (
        const settlement of [{ kind: "ack" }, { kind: "deadLetterNatively", reason: "x" }] as const
      ) {
        await fixture.store(SAMPLE_BODY, { group_id: "one" });
        const [delivery] = await subscription.receive(1, 30_000);
        assert.equal(delivery!.key, "one");
        await fixture.call("configure", fixture.queue, { throttleSettles: 2 });
        const result = await settleOne(subscription, delivery!, settlement);
        assert.equal(result, "settled", `a throttled '${settlement.kind}' was ${result}`);
      }
      assert.deepEqual(await fixture.bodies(), []);
      assert.deepEqual(await fixture.bodies(fixture.subQueue), [SAMPLE_BODY]);
    },
    { sessions },
  );
}

test(
  "a worker keeps a session that still has messages, even if round trips are slow",
  async (fixture) => {
    await fixture.client().bq.publishMany(numberedMessages(6, 1));
    const { proxy, url } = await startProxyToPeer(fixture);
    const { bq } = fixture.client({}, { url });
    const sessionRequestCounts = new Set<number>();
    bq.handle(SAMPLE_URN, async () => {
      // The added latency exceeds the 25 ms idle timeout in `receiving/sessions.ts`.
      proxy.delay(20, 20);
      sessionRequestCounts.add((await fixture.call("state", fixture.queue)).sessionRequests);
    });
    assert.equal((await bq.consume({ maxMessages: 6, waitMs: 30_000 })).handled, 6);
    // The count would rise between handlers if the worker had to request the session again.
    assert.equal(
      sessionRequestCounts.size,
      1,
      `the handlers saw the request counts ${[...sessionRequestCounts]}`,
    );
  },
  { sessions: true },
);

test("a drain that times out loses neither the locks nor the connection", async (fixture) => {
  const events: string[] = [];
  // While `skipsReplyWait` is set, the 20 s timeout for the service's reply expires immediately.
  let skipsReplyWait = false;
  const clock: Clock = {
    ...systemClock,
    sleep: (ms, signal) => systemClock.sleep(skipsReplyWait && ms === 20_000 ? 0 : ms, signal),
  };
  const emit = ({ type }: TransportEvent) => void events.push(type);
  const subscription = await fixture.subscribe(
    await fixture.opened(fixture.make(), { clock, emit }),
  );
  await fixture.store(SAMPLE_BODY);
  const [first] = await subscription.receive(1, 30_000);

  // An empty receive finishes with a drain, to which the peer never replies.
  skipsReplyWait = true;
  assert.deepEqual(await subscription.receive(1, 0), []);
  await fixture.store(SAMPLE_BODY);
  const [second] = await subscription.receive(1, 30_000);
  for (const delivery of [first!, second!]) {
    assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "settled");
  }
  assert.deepEqual(events, ["connected"]);
}, { lateDrains: true });

test("if the Listen right is revoked, receive() errors become fatal only after two minutes", async (fixture) => {
  let aheadMs = 0;
  const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + aheadMs };
  const setRights = (rights: "Listen"[]) =>
    fixture.call("policy", fixture.queue, { key: "k", rights });
  await setRights(["Listen"]);
  const transport = fixture.make({ credentials: { username: fixture.queue, password: "k" } });
  const subscription = await fixture.subscribe(await fixture.opened(transport, { clock }));

  await setRights([]);
  const detached = assert.rejects(subscription.receive(1, 30_000), { fatal: false });
  await fixture.call("detach", fixture.queue, "amqp:unauthorized-access");
  await detached;

  for (const elapsedMs of [0, 40_000, 80_000, 120_000]) {
    aheadMs = elapsedMs;
    const fatal = elapsedMs === 120_000;
    await assert.rejects(
      subscription.receive(1, 0),
      { fatal },
      `after ${elapsedMs} ms, expected an error with fatal: ${fatal}`,
    );
  }
});

test("if every reconnect is refused for its key, receive() errors become fatal only after two minutes", async (fixture) => {
  let aheadMs = 0;
  const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + aheadMs };
  const setKey = (key: string) =>
    fixture.call("policy", fixture.queue, { key, rights: ["Listen"] });
  await setKey("k");
  const transport = fixture.make({ credentials: { username: fixture.queue, password: "k" } });
  const subscription = await fixture.subscribe(await fixture.opened(transport, { clock }));

  await setKey("rotated");
  const closed = assert.rejects(subscription.receive(1, 30_000), { fatal: false });
  await fixture.call("closeConnections");
  await closed;

  for (const elapsedMs of [0, 40_000, 80_000, 120_000]) {
    aheadMs = elapsedMs;
    const fatal = elapsedMs === 120_000;
    await assert.rejects(
      subscription.receive(1, 0),
      { fatal, message: /Cannot log in/ },
      `after ${elapsedMs} ms, expected a login error with fatal: ${fatal}`,
    );
  }
});

test("REST retries a publish after getToken() fails, and after the connection is refused", async (fixture) => {
  await fixture.call("policy", "entra", { rights: ["Send"] });
  // The closed proxy provides a port that refuses connections.
  const { proxy } = await startProxyToPeer(fixture);
  await proxy.close();
  let tokenRequests = 0;
  const getToken = () => {
    tokenRequests++;
    if (tokenRequests === 1) return Promise.reject(new Error("the identity service is down"));
    return Promise.resolve({ token: "entra", expiresOnTimestamp: Infinity });
  };
  let httpRequests = 0;
  const client = (url: string, init: RequestInit) => {
    httpRequests++;
    return fetch(httpRequests === 1 ? `http://127.0.0.1:${proxy.port}` : url, init);
  };
  const transport = await fixture.opened(
    serviceBusRest({ url: fixture.url, credentials: { getToken }, client }),
  );

  const outcomes = await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);

  assert.deepEqual(outcomes, [{ status: "confirmed" }]);
  assert.equal(httpRequests, 2);
  assert.deepEqual(await fixture.bodies(), [SAMPLE_BODY]);
});

test("a lease is not overestimated if the local clock is 50 minutes behind", async (fixture) => {
  const clock = { ...systemClock, now: () => Date.now() - 3_000_000 };
  const subscription = await fixture.subscribe(await fixture.opened(fixture.make(), { clock }));
  await fixture.store(SAMPLE_BODY, { message_annotations: { "x-opt-enqueued-time": new Date() } });
  const [delivery] = await subscription.receive(1, 30_000);
  // The lock lasts 60 s. The other 60 s are a margin for the message's age, because the transport
  // estimates the clock's lag from the enqueue time.
  const leaseMs = delivery!.leaseUntilMs! - clock.now();
  assert.ok(leaseMs < 120_000, `the lease lasts ${leaseMs} ms`);
});
