/**
 * Tests `transports/pulsar` in operation: an operator's changes to a topic, the policy warnings
 * when a worker starts, closing connections, refused writes and the cost of a metrics scrape.
 *
 * If the broker refuses a retry copy or a dead letter, the original is redelivered (P11, P17). A
 * _snapshot_ subscription receives only as many messages as were ready when it began.
 *
 * @module
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { bodyText, bytes } from "../../../fixtures/bytes.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { snapshotOf } from "../../../fixtures/queue_fixture.ts";
import { backlog, callAdminApi, failSending, nativeText, topicPath } from "../peer.ts";
import { it } from "../shared_broker.ts";
import { assertScrapeCost, withCountingProxy } from "../../../fixtures/scrapes.ts";

const TOPIC_CHANGES = [
  { change: "unloaded, as a load balancer does", method: "PUT", resource: "/unload" },
  { change: "deleted", method: "DELETE", resource: "?force=true" },
];

for (const { change, method, resource } of TOPIC_CHANGES) {
  it(`a worker and a publisher continue after the topic is ${change}`, async (fixture) => {
    const { bq } = fixture.client({}, { keepAliveMs: 2_000 });
    const handled = new Set<unknown>();
    bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n));
    const run = bq.run({ concurrency: 4 });
    await bq.publish(SAMPLE_URN, { n: 1 });
    await fixture.holds(fixture.queue, 0);
    await eventually(() =>
      callAdminApi(fixture.place, method, topicPath(fixture.queue) + resource)
    );
    await eventually(() => bq.publish(SAMPLE_URN, { n: 2 }));
    await eventually(() => handled.has(2), { timeoutMs: 60_000 });
    await bq.close();
    await run;
  });
}

it("a publish to a terminated topic fails, and succeeds when the topic is replaced", async (fixture) => {
  const { bq } = fixture.client();
  await bq.publish(SAMPLE_URN, {});
  await callAdminApi(fixture.place, "POST", `${topicPath(fixture.queue)}/terminate`);
  await assert.rejects(bq.publish(SAMPLE_URN, {}), {
    code: "publish_failed",
    message: /TopicTerminated/,
  });
  await callAdminApi(fixture.place, "DELETE", `${topicPath(fixture.queue)}?force=true`);
  await bq.publish(SAMPLE_URN, {});
});

it("a worker warns once each about a message TTL, a backlog quota that evicts, and compaction", async (fixture) => {
  const warningsOfNewWorker = async (): Promise<string> => {
    const { bq, seen } = fixture.client();
    await bq.consume({ waitMs: 1 });
    return seen.of("warning").filter(({ code }) => code === "retention").map(({ message }) =>
      message
    ).join("\n");
  };
  assert.equal(await warningsOfNewWorker(), "");

  const quota = { limitSize: 1_000_000, limitTime: -1, policy: "consumer_backlog_eviction" };
  const policies = [
    {
      policy: "messageTTL?messageTTL=600",
      value: undefined,
      warning: /have waited 600 s \(message TTL\)/,
    },
    { policy: "backlogQuota", value: quota, warning: /when the backlog quota is reached/ },
    { policy: "compactionThreshold", value: 1_000_000, warning: /is compacted/ },
  ];
  for (const { policy, value, warning } of policies) {
    await callAdminApi(fixture.place, "POST", `${topicPath(fixture.queue)}/${policy}`, value);
    await eventually(async () => assert.match(await warningsOfNewWorker(), warning));
  }

  // A client that subscribes a second time, as after a pause, does not repeat the three warnings.
  const { bq, seen } = fixture.client();
  for (let call = 0; call < 2; call++) await bq.consume({ waitMs: 1 });
  assert.equal(seen.of("warning").filter(({ code }) => code === "retention").length, 3);
});

it("a worker warns if its namespace expires inactive subscriptions", async (fixture) => {
  const namespace = `expiry-${crypto.randomUUID()}`;
  const path = `namespaces/public/${namespace}`;
  await callAdminApi(fixture.place, "PUT", path);
  await callAdminApi(fixture.place, "POST", `${path}/subscriptionExpirationTime`, 5);
  await eventually(async () => {
    const { bq, seen } = fixture.client({}, { namespace });
    await bq.consume({ waitMs: 1 });
    const warning = seen.of("warning").find(({ code }) => code === "retention");
    assert.match(`${warning?.message}`, /after 5 min without a consumer/);
  });
});

it("a worker creates the dead-letter topic's subscription before it writes the first dead letter", async (fixture) => {
  await fixture.send("not json");
  const { bq, seen } = fixture.client({ deadLetter: true });
  await bq.consume({ maxMessages: 1, waitMs: 30_000 });
  const names = await callAdminApi(
    fixture.place,
    "GET",
    `${topicPath(fixture.dead)}/subscriptions`,
  );
  assert.deepEqual(JSON.parse(names), ["babelqueue"]);
  // A worker that finds no subscription after the write also creates it, but with a warning.
  assert.deepEqual(seen.of("warning").filter(({ code }) => code === "noSubscription"), []);
});

it("with receiverQueueSize 0, a busy worker prefetches nothing, so another worker gets the next message", async (fixture) => {
  const busy = await fixture.subscribe(await fixture.transport({ receiverQueueSize: 0 }));
  for (const body of ["1", "2"]) await fixture.send(body);
  assert.deepEqual((await busy.receive(1, 30_000)).map(bodyText), ["1"]);
  const other = await fixture.subscribe(await fixture.transport());
  assert.deepEqual((await other.receive(1, 30_000)).map(bodyText), ["2"]);
});

it("peek() skips acknowledged messages, even if the subscription's name needs URL encoding", async (fixture) => {
  const transport = await fixture.transport({ subscription: "a b:é" });
  const subscription = await fixture.subscribe(transport);
  const bodies = Array.from({ length: 300 }, (_, n) => `${n}`);
  await transport.publish(fixture.queue, bodies.map((body) => ({ body: bytes(body) })));
  const acknowledged = ["0", "2", "3", "5"];
  for (let n = 0; n < 6; n++) {
    const [delivery] = await subscription.receive(1, 30_000);
    if (acknowledged.includes(`${n}`)) await settleOne(subscription, delivery!, { kind: "ack" });
  }
  await eventually(async () => {
    const peeked = await Array.fromAsync(transport.peek(fixture.queue, { max: 1_000 }), bodyText);
    assert.deepEqual(peeked, bodies.filter((body) => !acknowledged.includes(body)));
  });
});

it("close() keeps the consumer open until the WebSocket service has had time to flush its acknowledgements", async (fixture) => {
  await fixture.send(SAMPLE_BODY);
  const clock = fakeClock();
  const subscription = await fixture.subscribe(await fixture.transport({}, { clock }));
  const [delivery] = await subscription.receive(1, 30_000);
  await settleOne(subscription, delivery!, { kind: "ack" });
  let isClosed = false;
  const closing = subscription.close().finally(() => isClosed = true);
  try {
    await eventually(async () => assert.equal(await backlog(fixture.place, fixture.queue), 0));
    const stats = await callAdminApi(fixture.place, "GET", `${topicPath(fixture.queue)}/stats`);
    assert.equal(JSON.parse(stats).subscriptions.babelqueue.consumers.length, 1);
  } finally {
    // `close()` allows 150 ms for a flush. It needs an answer from the real service between its two
    // waits, so advance the clock repeatedly.
    await eventually(async () => {
      await clock.advance(150);
      return isClosed;
    });
    await closing;
  }
});

it("a snapshot's receive() returns nothing, without waiting out its timeout, if another worker has taken the messages", async (fixture) => {
  await fixture.send(SAMPLE_BODY);
  const transport = await fixture.transport();
  const subscription = await snapshotOf(transport, fixture.queue);
  await fixture.take();
  assert.deepEqual(await subscription.receive(1, 3_600_000), []);
});

it("an idle producer closes without a 'disconnected' event, and the next publish opens one", async (fixture) => {
  const { bq, seen } = fixture.client({}, { keepAliveMs: 2_000 });
  await bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY));
  await eventually(async () => {
    const stats = await callAdminApi(fixture.place, "GET", `${topicPath(fixture.queue)}/stats`);
    assert.deepEqual(JSON.parse(stats).publishers, []);
  });
  await bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY));
  assert.deepEqual(seen.of("disconnected"), []);
});

const REFUSED_WRITES = [
  { write: "retry copy", maxAttempts: 99 },
  { write: "dead letter", maxAttempts: 1 },
];

for (const { write, maxAttempts } of REFUSED_WRITES) {
  it(`a refused ${write} is reported, and the broker redelivers the original if it takes no copy`, async (fixture) => {
    await fixture.send(SAMPLE_BODY);
    // The broker refuses a copy as too large, after which the worker tries the dead-letter queue.
    // A refused dead letter is in turn replaced by a copy. So both queues have to refuse writes.
    await fixture.forbidDead();
    await failSending(fixture.place, fixture.queue, true);
    const { bq, seen } = fixture.client({ maxAttempts });
    bq.handle(SAMPLE_URN, () => Promise.reject(new Error("boom")));
    const run = bq.run();
    // The second requeue shows that the original was redelivered.
    await seen.waitFor(() => seen.of("returned").length >= 2);
    await bq.close();
    await run;
    assert.deepEqual(seen.of("retried"), []);
    assert.deepEqual(seen.of("deadLettered"), []);
    assert.equal(nativeText((await fixture.take())[0]!), SAMPLE_BODY);
  });
}

for (const partitions of [0, 3]) {
  for (const subscribed of [true, false]) {
    const topic = `${partitions} partitions and ${subscribed ? "a" : "no"} subscription`;
    it(`a metrics scrape reads no message from a topic with ${topic}`, (fixture) =>
      withCountingProxy(fixture.place.adminUrl, /GET \//g, async (adminUrl, count) => {
        const { place, queue } = fixture;
        if (partitions > 0) {
          await callAdminApi(place, "PUT", `${topicPath(queue)}/partitions`, partitions);
        }
        if (subscribed) await fixture.createSubscription();
        // With "latest", publishing creates no subscription.
        const { bq, seen } = fixture.client({}, { adminUrl, initialPosition: "latest" });
        // The number of admin API requests is a budget, which must not grow with the backlog.
        await assertScrapeCost(bq, queue, { count, requests: subscribed ? 4 : 5 });
        const codes = seen.of("warning").map(({ code }) => code);
        assert.ok(codes.includes("depthLimited"), `the warnings are [${codes}]`);
      }));
  }
}
