/**
 * Tests how a topic's subscriptions, partitions, limits and policies affect publishing and
 * receiving (`publisher.ts` and `subscription.ts` in `transports/pulsar`).
 *
 * A retry is a _copy_ on the same topic, which every subscription receives. Its property
 * `bq-copy-for` names the topic and subscription that it is for, so that others skip it (P11a).
 *
 * `programs/native.ts` also runs these tests with the native client.
 *
 * @module
 */

import { refusalOf } from "@bq/core/transport";
import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { pulsar } from "@bq/pulsar";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { bodyText, bytes } from "../../../fixtures/bytes.ts";
import { context } from "../../../fixtures/context.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { assertRetriesInWorker } from "../../full_queue.ts";
import type { Fixture } from "../fixture.ts";
import { backlog, callAdminApi, nativeText, sendFrame, topicPath } from "../peer.ts";
import { it } from "../shared_broker.ts";

/** The long message makes a dead-letter record much larger than the original body. */
const failWithLongError = (): Promise<never> => Promise.reject(new Error("x".repeat(900)));

/** Creates a topic in a new namespace, and returns the topic's full name and admin API path. */
async function createTopicWithPolicies(
  { place, queue: namespace }: Fixture,
  policies: Readonly<Record<string, unknown>>,
): Promise<{ queue: string; path: string }> {
  await callAdminApi(place, "PUT", `namespaces/public/${namespace}`, policies);
  const path = `persistent/public/${namespace}/orders`;
  await callAdminApi(place, "PUT", path);
  await callAdminApi(place, "PUT", `${path}/subscription/babelqueue`);
  return { queue: `persistent://public/${namespace}/orders`, path };
}

/** The broker applies a backlog quota a moment late, and checks it only for a new producer. */
async function waitUntilPublishFails(fixture: Fixture, queue: string): Promise<void> {
  await eventually(() => {
    const probe = fixture.client({ queue }).bq;
    return probe.publish(SAMPLE_URN, {}).then(() => false, () => true).finally(() => probe.close());
  });
}

it("a retry runs only in the subscription that failed", async (fixture) => {
  const runs = { a: 0, b: 0, healthy: 0 };
  const names = ["a", "b", "healthy"] as const;
  for (const name of names) await fixture.createSubscription(name);
  await fixture.send(SAMPLE_BODY);
  const workers = names.map((subscription) => {
    const { bq } = fixture.client({ maxAttempts: 3, retry: { baseMs: 0 } }, { subscription });
    bq.handle(SAMPLE_URN, async () => {
      runs[subscription]++;
      if (subscription !== "healthy") await failWithLongError();
    });
    return { bq, run: bq.run() };
  });
  await eventually(() => runs.a >= 3 && runs.b >= 3);
  for (const name of names) {
    await eventually(async () => await backlog(fixture.place, fixture.queue, name) === 0);
  }
  await Promise.all(workers.flatMap(({ bq, run }) => [bq.close(), run]));
  assert.deepEqual(runs, { a: 3, b: 3, healthy: 1 });
  const [record] = await fixture.take(fixture.dead);
  assert.match(record!.properties["bq-copy-for"]!, new RegExp(`/${fixture.queue}/[ab]$`));
});

it("a message whose bq-copy-for names another topic is delivered", async (fixture) => {
  await fixture.send(SAMPLE_BODY, {
    properties: { "bq-copy-for": "persistent://public/default/x/other" },
  });
  const subscription = await fixture.subscribe(await fixture.transport());
  assert.deepEqual((await subscription.receive(1, 30_000)).map(bodyText), [SAMPLE_BODY]);
});

it("messages without a key are spread evenly over the partitions", async (fixture) => {
  await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
  await fixture.createSubscription();
  await (await fixture.transport()).publish(
    fixture.queue,
    Array(9).fill({ body: bytes(SAMPLE_BODY) }),
  );
  for (const index of [0, 1, 2]) {
    const count = await backlog(fixture.place, `${fixture.queue}-partition-${index}`);
    assert.equal(count, 3, `partition ${index} has ${count} of the 9 messages`);
  }
});

it("a publish to a topic without a subscription warns once", async (fixture) => {
  /** Publishes twice with a new client, and returns the number of warnings. */
  const countWarnings = async ({ awaitsWarning }: { awaitsWarning: boolean }): Promise<number> => {
    const { bq, seen } = fixture.client();
    const count = (): number =>
      seen.of("warning").filter(({ code }) => code === "noSubscription").length;
    await bq.publish(SAMPLE_URN, {});
    if (awaitsWarning) await eventually(() => count() > 0);
    await bq.publish(SAMPLE_URN, {});
    await bq.close();
    return count();
  };
  assert.equal(await countWarnings({ awaitsWarning: true }), 1);
  // The first client has created the subscription.
  assert.equal(await countWarnings({ awaitsWarning: false }), 0);
});

