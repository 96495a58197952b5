/**
 * Tests the _scratch key_ (`transports/redis/lua/parts/raise.lua`), a temporary Redis key in which
 * the zset layout's script raises a large job's `attempts`. The key must leave no trace and
 * overwrite nothing.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { latinText } from "../../../fixtures/bytes.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { Fixture } from "../fixture.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ persistent: true }));
/** Well above the 2 KB from which the script uses the scratch key. */
const LARGE = "x".repeat(20_000);
const job = (attempts: number): string =>
  `{"job":"urn:a:b:c","data":"${LARGE}","attempts":${attempts}}`;

type Step = (fixture: Fixture, scratchKey: string) => Promise<unknown>;

/** Reserves a large job between the two steps, and asserts that only its `attempts` is raised. */
async function assertReservesLargeJob(
  { before, after }: { before?: Step; after: Step },
): Promise<void> {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  const scratchKey = `${fixture.keys["reserved"]}:scratch`;
  try {
    await fixture.writeKeys({ ready: [job(9)] });
    await before?.(fixture, scratchKey);
    const delivery = await fixture.reserveOne();
    assert.equal(latinText(delivery.body), job(9));
    assert.deepEqual((await fixture.readKeys()).reserved.map(({ member }) => member), [job(10)]);
    await after(fixture, scratchKey);
  } finally {
    await fixture.server.call("DEL", scratchKey);
    await fixture.close();
  }
}

async function readAppendOnlyFiles(server: RespClient): Promise<string> {
  const setting = async (name: string): Promise<string> =>
    latinText((await server.call("CONFIG", "GET", name) as Uint8Array[])[1]!);
  const folder = `${await setting("dir")}/${await setting("appenddirname")}`;
  return readdirSync(folder).map((file) => readFileSync(`${folder}/${file}`, "latin1")).join("");
}

test(
  "the scratch key is gone after the script, and is not in the append-only file",
  () =>
    assertReservesLargeJob({
      async after(fixture, scratchKey) {
        assert.equal(await fixture.server.call("EXISTS", scratchKey), 0);
        const file = await readAppendOnlyFiles(fixture.server);
        assert.ok(file.includes(job(10)), "the reserved job is not in the append-only file");
        assert.ok(file.includes("ZADD"), "the append-only file has no ZADD");
        assert.ok(!file.includes(scratchKey), `${scratchKey} is in the append-only file`);
      },
    }),
  { ignore },
);

test("an existing key with the scratch key's name stays unchanged", () =>
  assertReservesLargeJob({
    before: (fixture, scratchKey) => fixture.server.call("RPUSH", scratchKey, "somebody's"),
    after: async (fixture, scratchKey) =>
      assert.deepEqual(await fixture.list(scratchKey), ["somebody's"]),
  }), { ignore });

for (const denied of [["set"], ["setrange"], ["getdel"], ["setrange", "getdel"]]) {
  test(
    `a user who may not run ${denied.join(" or ")} reserves a large job, and leaves no scratch key`,
    async () => {
      const server = await RespClient.connect(broker().port);
      try {
        // All of this test's connections log in as the default user.
        await server.call("ACL", "SETUSER", "default", ...denied.map((command) => `-${command}`));
        await assertReservesLargeJob({
          async after(fixture, scratchKey) {
            // Without SETRANGE or GETDEL, the script lets the key expire instead of deleting it.
            await eventually(async () =>
              assert.equal(await fixture.server.call("EXISTS", scratchKey), 0)
            );
            await fixture.server.call("ACL", "SETUSER", "default", "+@all");
          },
        });
      } finally {
        await server.call("ACL", "SETUSER", "default", "+@all");
        await server.close();
      }
    },
    { ignore },
  );
}
