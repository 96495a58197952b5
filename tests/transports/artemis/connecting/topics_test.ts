/**
 * Tests that the transport neither changes a topic nor leaves messages where no subscriber reads
 * them (`transports/artemis/connecting/topics.ts`).
 *
 * A _topic_ is a multicast address, and a _subscription_ is one of its queues. Using the topic as
 * an ordinary queue would add anycast routing to it, and a _stray_ queue named after the address.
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
  /** The full name (`address::queue`) of the subscription `billing`. */
  readonly billing: string;
  /** The dead-letter queue of `billing`. */
  readonly dead: string;
  /** An envelope whose `meta.queue` is the address. */
  readonly event: string;
  /** Returns the address's routing types, and the number of messages in each of its queues. */
  state(): Promise<Record<string, unknown>>;
}

/** The state of a newly created topic. */
const UNTOUCHED = { routing: ["MULTICAST"], billing: 0, mail: 0 };

async function createTopic(
  { peer, queue: address }: Pick<Fixture, "peer" | "queue">,
): Promise<Topic> {
  const queryManagement = async (
    resource: string,
    operation: string,
    ...parameters: unknown[]
  ): Promise<string> =>
    JSON.parse(String(await peer.manage(resource, operation, ...parameters)))[0];
  await queryManagement("broker", "createAddress", address, "MULTICAST");
  for (const name of [`billing.${address}`, `mail.${address}`]) {
    const settings = JSON.stringify({ name, address, "routing-type": "MULTICAST" });
    await queryManagement("broker", "createQueue", settings);
  }
  const envelope = JSON.parse(SAMPLE_BODY);
  return {
    address,
    billing: `${address}::billing.${address}`,
    dead: `billing.${address}.dlq`,
    event: JSON.stringify({ ...envelope, meta: { ...envelope.meta, queue: address } }),
    async state() {
      const filter = JSON.stringify({ field: "address", operation: "EQUALS", value: address });
      const listed = JSON.parse(await queryManagement("broker", "listQueues", filter, 1, 10));
      const queues: { name: string; messageCount: string }[] = listed.data;
      const counts = queues.map(({ name, messageCount }) => [
        name === address ? "stray" : name.split(".")[0],
        Number(messageCount),
      ]);
      const routing = JSON.parse(
        await queryManagement(`address.${address}`, "getRoutingTypesAsJSON"),
      ).sort();
      return { routing, ...Object.fromEntries(counts) };
    },
  };
}

function brokerTest(name: string, work: (fixture: Fixture, topic: Topic) => Promise<void>): void {
  const run = async (fixture: Fixture): Promise<void> => work(fixture, await createTopic(fixture));
  test(name, () => withFixture(broker().url, run), { ignore });
}

/** Returns a dead letter as older releases wrote it, naming the topic but no subscription. */
function legacyDeadLetter({ event, address }: Topic): string {
  const block = { reason: "failed", failed_at: 1, original_queue: address, attempts: 3 };
  return JSON.stringify({ ...JSON.parse(event), dead_letter: block });
}

brokerTest(
  "redrive() returns a subscription's dead letter to that subscription only",
  async (fixture, topic) => {
    const { bq } = fixture.client({ queue: topic.billing, deadLetter: true, maxAttempts: 1 });
    bq.handle(SAMPLE_URN, () => Promise.reject(new Error("the ledger is down")));
    await fixture.peer.send(topic.address, { body: topic.event }, ["topic"]);
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const { items } = await redrive(fixture.client().bq, topic.dead);
    assert.deepEqual(items.map(({ to }) => to), [topic.billing]);
    // `mail` still has the original event, and did not get the redriven message.
    assert.deepEqual(await topic.state(), { ...UNTOUCHED, billing: 1, mail: 1 });
  },
);

for (const hasStray of [false, true]) {
  const titleSuffix = hasStray ? ", even if the topic has a stray queue" : "";
  brokerTest(
    `redrive() requires toQueue for a dead letter that names only the topic${titleSuffix}`,
    async (fixture, topic) => {
      if (hasStray) await fixture.peer.send(topic.address, { body: SAMPLE_BODY }, ["queue"]);
      await fixture.peer.send(topic.dead, { body: legacyDeadLetter(topic) });
      const before = await topic.state();
      const { bq } = fixture.client();
      await assert.rejects(
        redrive(bq, topic.dead),
        ({ message }: Error) => message.includes(`as in '${topic.billing}'`),
      );
      assert.deepEqual(await topic.state(), before);

      await redrive(bq, topic.dead, { toQueue: topic.billing });
      assert.deepEqual(await topic.state(), { ...before, billing: 1 });
    },
  );
}

brokerTest(
  "an import to a topic fails, and an import to a subscription succeeds",
  async (fixture, topic) => {
    const { bq } = fixture.client();
    const refused = await (await planImport(bq, () => [topic.event])).apply();
    assert.deepEqual({ done: refused.done, failed: refused.failed }, { done: 0, failed: 1 });
    await (await planImport(bq, () => [topic.event], { queue: topic.billing })).apply();
    assert.deepEqual(await topic.state(), { ...UNTOUCHED, billing: 1 });
  },
);

brokerTest(
  "publish(), peek() and run() do not create a missing subscription",
  async (fixture, topic) => {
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
  },
);

