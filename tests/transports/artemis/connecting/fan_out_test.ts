/**
 * Tests whether one service's retries and redrives reach another service that receives the same
 * event (`transports/artemis/policy.ts` and `connecting/topics.ts`).
 *
 * A _multicast address_ routes each message to all its queues. A _divert_ forwards copies from one
 * address to another. A queue's _full name_ is `address::queue`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

async function createQueue(
  { peer }: Fixture,
  address: string,
  name: string,
  routingType: "ANYCAST" | "MULTICAST",
): Promise<void> {
  const settings = { name, address, "routing-type": routingType };
  await peer.manage("broker", "createQueue", JSON.stringify(settings));
}

/** Diverts copies of the fixture's messages to a new queue, and returns that queue's full name. */
async function createDivert(fixture: Fixture): Promise<string> {
  const { peer, queue } = fixture;
  const audit = `audit.${queue}`;
  for (const name of [queue, audit]) await createQueue(fixture, name, name, "ANYCAST");
  const name = `divert.${queue}`;
  await peer.manage("broker", "createDivert", name, name, queue, audit, false, "", "");
  return `${audit}::${audit}`;
}

/**
 * Sends an event to the fixture's address. The service on `failing` fails twice, and succeeds after
 * a redrive. Returns how often each service has handled the event successfully.
 */
async function failAndRedrive(
  fixture: Fixture,
  queues: { readonly failing: string; readonly healthy: string },
  capability: "topic" | "queue",
): Promise<{ failing: number; healthy: number }> {
  const options = { deadLetter: true, maxAttempts: 2, retry: { baseMs: 20 } };
  const failing = fixture.client({ ...options, queue: queues.failing });
  const healthy = fixture.client({ ...options, queue: queues.healthy });
  let isDown = true;
  void failing.bq.handle(SAMPLE_URN, () => isDown ? Promise.reject(new Error("down")) : undefined)
    .run();
  void healthy.bq.handle(SAMPLE_URN, () => {}).run();

  const envelope = JSON.parse(SAMPLE_BODY);
  const body = JSON.stringify({ ...envelope, meta: { ...envelope.meta, queue: fixture.queue } });
  await fixture.peer.send(fixture.queue, { body }, [capability]);
  await eventually(() => failing.seen.of("deadLettered").length === 1);
  isDown = false;
  await redrive(fixture.client().bq, `${queues.failing.split("::").at(-1)}.dlq`);

  for (const { bq, seen } of [failing, healthy]) {
    await eventually(async () => {
      assert.ok(seen.of("handled").length > 0, "a service has not handled the event");
      assert.deepEqual(await bq.size(), { ready: 0, delayed: 0, inFlight: 0 });
    });
    await bq.close();
    assert.deepEqual(seen.of("warning"), []);
  }
  return {
    failing: failing.seen.of("handled").length,
    healthy: healthy.seen.of("handled").length,
  };
}

brokerTest(
  "each subscriber of a multicast address handles an event once, although one retries and redrives it",
  async (fixture) => {
    const address = fixture.queue;
    const billing = `billing.${address}`;
    const mail = `mail.${address}`;
    for (const name of [billing, mail]) await createQueue(fixture, address, name, "MULTICAST");
    const queues = { failing: `${address}::${billing}`, healthy: `${address}::${mail}` };
    assert.deepEqual(await failAndRedrive(fixture, queues, "topic"), { failing: 1, healthy: 1 });
  },
);

brokerTest(
  "a retry and a redrive at a divert's target, used by its full name, do not reach the source",
  async (fixture) => {
    const queues = { failing: await createDivert(fixture), healthy: fixture.queue };
    assert.deepEqual(await failAndRedrive(fixture, queues, "queue"), { failing: 1, healthy: 1 });
  },
);

brokerTest(
  "a delayed retry and a redrive at a divert's source also reach its target",
  async (fixture) => {
    const queues = { failing: fixture.queue, healthy: await createDivert(fixture) };
    // The target receives the original, the retry's copy and the redriven message.
    assert.deepEqual(await failAndRedrive(fixture, queues, "queue"), { failing: 1, healthy: 3 });
  },
);
