/**
 * Tests the routing type that the transport's links request (`transports/artemis/publisher.ts` and
 * `receiving/receiver.ts`), on a broker that creates multicast addresses by default.
 *
 * An _anycast_ address behaves like a queue. A _multicast_ address is a topic, which copies each
 * message to all of its queues. `address::queue` names one queue of an address.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { memoryCompanion } from "@bq/core/companion";
import { redrive } from "@bq/core/redrive";
import type { RecordedClient } from "../../../fixtures/queue_fixture.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

/** Registers a test whose addresses become multicast unless their creator requests anycast. */
function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () =>
    withFixture(broker().url, async (fixture) => {
      const settings = JSON.stringify({
        defaultAddressRoutingType: "MULTICAST",
        defaultQueueRoutingType: "MULTICAST",
      });
      for (const address of [fixture.queue, fixture.dead]) {
        await fixture.peer.manage("broker", "addAddressSettings", address, settings);
      }
      await work(fixture);
    }), { ignore });
}

/** Calls a management operation that has no parameters, and returns its result. */
async function queryManagement(
  fixture: Fixture,
  resource: string,
  operation: string,
): Promise<unknown> {
  const [answer] = JSON.parse(String(await fixture.peer.manage(resource, operation)));
  return answer;
}

/** Returns the routing types of the fixture's address. */
async function routingTypesOf(fixture: Fixture): Promise<unknown> {
  return JSON.parse(
    String(await queryManagement(fixture, `address.${fixture.queue}`, "getRoutingTypesAsJSON")),
  );
}

/** Counts the consumers of the fixture's queue. A topic would have no queue of that name. */
function countConsumers(fixture: Fixture): Promise<unknown> {
  return queryManagement(fixture, `queue.${fixture.queue}`, "getConsumerCount");
}

/** Returns a client whose handler appends each message's `n` to `handled`. */
function recordingClient(fixture: Fixture): RecordedClient & { readonly handled: unknown[] } {
  const handled: unknown[] = [];
  const client = fixture.client();
  client.bq.handle(SAMPLE_URN, ({ n }) => {
    handled.push(n);
  });
  return { ...client, handled };
}

// Contract: X17.
brokerTest(
  "a publish creates an anycast address, so the message waits for a later worker",
  async (fixture) => {
    const { bq, handled } = recordingClient(fixture);
    await bq.publish(SAMPLE_URN, { n: 1 });
    assert.deepEqual(await routingTypesOf(fixture), ["ANYCAST"]);
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    assert.deepEqual(handled, [1]);
  },
);

brokerTest(
  "two workers create an anycast address, so each message reaches only one worker",
  async (fixture) => {
    const first = recordingClient(fixture);
    const second = recordingClient(fixture);
    const runs = [first, second].map(({ bq }) => bq.run());
    await eventually(async () => await countConsumers(fixture) === 2);
    assert.deepEqual(await routingTypesOf(fixture), ["ANYCAST"]);

    for (let n = 0; n < 10; n++) await first.bq.publish(SAMPLE_URN, { n });
    await eventually(() => first.handled.length + second.handled.length >= 10);
    for (const { bq } of [first, second]) await bq.stop();
    await Promise.all(runs);
    const all = [...first.handled, ...second.handled] as number[];
    assert.deepEqual(all.sort((a, b) => a - b), [...Array(10).keys()]);
  },
);

brokerTest(
  "a worker on a multicast address reports the fix, and recovers once it is applied",
  async (fixture) => {
    const { bq, seen } = fixture.client();
    bq.handle(SAMPLE_URN, () => {});
    // This sender requests no routing type, so the broker creates a multicast address.
    await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY }, []);
    const running = bq.run();
    await eventually(() => seen.of("receiveFailed").length > 0);
    const { message } = seen.of("receiveFailed")[0]!.error;
    assert.match(message, /not configured for queue support; .* Declare the address as anycast/);

    // Apply the fix: recreate the address as anycast.
    await fixture.peer.manage("broker", "deleteAddress", fixture.queue, true);
    await fixture.peer.manage(
      "broker",
      "createQueue",
      JSON.stringify({
        name: fixture.queue,
        address: fixture.queue,
        "routing-type": "ANYCAST",
      }),
    ).catch((error) => {
      // The queue already exists (AMQ229019) if the worker retried between the two steps.
      assert.match(error.message, /AMQ229019/);
    });
    const recovered = Promise.withResolvers<void>();
    bq.handle("urn:babel:shop:later", () => recovered.resolve());
    await fixture.peer.send(fixture.queue, {
      body: SAMPLE_BODY.replace(SAMPLE_URN, "urn:babel:shop:later"),
    }, []);
    await recovered.promise;
    await bq.close();
    await running;
  },
);