it("publish() rejects with the reason if the topic requires a schema", async (fixture) => {
  const { queue } = await createTopicWithPolicies(fixture, { schema_validation_enforced: true });
  const schema = { type: "STRING", schema: "", properties: {} };
  await callAdminApi(
    fixture.place,
    "POST",
    `schemas/public/${fixture.queue}/orders/schema`,
    schema,
  );
  const { bq } = fixture.client({ queue });
  await assert.rejects(bq.publish(SAMPLE_URN, {}, { timeoutMs: 600_000 }), /requires a schema/);
});

it("publish() rejects with the reason while the backlog quota is exceeded, and succeeds once it is lifted", async (fixture) => {
  const { queue } = await createTopicWithPolicies(fixture, {});
  const filler = fixture.client({ queue }).bq;
  for (let n = 0; n < 3; n++) await filler.publish(SAMPLE_URN, { text: "x".repeat(1_000) });
  await filler.close();
  const quota = `namespaces/public/${fixture.queue}/backlogQuota`;
  const policy = { limitSize: 1_000, limitTime: -1, policy: "producer_exception" };
  await callAdminApi(fixture.place, "POST", quota, policy);
  await waitUntilPublishFails(fixture, queue);
  const { bq } = fixture.client({ queue });
  await assert.rejects(bq.publish(SAMPLE_URN, {}, { timeoutMs: 600_000 }), (error: Error) => {
    assert.match(error.message, /backlog quota .* exceeded/);
    assert.equal(refusalOf(error), "full");
    return true;
  });

  await callAdminApi(fixture.place, "DELETE", quota);
  await eventually(() => bq.publish(SAMPLE_URN, {}), { timeoutMs: 60_000 });
});

it("a message is retried inside the worker if it keeps its own topic over the backlog quota", async (fixture) => {
  const { queue } = await createTopicWithPolicies(fixture, {});
  const filler = fixture.client({ queue }).bq;
  await filler.publish(SAMPLE_URN, { text: "x".repeat(3_000) }).finally(() => filler.close());
  const policy = { limitSize: 1_000, limitTime: -1, policy: "producer_exception" };
  await callAdminApi(
    fixture.place,
    "POST",
    `namespaces/public/${fixture.queue}/backlogQuota`,
    policy,
  );
  await waitUntilPublishFails(fixture, queue);
  await assertRetriesInWorker(pulsar(fixture.address), queue, /backlog quota/);
});

it("a new client's publish() rejects with the reason if the topic is terminated", async (fixture) => {
  await fixture.send(SAMPLE_BODY);
  await callAdminApi(fixture.place, "POST", `${topicPath(fixture.queue)}/terminate`);
  await assert.rejects(
    fixture.client().bq.publish(SAMPLE_URN, {}, { timeoutMs: 600_000 }),
    /is terminated/,
  );
});

it("if a dead-letter record exceeds the topic's maxMessageSize, the original body is dead-lettered instead", async (fixture) => {
  await callAdminApi(fixture.place, "PUT", topicPath(fixture.dead));
  await callAdminApi(fixture.place, "POST", `${topicPath(fixture.dead)}/maxMessageSize`, 900);
  // The broker applies the policy a moment later. The probe is never due.
  const probe = { payload: "x".repeat(2_000), deliverAfterMs: 3_600_000 };
  await eventually(() =>
    sendFrame(fixture.place, fixture.dead, probe).then(() => false, () => true)
  );

  await fixture.send(SAMPLE_BODY, { key: "k" });
  const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1 });
  bq.handle(SAMPLE_URN, failWithLongError);
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 30_000 })).deadLettered, 1);
  assert.equal(seen.of("warning").filter(({ code }) => code === "tooLarge").length, 1);
  const [record] = await fixture.take(fixture.dead);
  assert.equal(nativeText(record!), SAMPLE_BODY);
  assert.equal(record!.key, "k");
  // Further properties would make the dead letter larger than the original message.
  assert.equal(record!.properties["bq-trace-id"], undefined);
  await fixture.holds(fixture.queue, 0);
});

