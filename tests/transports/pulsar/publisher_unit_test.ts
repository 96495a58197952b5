/**
 * Tests when `transports/pulsar/publisher.ts` opens or replaces a producer, on a fake clock.
 *
 * A _handshake_ opens a producer. It hangs while the topic is over its backlog quota, and only the
 * admin API tells why. `cases/topic_policies.ts` tests such a topic on a real broker.
 *
 * A producer never answers a message for a partition that was deleted. A _lookup_ asks for the
 * topic's partition count, and so reveals that.
 *
 * @module
 * @level unit
 */

import { classifyFailure } from "../../../outbox/rows.ts";
import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { firstOf, type PublishOutcome, withTimeout } from "@bq/core/transport";
import type { Adapter, Dial } from "../../../transports/pulsar/client.ts";
import type { Admin } from "../../../transports/pulsar/clients/admin_api.ts";
import { Connections } from "../../../transports/pulsar/connection.ts";
import { TopicRefusal } from "../../../transports/pulsar/errors.ts";
import type { PulsarOutgoing } from "../../../transports/pulsar/message.ts";
import { resolveOptions } from "../../../transports/pulsar/options.ts";
import { Publisher } from "../../../transports/pulsar/publisher.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

const PUBLISH_TIMEOUT_MS = 2_300;
/** Longer than a dial's timeout of 15 s, and than the 30 s after which an idle producer is stale. */
const MINUTE_MS = 60_000;
/** A producer's health is checked twice per `keepAliveMs`, which is 15 s by default. */
const HEALTH_CHECK_MS = 7_500;

interface Broker {
  handshake: "succeeds" | "hangs" | "fails";
  findRefusal(signal: AbortSignal): Promise<TopicRefusal | undefined>;
  readonly handshakes: Dial[];
  lookUpPartitions(): Promise<number>;
  /** The number of handshakes whose producers no longer answer, counted from the first. */
  silentProducers: number;
}

function hang(signal: AbortSignal): Promise<never> {
  return firstOf(new Promise<never>(() => {}), signal);
}

function setUp({ partitions = 0 } = {}) {
  const clock = fakeClock();
  const events: string[] = [];
  const broker: Broker = {
    handshake: "succeeds",
    findRefusal: () => Promise.resolve(undefined),
    handshakes: [],
    lookUpPartitions: () => Promise.resolve(partitions),
    silentProducers: 0,
  };
  const adapter: Partial<Adapter> = {
    partitions: () => broker.lookUpPartitions(),
    encode: (_message, id) => ({ length: 1, id }),
    async openProducer(_topic, onAnswer, dial) {
      const producerNumber = broker.handshakes.push(dial);
      if (broker.handshake === "fails") throw new Error("connection refused");
      if (broker.handshake === "hangs") await hang(dial.signal);
      return {
        send(message) {
          if (producerNumber <= broker.silentProducers) return;
          const receipt = partitions > 0 ? { ledger: 1, entry: 1, partition: 0 } : undefined;
          queueMicrotask(() => onAnswer(Reflect.get(message, "id"), undefined, receipt));
        },
        close: () => Promise.resolve(),
        destroy() {},
      };
    },
  };
  const admin: Partial<Admin> = {
    discardsMessages: () => Promise.resolve(false),
    findProducerRefusal: (_topic, _isConflict, signal) => broker.findRefusal(signal),
  };
  const connections = new Connections(
    adapter as Adapter,
    resolveOptions({ url: "ws://127.0.0.1:1" }),
    context({ clock, emit: ({ type }) => void events.push(type) }),
  );
  const publisher = new Publisher(connections, admin as Admin, new AbortController().signal);

  /** Publishes one message, and advances the clock by its timeout. */
  async function publish(timeoutMs: number = PUBLISH_TIMEOUT_MS): Promise<PublishOutcome> {
    const outcomes = withTimeout(
      timeoutMs,
      clock,
      undefined,
      (signal) => publisher.publish("orders", [{} as PulsarOutgoing], signal),
    );
    await clock.advance(timeoutMs);
    return (await outcomes)[0]!;
  }
  return { broker, clock, events, publish };
}

function fillTopic(broker: Broker, reason: "quota" | "quotaHold"): void {
  broker.handshake = "hangs";
  broker.findRefusal = () => Promise.resolve(new TopicRefusal(reason));
}

