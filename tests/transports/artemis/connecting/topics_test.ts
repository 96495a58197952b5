/**
 * A multicast address that others share: no write changes it, and no message is left where nobody reads.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { memoryCompanion } from "@bq/core/companion";
import { planImport } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));

/** An address with the subscriptions `billing` and `mail`. */
interface Topic {
  readonly address: string;
  /** `address::billing`. */
  readonly billing: string;
  readonly dead: string;
  /** An envelope whose `meta.queue` is the address. */
  readonly event: string;
  /** Returns the routing types of the address, and the messages in each of its queues. */
  state(): Promise<Record<string, unknown>>;
}

const UNTOUCHED = { routing: ["MULTICAST"], billing: 0, mail: 0 };

async function topicOf({ peer, queue: address }: Fixture): Promise<Topic> {
  const ask = async (resource: string, operation: string, ...more: unknown[]): Promise<string> =>
    JSON.parse(String(await peer.manage(resource, operation, ...more)))[0];
  await ask("broker", "createAddress", address, "MULTICAST");
  for (const name of [`billing.${address}`, `mail.${address}`]) {
    const settings = JSON.stringify({ name, address, "routing-type": "MULTICAST" });
    await ask("broker", "createQueue", settings);
  }
  const envelope = JSON.parse(SAMPLE_BODY);
  return {
    address,
    billing: `${address}::billing.${address}`,
    dead: `billing.${address}.dlq`,
    event: JSON.stringify({ ...envelope, meta: { ...envelope.meta, queue: address } }),
    async state() {
      const filter = JSON.stringify({ field: "address", operation: "EQUALS", value: address });
      const listed = JSON.parse(await ask("broker", "listQueues", filter, 1, 10));
      const queues: { name: string; messageCount: string }[] = listed.data;
      const counts = queues.map(({ name, messageCount }) => [
        name === address ? "stray" : name.split(".")[0],
        Number(messageCount),
      ]);
      const routing = JSON.parse(await ask(`address.${address}`, "getRoutingTypesAsJSON")).sort();
      return { routing, ...Object.fromEntries(counts) };
    },
  };
}

function live(name: string, work: (fixture: Fixture, topic: Topic) => Promise<void>): void {
  const run = async (fixture: Fixture): Promise<void> => work(fixture, await topicOf(fixture));
  test(name, () => withFixture(broker().url, run), { ignore });
}

/** A dead letter that names only the address. */
function oldRecord({ event, address }: Topic): string {
  const block = { reason: "failed", failed_at: 1, original_queue: address, attempts: 3 };
  return JSON.stringify({ ...JSON.parse(event), dead_letter: block });
}

live("a dead letter of a subscription is redriven to it alone", async (fixture, topic) => {
  const { bq } = fixture.client({ queue: topic.billing, deadLetter: true, maxAttempts: 1 });
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("the ledger is down")));
  await fixture.peer.send(topic.address, { body: topic.event }, ["topic"]);
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  const { items } = await redrive(fixture.client().bq, topic.dead);
  assert.deepEqual(items.map(({ to }) => to), [topic.billing]);
  assert.deepEqual(await topic.state(), { ...UNTOUCHED, billing: 1, mail: 1 });
});

for (const hasStray of [false, true]) {
  const where = hasStray ? ", also beside an anycast queue" : "";
  live(`a dead letter that names only the address stays${where}`, async (fixture, topic) => {
    if (hasStray) await fixture.peer.send(topic.address, { body: SAMPLE_BODY }, ["queue"]);
    await fixture.peer.send(topic.dead, { body: oldRecord(topic) });
    const before = await topic.state();
    const { bq } = fixture.client();
    await assert.rejects(
      redrive(bq, topic.dead),
      ({ message }: Error) => message.includes(`as in '${topic.billing}'`),
    );
    assert.deepEqual(await topic.state(), before);
    await redrive(bq, topic.dead, { toQueue: topic.billing });
    assert.deepEqual(await topic.state(), { ...before, billing: 1 });
  });
}