brokerTest(
  "after a publish to a subscription, publish() to its topic rejects",
  async (fixture, topic) => {
    const { bq } = fixture.client();
    await bq.publish(SAMPLE_URN, {}, { queue: topic.billing });
    await assert.rejects(
      bq.publish(SAMPLE_URN, {}, { queue: topic.address }),
      /is a multicast address/,
    );
    assert.deepEqual(await topic.state(), { ...UNTOUCHED, billing: 1 });
  },
);

brokerTest(
  "writing a dead letter to a topic fails, and leaves the topic unchanged",
  async (fixture, topic) => {
    const options = { queue: fixture.dead, deadLetter: { queue: topic.address }, maxAttempts: 1 };
    const { bq, seen } = fixture.client(options);
    bq.handle(SAMPLE_URN, () => Promise.reject(new Error("the ledger is down")));
    await bq.publish(SAMPLE_URN, {});
    const running = bq.run();
    await eventually(() => seen.of("writeFailed").length > 0);
    await bq.close();
    await running;
    assert.deepEqual(await topic.state(), UNTOUCHED);
  },
);

brokerTest(
  "a temporary subscriber blocks no dead letter or redrive to an address that also has anycast routing",
  async (fixture) => {
    const { peer } = fixture;
    const [dead, target] = [`watched.${fixture.dead}`, `watched.${fixture.queue}`];
    for (const address of [dead, target]) {
      await peer.manage("broker", "createAddress", address, "ANYCAST,MULTICAST");
      await peer.subscribe(address);
    }
    const options = { queue: `work.${fixture.queue}`, deadLetter: { queue: dead }, maxAttempts: 1 };
    const { bq, seen } = fixture.client(options);
    bq.handle(SAMPLE_URN, () => Promise.reject(new Error("the ledger is down")));
    await bq.publish(SAMPLE_URN, {});
    void bq.run().catch(() => {});
    await seen.waitFor("deadLettered");

    await redrive(fixture.client().bq, dead, { toQueue: target });
    assert.equal((await bq.size(target)).ready, 1);
  },
);

brokerTest(
  "a cancelable publish to a topic is refused, and stores no timer",
  async (fixture, topic) => {
    const { bq } = fixture.client({ companion: memoryCompanion() });
    await assert.rejects(bq.publish(SAMPLE_URN, {}, { delayMs: 50, cancelable: true }), {
      code: "publish_failed",
      message: /^Cannot publish to .* it is a multicast address/,
    });
    assert.equal((await bq.size(topic.billing)).timers, 0);
  },
);

for (const name of ["billing", "address"] as const) {
  const worker = name === "billing" ? "a subscription" : "the topic's address";
  brokerTest(
    `a timer that is due after its address became a topic is kept by a worker on ${worker}`,
    async (fixture) => {
      const address = `later.${fixture.queue}`;
      const companion = memoryCompanion();
      const { bq: publisher } = fixture.client({ queue: address, companion });
      await publisher.publish(SAMPLE_URN, {}, { cancelable: true });
      const topic = await createTopic({ peer: fixture.peer, queue: address });

      const { bq, seen } = fixture.client({ queue: topic[name], companion });
      const running = bq.handle(SAMPLE_URN, () => {}).run();
      const isRefusal = ({ code, message }: { code: string; message: string }): boolean =>
        code === "timerFailed" && /multicast/.test(message);
      await eventually(() => seen.of("warning").some(isRefusal));
      await bq.close();
      await running;

      assert.equal((await publisher.size(topic.billing)).timers, 1);
      assert.deepEqual(await topic.state(), UNTOUCHED);
    },
  );
}

// This test must come last, because it revokes every user's access to the management API.
brokerTest(
  "without the permissions 'manage' and 'browse', a publish arrives and leaves the topic multicast",
  async (fixture, topic) => {
    const { peer } = fixture;
    const mixedAddress = `both.${topic.address}`;
    await peer.manage("broker", "createAddress", mixedAddress, "ANYCAST,MULTICAST");
    const everybody = "amq";
    const nobody = "none";
    // `addSecuritySettings` takes a role per permission. The 7th is `manage`, and the 8th `browse`.
    const mayNotBrowse = [...Array<string>(7).fill(everybody), nobody];
    for (const address of [topic.address, mixedAddress]) {
      await peer.manage("broker", "addSecuritySettings", address, ...mayNotBrowse);
    }
    const mayNotManage = [...Array<string>(6).fill(everybody), nobody, everybody];
    await peer.manage("broker", "addSecuritySettings", "activemq.management", ...mayNotManage);
    const { bq } = fixture.client();
    await assert.rejects(bq.size(topic.billing), { code: "unsupported" });

    for (const queue of [topic.billing, `${mixedAddress}::new.${mixedAddress}`]) {
      await bq.publish(SAMPLE_URN, {}, { queue });
      assert.equal((await peer.receive(queue)).length, 1, queue);
    }

    // The routing types can no longer be queried. But the broker refuses a worker on the topic's
    // name only if the topic has not gained anycast routing.
    const topicWorker = fixture.client();
    const running = topicWorker.bq.handle(SAMPLE_URN, () => {}).run();
    await eventually(() => topicWorker.seen.of("receiveFailed").length > 0);
    await topicWorker.bq.close();
    await running;
    assert.match(
      topicWorker.seen.of("receiveFailed")[0]!.error.message,
      /not configured for queue/,
    );
  },
);
