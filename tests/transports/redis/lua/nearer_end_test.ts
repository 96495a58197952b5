/**
 * Tests from which end a settlement searches the legacy layout's processing list
 * (`transports/redis/lua/legacy_work.lua`). A search from the far end makes Redis's work grow with
 * the square of the retries that wait in workers. `MONITOR` shows the commands that the script runs.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { Redis } from "ioredis";
import type { Settlement } from "@bq/core/transport";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { Fixture } from "../fixture.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

const BODY = '{"job":"urn:babel:n","trace_id":"t","data":{},' +
  '"meta":{"id":"1","schema_version":1},"attempts":0}';
const RETRY: Settlement = {
  kind: "retry",
  body: new TextEncoder().encode(BODY.replace('"attempts":0', '"attempts":1')),
  attempts: 1,
  delayMs: 0,
};
/** `LREM`'s count for a search from each end. */
const LREM_COUNTS = { head: "1", tail: "-1" };

/**
 * Settles a message that is in flight between `older` and `younger` others.
 *
 * @returns The commands that the script ran on the processing list, without their key.
 */
async function commandsToSettle(
  settlement: Settlement,
  older: number,
  younger: number,
): Promise<string[][]> {
  const fixture = await Fixture.open(broker().port, { layout: "legacy" });
  const client = new Redis(broker().url, { lazyConnect: true });
  const monitor = await client.monitor();
  try {
    const { server } = fixture;
    const processing = fixture.keys["processing"]!;
    await fixture.writeKeys({ ready: [BODY] });
    const delivery = await fixture.reserveOne();
    for (const [push, count] of [["LPUSH", older], ["RPUSH", younger]] as const) {
      if (count > 0) await server.call(push, processing, ...Array<string>(count).fill("other"));
    }

    const seen: { source: string; command: string[] }[] = [];
    monitor.on("monitor", (_time, command, source) => seen.push({ source, command }));
    await server.call("ECHO", "start");
    await settleOne(await fixture.subscription(), delivery, settlement);
    await server.call("ECHO", "end");
    const indexOf = (marker: string): number => seen.findIndex((s) => s.command[1] === marker);
    await eventually(() => indexOf("end") >= 0);

    assert.deepEqual(await fixture.list(processing), Array(older + younger).fill("other"));
    return seen.slice(indexOf("start"))
      .filter(({ source, command }) => source === "lua" && command[1] === processing)
      .map(({ command }) => command.toSpliced(1, 1));
  } finally {
    // ioredis keeps a timer until the socket has closed.
    const hasEnded = once(monitor, "end");
    monitor.disconnect();
    client.disconnect();
    await hasEnded;
    await fixture.close();
  }
}

const CASES = [
  { what: "a retry", settlement: RETRY, older: 0, younger: 20_000, end: "head" },
  { what: "a retry", settlement: RETRY, older: 5_000, younger: 45_000, end: "head" },
  { what: "a retry", settlement: RETRY, older: 20_000, younger: 0, end: "tail" },
  { what: "a retry", settlement: RETRY, older: 20_000, younger: 700, end: "tail" },
  { what: "a return", settlement: { kind: "return" }, older: 0, younger: 20_000, end: "head" },
  {
    what: "a return to the head",
    settlement: { kind: "return", unstarted: true, hasRun: true },
    older: 0,
    younger: 20_000,
    end: "head",
  },
] as const;

for (const { what, settlement, older, younger, end } of CASES) {
  test(
    `${what} between ${older} older and ${younger} younger messages searches from the ${end}`,
    async () => {
      const commands = await commandsToSettle(settlement, older, younger);

      assert.deepEqual(commands.at(-1), ["LREM", LREM_COUNTS[end], BODY]);
      // The search for the nearer end starts with 64 values, and widens eightfold.
      const reach = Math.max(
        ...commands.filter(([name]) => name === "LPOS").map((c) => +c.at(-1)!),
      );
      const maxReach = Math.max(64, 8 * Math.min(older, younger));
      assert.ok(reach <= maxReach, `LPOS could search ${reach} values`);
    },
    { ignore },
  );
}

test("a single acknowledgement runs only LREM on a long processing list", async () => {
  assert.deepEqual(await commandsToSettle({ kind: "ack" }, 20_000, 0), [["LREM", "-1", BODY]]);
}, { ignore });
