/**
 * A fair worker leaves a gap after a claim that has mostly met keys at their caps, unless that would leave slots idle.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { KeyRoom } from "../../../features/companion/fair/key_room.ts";
import { Picker } from "../../../features/companion/fair/picker.ts";
import { encodeTimer } from "../../../features/companion/timers/timer.ts";
import { test } from "../../fixtures/harness.ts";

const RUN_MS = 10_000;

/** Returns a picker that has met every tenant. Each is at its cap of one job, and each claim reads one round. */
async function amongFullTenants(length: number) {
  const waiting = Array.from({ length }, (_, n) => `tenant-${n}`);
  const running = new Set(waiting);
  const entryOf = (key: string) => ({
    data: encodeTimer({ queue: "default", dueAtMs: 0, message: { body: Uint8Array.of(1), key } }),
  });
  const mustYield = () => false;
  const parts = {
    line: { hasWaiting: true, claim: () => waiting.map(entryOf) },
    worker: { keyOf: ({ key }: { key: string }) => ({ key }) },
    demand: {
      hasCap: true,
      countsKeys: true,
      shares: { skipsBefore: () => 0, mustYield, judge() {}, released() {} },
      quickestMsOf: () => RUN_MS,
      keyRoom(coming: readonly string[]) {
        const room = new KeyRoom({ perKey: 1, lookAhead: 0, startsSoon: () => 0, mustYield });
        for (const key of [...running, ...coming]) room.add(key);
        return room;
      },
    },
  };
  const picker = new Picker(parts as unknown as ConstructorParameters<typeof Picker>[0]);
  await picker.claim(1);
  return { picker, waiting, running };
}

test("after a costly claim, the gap is a twentieth of a run, once its message has come", async () => {
  const { picker, running } = await amongFullTenants(40);
  running.delete("tenant-7");
  assert.deepEqual((await picker.claim(1))!.due.map(({ key }) => key), ["tenant-7"]);
  assert.equal(picker.gapMs(), 0);
  picker.expectOnly(0);
  assert.equal(picker.gapMs(), RUN_MS / 20);
});

test("no gap follows a release that has gone to another worker", async () => {
  const { picker, running } = await amongFullTenants(40);
  running.delete("tenant-7");
  await picker.claim(1);
  picker.expectOnly(0);
  picker.missed();
  assert.equal(picker.gapMs(), 0);
});

test("no gap follows a claim that has found a new tenant", async () => {
  const { picker, waiting } = await amongFullTenants(40);
  waiting.push("newcomer");
  await picker.claim(1);
  picker.expectOnly(0);
  assert.equal(picker.gapMs(), 0);
});

test("no gap follows a claim among a few full tenants", async () => {
  const { picker } = await amongFullTenants(10);
  await picker.claim(1);
  assert.equal(picker.gapMs(), 0);
});