live("an import to the address fails, and one to its queue arrives", async (fixture, topic) => {
  const { bq } = fixture.client();
  const refused = await (await planImport(bq, () => [topic.event])).apply();
  assert.deepEqual({ done: refused.done, failed: refused.failed }, { done: 0, failed: 1 });
  await (await planImport(bq, () => [topic.event], { queue: topic.billing })).apply();
  assert.deepEqual(await topic.state(), { ...UNTOUCHED, billing: 1 });
});

live("a missing queue of the address is not created", async (fixture, topic) => {
  const queue = `${topic.address}::typo.${topic.address}`;
  const { bq, seen } = fixture.client({ queue });
  await assert.rejects(bq.publish(SAMPLE_URN, {}), /multicast address .* has no such queue/);
  assert.deepEqual(await Array.fromAsync(bq.peek(queue)), []);
  const running = bq.handle(SAMPLE_URN, () => {}).run();
  await eventually(() => seen.of("receiveFailed").length > 0);
  await bq.close();
  await running;
  assert.match(seen.of("receiveFailed")[0]!.error.message, /has no such queue/);
  assert.deepEqual(await topic.state(), UNTOUCHED);
});

live("a client that knows the address does not publish to it", async (fixture, topic) => {
  const { bq } = fixture.client();
  await bq.publish(SAMPLE_URN, {}, { queue: topic.billing });
  await assert.rejects(
    bq.publish(SAMPLE_URN, {}, { queue: topic.address }),
    /is a multicast address/,
  );
  assert.deepEqual(await topic.state(), { ...UNTOUCHED, billing: 1 });
});

live("a dead letter is not written to the address", async (fixture, topic) => {
  const options = { queue: fixture.dead, deadLetter: { queue: topic.address }, maxAttempts: 1 };
  const { bq, seen } = fixture.client(options);
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("the ledger is down")));
  await bq.publish(SAMPLE_URN, {});
  const running = bq.run();
  await eventually(() => seen.of("writeFailed").length > 0);
  await bq.close();
  await running;
  assert.deepEqual(await topic.state(), UNTOUCHED);
});

live("a timer of the address is not released into a new queue", async (fixture, topic) => {
  const { bq, seen } = fixture.client({ queue: topic.billing, companion: memoryCompanion() });
  const handled = Promise.withResolvers<void>();
  const running = bq.handle(SAMPLE_URN, () => handled.resolve()).run();
  await bq.publish(SAMPLE_URN, {});
  await handled.promise;
  await bq.publish(SAMPLE_URN, {}, { queue: topic.address, delayMs: 50, cancelable: true });
  await eventually(() => seen.of("warning").some(({ message }) => /multicast/.test(message)));
  await bq.close();
  await running;
  assert.deepEqual(await topic.state(), UNTOUCHED);
});

// It comes last, because it takes the management away from every user.
live("without 'manage' and 'browse', a publish changes no address", async (fixture, topic) => {
  const { peer } = fixture;
  const both = `both.${topic.address}`;
  await peer.manage("broker", "createAddress", both, "ANYCAST,MULTICAST");
  const [everybody, nobody] = ["amq", "none"];
  const mayNotBrowse = [...Array<string>(7).fill(everybody), nobody];
  for (const address of [topic.address, both]) {
    await peer.manage("broker", "addSecuritySettings", address, ...mayNotBrowse);
  }
  const mayNotManage = [...Array<string>(6).fill(everybody), nobody, everybody];
  await peer.manage("broker", "addSecuritySettings", "activemq.management", ...mayNotManage);
  const { bq } = fixture.client();
  await assert.rejects(bq.size(topic.billing), { code: "unsupported" });
  for (const queue of [topic.billing, `${both}::new.${both}`]) {
    await bq.publish(SAMPLE_URN, {}, { queue });
    assert.equal((await peer.receive(queue)).length, 1, queue);
  }
  // Only an address without anycast refuses this worker.
  const plain = fixture.client();
  const running = plain.bq.handle(SAMPLE_URN, () => {}).run();
  await eventually(() => plain.seen.of("receiveFailed").length > 0);
  await plain.bq.close();
  await running;
  assert.match(plain.seen.of("receiveFailed")[0]!.error.message, /not configured for queue/);
});