for (const hasCompanion of [false, true]) {
  const how = hasCompanion ? "with" : "without";
  brokerTest(
    `retries and publishes to 'address::queue' reach no other queue of the address, ${how} a companion`,
    async (fixture) => {
      const { peer, queue: address } = fixture;
      const billing = `billing.${address}`;
      const mail = `mail.${address}`;
      for (const name of [billing, mail]) {
        const settings = JSON.stringify({ name, address, "routing-type": "MULTICAST" });
        await peer.manage("broker", "createQueue", settings);
      }
      await peer.send(address, { body: SAMPLE_BODY }, ["topic"]);
      const { bq } = fixture.client({
        queue: `${address}::${billing}`,
        retry: { baseMs: 50 },
        ...(hasCompanion && { companion: memoryCompanion() }),
      });
      const handled: string[] = [];
      bq.handle(SAMPLE_URN, ({ own }, { attempt }) => {
        if (attempt === 1) throw new Error("the ledger is down");
        handled.push(own ? "own" : "of the topic");
      });
      const running = bq.run();
      await bq.publish(SAMPLE_URN, { own: true });
      await bq.publish(SAMPLE_URN, { own: true }, {
        delayMs: 50,
        ...(hasCompanion && { cancelable: true }),
      });
      await eventually(() => handled.length === 3);
      await bq.stop();
      await running;

      assert.deepEqual(handled.sort(), ["of the topic", "own", "own"]);
      // The other queue has only the message that was sent to the whole topic.
      assert.equal(await queryManagement(fixture, `queue.${mail}`, "countMessages"), 1);
      assert.deepEqual(await routingTypesOf(fixture), ["MULTICAST"]);
    },
  );
}

brokerTest(
  "a publish creates a missing queue of an address with both routing types",
  async (fixture) => {
    const { peer, queue: address } = fixture;
    await peer.manage("broker", "createAddress", address, "ANYCAST,MULTICAST");
    await fixture.client().bq.publish(SAMPLE_URN, {}, { queue: `${address}::new.${address}` });
    assert.equal(await queryManagement(fixture, `queue.new.${address}`, "countMessages"), 1);
  },
);

brokerTest(
  "a message that was sent as anycast is redriven to a multicast queue",
  async (fixture) => {
    const { peer, queue: address, dead } = fixture;
    const name = `billing.${address}`;
    const settings = JSON.stringify({ name, address, "routing-type": "MULTICAST" });
    await peer.manage("broker", "createQueue", settings);
    // Routing type 1 is anycast.
    await peer.send(dead, { body: SAMPLE_BODY, message_annotations: { "x-opt-routing-type": 1 } });
    await redrive(fixture.client().bq, dead, { toQueue: `${address}::${name}` });
    assert.equal(await queryManagement(fixture, `queue.${name}`, "countMessages"), 1);
  },
);

brokerTest("a dead letter recreates its queue after the address was deleted", async (fixture) => {
  const { bq } = fixture.client({ deadLetter: true, maxAttempts: 1 });
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("fails")));
  for (let round = 0; round < 2; round++) {
    await bq.publish(SAMPLE_URN, {});
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const deadLetters = await queryManagement(fixture, `queue.${fixture.dead}`, "countMessages");
    assert.equal(deadLetters, 1, `found ${deadLetters} dead letters in round ${round}`);
    await fixture.peer.manage("broker", "deleteAddress", fixture.dead, true);
  }
});
