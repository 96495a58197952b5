/**
 * Addresses that would be topics by the broker's own settings: what is sent and received asks for queues.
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

/** Runs a test whose addresses are topics unless the one who makes them asks for a queue. */
function live(name: string, work: (fixture: Fixture) => Promise<void>): void {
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

/** The answer of the management about a resource, for an operation that takes nothing. */
async function ask(fixture: Fixture, resource: string, operation: string): Promise<unknown> {
  const [answer] = JSON.parse(String(await fixture.peer.manage(resource, operation)));
  return answer;
}

/** The routing types of its address. */
async function routingOf(fixture: Fixture): Promise<unknown> {
  return JSON.parse(
    String(await ask(fixture, `address.${fixture.queue}`, "getRoutingTypesAsJSON")),
  );
}

/** The number of consumers of its queue; a topic has none of that name. */
function consumersOf(fixture: Fixture): Promise<unknown> {
  return ask(fixture, `queue.${fixture.queue}`, "getConsumerCount");
}

/** A client whose handler writes down the numbers that came. */
function counting(fixture: Fixture): RecordedClient & { readonly came: unknown[] } {
  const came: unknown[] = [];
  const client = fixture.client();
  client.bq.handle(SAMPLE_URN, ({ n }) => {
    came.push(n);
  });
  return { ...client, came };
}

// Contract: X17.
live("what is published before any worker is there waits for one", async (fixture) => {
  const { bq, came } = counting(fixture);
  await bq.publish(SAMPLE_URN, { n: 1 });
  assert.deepEqual(await routingOf(fixture), ["ANYCAST"]);
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  assert.deepEqual(came, [1]);
});

live("of two workers that are there before anything is published one gets it", async (fixture) => {
  const [first, second] = [counting(fixture), counting(fixture)];
  const ended = [first, second].map(({ bq }) => bq.run());
  await eventually(async () => await consumersOf(fixture) === 2);
  assert.deepEqual(await routingOf(fixture), ["ANYCAST"]);
  for (let n = 0; n < 10; n++) await first.bq.publish(SAMPLE_URN, { n });
  await eventually(() => first.came.length + second.came.length >= 10);
  for (const { bq } of [first, second]) await bq.stop();
  await Promise.all(ended);
  const all = [...first.came, ...second.came] as number[];
  assert.deepEqual(all.sort((a, b) => a - b), [...Array(10).keys()]);
});

live("an event names an address that others made multicast, and the remedy", async (fixture) => {
  const { bq, seen } = fixture.client();
  bq.handle(SAMPLE_URN, () => {});
  await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY }, []);
  const run = bq.run();
  await eventually(() => seen.of("receiveFailed").length > 0);
  const { message } = seen.of("receiveFailed")[0]!.error;
  assert.match(message, /not configured for queue support; .* Declare the address as anycast/);
  // What the guide says: it is declared as anycast.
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
    // The worker's next attempt can fall between the two steps, and then it has made the anycast queue.
    assert.match(error.message, /AMQ229019/);
  });
  const came = Promise.withResolvers<void>();
  bq.handle("urn:babel:shop:later", () => came.resolve());
  await fixture.peer.send(fixture.queue, {
    body: SAMPLE_BODY.replace(SAMPLE_URN, "urn:babel:shop:later"),
  }, []);
  await came.promise;
  await bq.close();
  await run;
});

for (const hasCompanion of [false, true]) {
  const how = hasCompanion ? "with" : "without";
  live(
    `a queue of a multicast address gets its retries alone, ${how} a companion`,
    async (fixture) => {
      const { peer, queue: address } = fixture;
      const [billing, mail] = [`billing.${address}`, `mail.${address}`];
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
      assert.deepEqual({
        handled: handled.sort(),
        inMail: await ask(fixture, `queue.${mail}`, "countMessages"),
        routing: await routingOf(fixture),
      }, { handled: ["of the topic", "own", "own"], inMail: 1, routing: ["MULTICAST"] });
    },
  );
}

live("a publish creates a missing queue of an address with both routing types", async (fixture) => {
  const { peer, queue: address } = fixture;
  await peer.manage("broker", "createAddress", address, "ANYCAST,MULTICAST");
  await fixture.client().bq.publish(SAMPLE_URN, {}, { queue: `${address}::new.${address}` });
  assert.equal(await ask(fixture, `queue.new.${address}`, "countMessages"), 1);
});

live("a message that was sent as anycast is redriven to a multicast queue", async (fixture) => {
  const { peer, queue: address, dead } = fixture;
  const name = `billing.${address}`;
  const settings = JSON.stringify({ name, address, "routing-type": "MULTICAST" });
  await peer.manage("broker", "createQueue", settings);
  await peer.send(dead, { body: SAMPLE_BODY, message_annotations: { "x-opt-routing-type": 1 } });
  await redrive(fixture.client().bq, dead, { toQueue: `${address}::${name}` });
  assert.equal(await ask(fixture, `queue.${name}`, "countMessages"), 1);
});

live("a dead letter arrives after its queue was deleted", async (fixture) => {
  const { bq } = fixture.client({ deadLetter: true, maxAttempts: 1 });
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("fails")));
  for (let round = 0; round < 2; round++) {
    await bq.publish(SAMPLE_URN, {});
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    assert.equal(await ask(fixture, `queue.${fixture.dead}`, "countMessages"), 1);
    await fixture.peer.manage("broker", "deleteAddress", fixture.dead, true);
  }
});
