/**
 * Tests how the default wait (`transports/redis/clients/default_wait.ts`) treats a demotion during
 * `WAIT`. A real server cannot be demoted reliably within those 250 ms, so the replies are scripted.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import {
  DefaultWait,
  DefaultWaitSetup,
} from "../../../../transports/redis/clients/default_wait.ts";
import { UncertainError, UnsentError } from "../../../../transports/redis/errors.ts";
import { test } from "../../../fixtures/harness.ts";

const INFO = "role:master\r\nslave0:ip=127.0.0.1,port=1,state=online,offset=9,lag=1\r\n";
const UNBLOCKED = "UNBLOCKED force unblock from blocking operation, instance state changed";
const REPLICA = "ERR WAIT cannot be used with replica instances.";
const write = (): Promise<number> => Promise.resolve(7);

function createWait(waitError: string, isClusterNode: boolean, info = INFO): DefaultWait {
  const call = ([command]: readonly unknown[]): Promise<string> =>
    command === "INFO" ? Promise.resolve(info) : Promise.reject(new Error(waitError));
  const setup = new DefaultWaitSetup({ clock: systemClock, emit: () => assert.fail("a warning") });
  const wait = new DefaultWait({ call }, setup, isClusterNode);
  if (!isClusterNode) wait.observe(info);
  return wait;
}

for (const reply of [UNBLOCKED, REPLICA]) {
  test(`'${reply}' makes a write uncertain, except on a cluster node`, async () => {
    await assert.rejects(createWait(reply, false).writeAndConfirm(write), UncertainError);
    assert.equal(await createWait(reply, true).writeAndConfirm(write), 7);
  });
}

test("a command that is lost behind UNBLOCKED counts as unsent", async () => {
  const wait = createWait(UNBLOCKED, false);
  const closed = new Error("Connection is closed.");
  assert.equal(wait.explain(closed), closed);
  const uncertain = await wait.writeAndConfirm(write).catch((error) => error);
  assert.equal(wait.explain(uncertain), uncertain);
  assert.ok(wait.explain(closed) instanceof UnsentError);
});

test("a write does not wait for a replica that lags or is still loading", async () => {
  for (const info of [INFO.replace("lag=1", "lag=10"), INFO.replace("online", "wait_bgsave")]) {
    assert.equal(await createWait(UNBLOCKED, false, info).writeAndConfirm(write), 7);
  }
});

test("a write waits for an online replica without an offset, whose lag counts writes", async () => {
  const info = INFO.replace("offset=9,lag=1", "lag=37");
  await assert.rejects(createWait(UNBLOCKED, false, info).writeAndConfirm(write), UncertainError);
  const loading = info.replace("online", "full_sync");
  assert.equal(await createWait(UNBLOCKED, false, loading).writeAndConfirm(write), 7);
});
