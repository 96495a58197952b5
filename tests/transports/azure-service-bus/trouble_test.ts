/**
 * Troubles of the service that must cost no message and no handler: size limits, throttling, late
 * answers, refusals that pass, and duplicate detection.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { NonRetriableError } from "@bq/core";
import { redrive } from "@bq/core/redrive";
import { settleOne } from "@bq/core/testing";
import { type Clock, isTooLargeError, systemClock, type TransportEvent } from "@bq/core/transport";
import { receiveMessages } from "@bq/core/webhook";
import { SAMPLE_BODY, SAMPLE_URN, sampleBodyWith } from "../../contract/vectors.ts";
import { startProxy } from "../../fixtures/brokers/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { type Fixture, numberedMessages, peerTests } from "./fixture.ts";
import { connectionString } from "./peer/mod.ts";

const test = peerTests();

function fail(): never {
  throw new NonRetriableError("broken ".repeat(200));
}

async function proxyOf(fixture: Fixture) {
  const proxy = await startProxy(Number(/:(\d+)/.exec(fixture.url)![1]));
  fixture.onClose(() => proxy.close());
  return { proxy, url: connectionString(proxy.port) };
}

for (const by of ["AMQP", "REST"]) {
  const make = (fixture: Fixture) => by === "REST" ? serviceBusRest(fixture.url) : fixture.make();

  test(`over ${by}, each record of a pushed message has its own id (A4)`, async (fixture) => {
    const { bq } = fixture.clientOn(make(fixture), { deadLetter: true });
    await bq.handle(SAMPLE_URN, fail).publish(SAMPLE_URN, {}, { key: "seven" });
    for (let round = 0; round < 2; round++) {
      const { body, fields } = await fixture.call("take", fixture.queue);
      assert.equal(fields["group_id"], "seven");
      const results = await receiveMessages(bq, [{ body, key: "seven" }]);
      assert.deepEqual(results, [{ status: "deadLettered" }]);
      assert.equal((await redrive(fixture.make(), fixture.dead)).redriven, 1);
    }
    assert.equal((await fixture.bodies()).length, 1);
  }, { duplicateDetection: true });

  test(
    `over ${by}, a pushed message with too large a record is kept unchanged`,
    async (fixture) => {
      const { bq } = fixture.clientOn(make(fixture), { deadLetter: true });
      const huge = sampleBodyWith({ data: `"data":{"pad":"${"x".repeat(2_000)}"}` });
      const results = await receiveMessages(bq.handle(SAMPLE_URN, fail), [{ body: SAMPLE_BODY }, {
        body: huge,
      }]);
      assert.deepEqual(results.map(({ status }) => status), ["deadLettered", "rejected"]);
      assert.deepEqual(await fixture.bodies(fixture.dead), [SAMPLE_BODY]);
    },
    { maxBytes: 1_024 },
  );

  test(`over ${by}, a key reaches a subscription as the session`, async (fixture) => {
    const billing = `${fixture.queue}/Subscriptions/billing`;
    await fixture.call("configure", billing, { sessions: true });
    await fixture.clientOn(make(fixture)).bq.publish(SAMPLE_URN, {}, { key: "seven" });
    assert.equal((await fixture.call("take", billing)).fields["group_id"], "seven");
  }, { topic: true });
}

test("a message that its properties make too large fails alone", async (fixture) => {
  const transport = await fixture.transport();
  const sizes = Array.from({ length: 60 }, (_, n) => 1_024 - 5 * n);
  const outcomes = await transport.publish(
    fixture.queue,
    sizes.map((size) => ({ body: new Uint8Array(size), key: `key-${size}` })),
  );
  const failed = outcomes.filter(({ status }) => status === "failed").length;
  assert.ok(failed > 1 && failed < 40, `${failed} failed`);
  assert.deepEqual(
    outcomes.map(({ status }) => status),
    sizes.map((_, n) => n < failed ? "failed" : "confirmed"),
  );
}, { maxBytes: 1_024 });

test("a transfer that a lowered limit rejects fails as too large, and alone", async (fixture) => {
  const transport = await fixture.transport();
  await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
  // The open link still announces the old limit.
  await fixture.call("configure", fixture.queue, { maxBytes: 1_024 });
  const messages = [10, 2_000, 10].map((size) => ({ body: new Uint8Array(size) }));
  const outcomes = await transport.publish(fixture.queue, messages);
  assert.deepEqual(
    outcomes.map((one) => "error" in one ? [one.status, isTooLargeError(one.error)] : one.status),
    ["confirmed", ["failed", true], "confirmed"],
  );
});

test("a record that is too large becomes the unchanged bytes", async (fixture) => {
  await fixture.store(SAMPLE_BODY);
  const { bq, seen } = fixture.client({ deadLetter: true });
  await bq.handle(SAMPLE_URN, fail).consume({ maxMessages: 1, waitMs: 30_000 });
  assert.deepEqual([await fixture.bodies(), await fixture.bodies(fixture.dead)], [[], [
    SAMPLE_BODY,
  ]]);
  assert.deepEqual(seen.of("warning").map(({ code }) => code), ["tooLarge"]);
}, { maxBytes: 1_024 });

test("a worker warns at its start of a missing dead-letter queue", async (fixture) => {
  const { bq, seen } = fixture.client({ deadLetter: { queue: "missing" } });
  void bq.handle(SAMPLE_URN, () => {}).run();
  await eventually(() => seen.of("warning").some(({ code }) => code === "noDeadLetterQueue"));
});

test("a worker warns at its start if it may not send to its dead-letter queue", async (fixture) => {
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
  const { bq, seen } = fixture.client({ deadLetter: undefined as never });
  await bq.handle(SAMPLE_URN, () => {}).consume({ waitMs: 0 });
  assert.deepEqual(seen.of("warning").map(({ code }) => code), []);
});

for (const sessions of [false, true]) {
  test(`a throttled settle is repeated, sessions: ${sessions}`, async (fixture) => {
    const subscription = await fixture.subscribe(await fixture.transport());
    for (
      const settlement of [{ kind: "ack" }, { kind: "deadLetterNatively", reason: "x" }] as const
    ) {
      await fixture.store(SAMPLE_BODY, { group_id: "one" });
      const [delivery] = await subscription.receive(1, 30_000);
      assert.equal(delivery!.key, "one");
      await fixture.call("configure", fixture.queue, { throttleSettles: 2 });
      assert.equal(await settleOne(subscription, delivery!, settlement), "settled");
    }
    assert.deepEqual([await fixture.bodies(), await fixture.bodies(fixture.subQueue)], [[], [
      SAMPLE_BODY,
    ]]);
  }, { sessions });
}

test("a session is kept while it has messages, at a slow round trip", async (fixture) => {
  await fixture.client().bq.publishMany(numberedMessages(6, 1));
  const { proxy, url } = await proxyOf(fixture);
  const { bq } = fixture.client({}, { url });
  const requests = new Set<number>();
  bq.handle(SAMPLE_URN, async () => {
    proxy.delay(20, 20);
    requests.add((await fixture.call("state", fixture.queue)).sessionRequests);
  });
  assert.equal((await bq.consume({ maxMessages: 6, waitMs: 30_000 })).handled, 6);
  assert.equal(requests.size, 1);
}, { sessions: true });

test("an overdue answer to a drain ends no lock", async (fixture) => {
  const events: string[] = [];
  // The wait for an answer of the service ends at once while `hurry` is set.
  let hurry = false;
  const clock: Clock = {
    ...systemClock,
    sleep: (ms, signal) => systemClock.sleep(hurry && ms === 20_000 ? 0 : ms, signal),
  };
  const emit = ({ type }: TransportEvent) => void events.push(type);
  const subscription = await fixture.subscribe(
    await fixture.opened(fixture.make(), { clock, emit }),
  );
  await fixture.store(SAMPLE_BODY);
  const [first] = await subscription.receive(1, 30_000);
  hurry = true;
  assert.deepEqual(await subscription.receive(1, 0), []);
  await fixture.store(SAMPLE_BODY);
  const [second] = await subscription.receive(1, 30_000);
  for (const delivery of [first!, second!]) {
    assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "settled");
  }
  assert.deepEqual(events, ["connected"]);
}, { lateDrains: true });

test("a refused login that worked before is fatal after two minutes", async (fixture) => {
  let aheadMs = 0;
  const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + aheadMs };
  const allow = (rights: "Listen"[]) => fixture.call("policy", fixture.queue, { key: "k", rights });
  await allow(["Listen"]);
  const transport = fixture.make({ credentials: { username: fixture.queue, password: "k" } });
  const subscription = await fixture.subscribe(await fixture.opened(transport, { clock }));
  await allow([]);
  const detached = assert.rejects(subscription.receive(1, 30_000), { fatal: false });
  await fixture.call("detach", fixture.queue, "amqp:unauthorized-access");
  await detached;
  for (aheadMs of [0, 40_000, 80_000, 120_000]) {
    await assert.rejects(subscription.receive(1, 0), { fatal: aheadMs === 120_000 });
  }
});

test("a key that is refused at each redial is fatal after two minutes", async (fixture) => {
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
  for (aheadMs of [0, 40_000, 80_000, 120_000]) {
    const fatal = aheadMs === 120_000;
    await assert.rejects(subscription.receive(1, 0), { fatal, message: /Cannot log in/ });
  }
});

test("REST repeats a request that got no token or no connection", async (fixture) => {
  await fixture.call("policy", "entra", { rights: ["Send"] });
  const { proxy } = await proxyOf(fixture);
  await proxy.close();
  let [tokens, requests] = [0, 0];
  const getToken = () =>
    tokens++ === 0
      ? Promise.reject(new Error("the identity service is down"))
      : Promise.resolve({ token: "entra", expiresOnTimestamp: Infinity });
  const client = (url: string, init: RequestInit) =>
    fetch(requests++ === 0 ? `http://127.0.0.1:${proxy.port}` : url, init);
  const transport = await fixture.opened(
    serviceBusRest({ url: fixture.url, credentials: { getToken }, client }),
  );
  assert.deepEqual(await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]), [{
    status: "confirmed",
  }]);
  assert.deepEqual([requests, await fixture.bodies()], [2, [SAMPLE_BODY]]);
});

test("a worker whose clock is behind does not overrate its lease", async (fixture) => {
  const clock = { ...systemClock, now: () => Date.now() - 3_000_000 };
  const subscription = await fixture.subscribe(await fixture.opened(fixture.make(), { clock }));
  await fixture.store(SAMPLE_BODY, { message_annotations: { "x-opt-enqueued-time": new Date() } });
  const [delivery] = await subscription.receive(1, 30_000);
  // The lock lasts a minute; the rest is the age of the message.
  assert.ok(delivery!.leaseUntilMs! - clock.now() < 120_000);
});