it("if a dead-letter record exceeds the client's size limit, the original body is dead-lettered instead", async (fixture) => {
  const transport = await fixture.transport();
  // Publish the largest body that fits, to within 256 bytes. The broker limits the native client to
  // 1 MiB. A WebSocket frame of 1 MiB carries only three quarters of that, because of Base64.
  const bodyOf = (length: number): string =>
    SAMPLE_BODY.replace('"id":7', `"id":"${"x".repeat(length)}"`);
  let length = "client" in fixture.address ? 1_048_576 : 786_432;
  const publish = () => transport.publish(fixture.queue, [{ body: bytes(bodyOf(length)) }]);
  let outcomes = await publish();
  while (outcomes[0]!.status === "failed") {
    length -= 256;
    outcomes = await publish();
  }

  const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1 });
  bq.handle(SAMPLE_URN, failWithLongError);
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 30_000 })).deadLettered, 1);
  assert.equal(seen.of("warning").filter(({ code }) => code === "tooLarge").length, 1);
  const deadBody = nativeText((await fixture.take(fixture.dead))[0]!);
  // `assert.equal` would print both bodies on failure.
  assert.ok(
    deadBody === bodyOf(length),
    `the body differs: sent ${bodyOf(length).length} bytes, dead-lettered ${deadBody.length}`,
  );
});

it("the broker's deduplication drops no retry copy or dead letter, and redrive() keeps each key", async (fixture) => {
  const { queue, path } = await createTopicWithPolicies(fixture, { deduplicationEnabled: true });
  const { bq } = fixture.client({ queue, deadLetter: true, maxAttempts: 2 });
  const transport = await fixture.transport();
  await transport.publish(queue, ["a", "b"].map((key) => ({ body: bytes(SAMPLE_BODY), key })));
  bq.handle(SAMPLE_URN, failWithLongError);
  // Each of the two messages is delivered twice.
  assert.equal((await bq.consume({ maxMessages: 4, waitMs: 30_000 })).deadLettered, 2);
  await fixture.createSubscription();
  await redrive(bq, `${queue}.dlq`, { toQueue: fixture.queue });
  assert.deepEqual((await fixture.take(fixture.queue, 2)).map(({ key }) => key).sort(), ["a", "b"]);
  assert.equal(
    await callAdminApi(fixture.place, "GET", `${path}/deduplicationEnabled?applied=true`),
    "true",
  );
});

it("a consumer at its limit of unacknowledged messages keeps its connection", async (fixture) => {
  const { queue, path } = await createTopicWithPolicies(fixture, {
    max_unacked_messages_per_consumer: 2,
  });
  const transport = await fixture.transport({ keepAliveMs: 1_500 });
  await transport.publish(queue, Array(6).fill({ body: bytes(SAMPLE_BODY) }));
  const lost: Error[] = [];
  const subscription = await transport.subscribe(queue, {
    prefetch: 6,
    receiving: new AbortController().signal,
    lost: (_, cause) => void lost.push(cause),
  });
  const unsettled = [...await subscription.receive(1, 30_000)];
  // The stall check runs three times per `keepAliveMs`, so these 2.4 s cover four checks.
  for (let n = 0; n < 8; n++) unsettled.push(...await subscription.receive(1, 300));
  const { subscriptions } = JSON.parse(await callAdminApi(fixture.place, "GET", `${path}/stats`));
  assert.equal(subscriptions.babelqueue.consumers[0].blockedConsumerOnUnackedMsgs, true);

  for (let settled = 0; settled < 6; settled++) {
    const delivery = unsettled.shift() ?? (await subscription.receive(1, 30_000))[0]!;
    assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "settled");
  }
  assert.deepEqual(lost, []);
});

it("a missing topic never becomes a fatal error if subscribe() has succeeded on it before", async (fixture) => {
  const autoTopicCreationOverride = { allowAutoTopicCreation: false };
  const { queue, path } = await createTopicWithPolicies(fixture, { autoTopicCreationOverride });
  const { clock } = context();
  let aheadMs = 0;
  const transport = await fixture.transport({}, {
    clock: { ...clock, elapsed: () => clock.elapsed() + aheadMs },
  });
  const subscribe = async (): Promise<void> => {
    const { signal: receiving } = new AbortController();
    await (await transport.subscribe(queue, { prefetch: 1, receiving, lost: () => {} })).close();
  };
  await subscribe();
  await callAdminApi(fixture.place, "DELETE", `${path}?force=true`);
  // Without the earlier success, a refusal would be fatal after 10 s.
  for (const missingForMs of [0, 30_000, 86_400_000]) {
    aheadMs = missingForMs;
    await assert.rejects(
      subscribe(),
      { fatal: false, message: /404/ },
      `subscribe() must reject with a non-fatal 404 after ${missingForMs} ms`,
    );
  }

  await callAdminApi(fixture.place, "PUT", path);
  await subscribe();
});
