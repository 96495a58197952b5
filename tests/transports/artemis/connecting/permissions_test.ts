/**
 * Tests that publishing, consuming and peeking (`transports/artemis/`) each need only the one
 * permission on the queue that `docs/brokers/artemis.md` lists.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

/** The permissions, in the order in which `addSecuritySettings` takes their roles. */
const PERMISSIONS = [
  "send",
  "consume",
  "createDurableQueue",
  "deleteDurableQueue",
  "createNonDurableQueue",
  "deleteNonDurableQueue",
  "manage",
  "browse",
];

/** Registers a test whose queue contains one message, and grants only `permission`. */
function testWithOnlyPermission(
  who: string,
  permission: string,
  work: (fixture: Fixture) => Promise<void>,
): void {
  test(
    `${who} works with only the permission '${permission}'`,
    () =>
      withFixture(broker().url, async (fixture) => {
        await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
        // The test user has the role `amq`, and nobody has the role `none`.
        const roles = PERMISSIONS.map((name) => name === permission ? "amq" : "none");
        await fixture.peer.manage("broker", "addSecuritySettings", fixture.queue, ...roles);
        await work(fixture);
      }),
    { ignore },
  );
}

testWithOnlyPermission("a publisher", "send", async (fixture) => {
  const { bq } = fixture.client();
  await bq.publish(SAMPLE_URN, {});
  // The message from the setup, and the new message.
  assert.equal((await bq.size()).ready, 2);
});

testWithOnlyPermission("a worker", "consume", async (fixture) => {
  const { bq } = fixture.client();
  bq.handle(SAMPLE_URN, () => {});
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 10_000 })).handled, 1);
});

testWithOnlyPermission("peek()", "browse", async (fixture) => {
  const { bq } = fixture.client();
  assert.equal((await Array.fromAsync(bq.peek(fixture.queue))).length, 1);
});
