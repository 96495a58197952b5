/**
 * Each kind of client works with the permissions that the guide lists for it, and no others.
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

/** The parameters of `addSecuritySettings`, in their order. */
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

function withOnly(who: string, right: string, work: (fixture: Fixture) => Promise<void>): void {
  test(`${who} needs only '${right}'`, () =>
    withFixture(broker().url, async (fixture) => {
      await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
      const roles = PERMISSIONS.map((name) => name === right ? "amq" : "none");
      await fixture.peer.manage("broker", "addSecuritySettings", fixture.queue, ...roles);
      await work(fixture);
    }), { ignore });
}

withOnly("a publisher", "send", async (fixture) => {
  const { bq } = fixture.client();
  await bq.publish(SAMPLE_URN, {});
  assert.equal((await bq.size()).ready, 2);
});

withOnly("a worker", "consume", async (fixture) => {
  const { bq } = fixture.client();
  bq.handle(SAMPLE_URN, () => {});
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 10_000 })).handled, 1);
});

withOnly("a peek", "browse", async (fixture) => {
  const { bq } = fixture.client();
  assert.equal((await Array.fromAsync(bq.peek(fixture.queue))).length, 1);
});
