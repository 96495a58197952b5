/**
 * Tests a client with no options on the simulated Service Bus, where dead letters then go to the
 * built-in sub-queue.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { brokerOfFile } from "../../fixtures/brokers/lifetime.ts";
import { test } from "../../fixtures/harness.ts";
import { assertDefaultRetries } from "../default_options.ts";
import { Fixture } from "./fixture.ts";
import { absentPeer, startPeer } from "./peer/mod.ts";
import { withSignatures } from "./signatures.ts";

const ignore = absentPeer();
const peer = brokerOfFile(ignore, () => startPeer());

async function assertKeptInSubQueue(sessions: boolean): Promise<void> {
  const fixture = await new Fixture(peer().url, { sessions }).create();
  await assertDefaultRetries({
    label: sessions ? "with sessions" : "without sessions",
    transport: fixture.make(),
    queue: fixture.queue,
    countDeadLetters: async () => (await fixture.messages(fixture.subQueue)).length,
  });
  assert.deepEqual(await fixture.bodies(fixture.dead), []);
}

test(
  "service bus: with no options, a failing message waits and is kept, with and without sessions",
  () =>
    withSignatures(async () => {
      // The queues run concurrently, because each spends 31 s waiting.
      await Promise.all([false, true].map(assertKeptInSubQueue));
    }),
  { ignore },
);