for (const reason of ["quota", "quotaHold"] as const) {
  test(`publishes to a full topic (${reason}) are refused for now, with one handshake`, async () => {
    const { broker, publish } = setUp();
    fillTopic(broker, reason);

    for (let elapsedMs = 0; elapsedMs < MINUTE_MS; elapsedMs += PUBLISH_TIMEOUT_MS) {
      const outcome = await publish();
      assert.ok(outcome.status === "failed", `at ${elapsedMs} ms: ${outcome.status}`);
      assert.equal(
        classifyFailure(outcome.error, true),
        "later",
        `at ${elapsedMs} ms: ${outcome.error}`,
      );
    }
    assert.equal(broker.handshakes.length, 1);
  });
}

const ADMIN_ANSWERS: readonly { what: string; findRefusal: Broker["findRefusal"] }[] = [
  { what: "reports no refusal", findRefusal: () => Promise.resolve(undefined) },
  { what: "fails", findRefusal: () => Promise.reject(new Error("forbidden")) },
  { what: "is silent", findRefusal: hang },
];

for (const { what, findRefusal } of ADMIN_ANSWERS) {
  test(`a topic that was full accepts a publish if the admin API ${what}`, async () => {
    const { broker, clock, publish } = setUp();
    fillTopic(broker, "quota");
    await publish();
    await clock.advance(MINUTE_MS);

    broker.handshake = "succeeds";
    broker.findRefusal = findRefusal;
    // A silent admin API delays the handshake by 5 s.
    assert.deepEqual(await publish(6_000), { status: "confirmed" });

    // After that success, a reconnect ignores what the admin API reports.
    broker.findRefusal = () => Promise.resolve(new TopicRefusal("quota"));
    broker.handshakes.at(-1)!.lost(new Error("connection reset"));
    assert.deepEqual(await publish(), { status: "confirmed" });
  });
}

test("after a publish fails in an outage, the publisher reconnects without another one", async () => {
  const { broker, clock, events, publish } = setUp();
  await publish();

  broker.handshake = "fails";
  broker.handshakes[0]!.lost(new Error("connection reset"));
  await clock.advance(MINUTE_MS);
  assert.equal((await publish()).status, "failed");
  await clock.advance(MINUTE_MS);

  broker.handshake = "succeeds";
  await clock.advance(MINUTE_MS);
  assert.deepEqual(events, ["disconnected", "connected"]);
});

/** Opens a producer for a topic with four partitions, and then makes that producer silent. */
async function setUpSilentProducer() {
  const fixture = setUp({ partitions: 4 });
  assert.deepEqual(await fixture.publish(), { status: "confirmed" });
  fixture.broker.silentProducers = 1;
  return fixture;
}

test("a publish to a deleted partition is resent on a new producer before its connection times out", async () => {
  const { broker, publish } = await setUpSilentProducer();
  broker.lookUpPartitions = () => Promise.resolve(2);

  // The second health check finds the message stuck. The connection would time out at the fifth.
  assert.deepEqual(await publish(2 * HEALTH_CHECK_MS), { status: "confirmed" });
  assert.equal(broker.handshakes.length, 2);
});

test("an unanswered publish is uncertain, and is not resent, if the topic still has its partitions", async () => {
  const { publish } = await setUpSilentProducer();
  // A second producer would confirm the message.
  assert.equal((await publish(MINUTE_MS)).status, "uncertain");
});

test("no lookup is made for an idle producer, or for a publish that only one health check finds unanswered", async () => {
  const { broker, clock, publish } = await setUpSilentProducer();
  let lookups = 0;
  broker.lookUpPartitions = () => {
    lookups++;
    return Promise.resolve(4);
  };
  await clock.advance(2 * HEALTH_CHECK_MS);
  assert.equal(lookups, 0);

  await publish(HEALTH_CHECK_MS);
  assert.equal(lookups, 0);
});

test("a late lookup that shows deleted partitions does not drop a newer producer", async () => {
  const { broker, clock, publish } = await setUpSilentProducer();
  const lookup = Promise.withResolvers<number>();
  broker.lookUpPartitions = () => lookup.promise;
  // This ends just after the second health check, which starts the lookup.
  await publish(2 * HEALTH_CHECK_MS - PUBLISH_TIMEOUT_MS + 1);

  // A reconnect takes at most 50 ms, and the publisher waits 2 s for the lookup.
  broker.handshakes[0]!.lost(new Error("connection reset"));
  await clock.advance(100);
  assert.equal(broker.handshakes.length, 2);

  lookup.resolve(2);
  await clock.advance(100);
  assert.equal(broker.handshakes.length, 2);
});
