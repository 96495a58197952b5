/**
 * The scratch key of large jobs leaves no trace and overwrites nothing.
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
import { Fixture, type FixtureOptions } from "../fixture.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ persistent: true }));
const LARGE = "x".repeat(20_000);
const job = (attempts: number): string =>
  `{"job":"urn:a:b:c","data":"${LARGE}","attempts":${attempts}}`;

/** Reserves a large job, whose member has to be the spliced one. */
async function reserved(
  prepare: (fixture: Fixture, scratch: string) => Promise<unknown>,
  check: (fixture: Fixture, scratch: string) => Promise<unknown>,
  options: Partial<FixtureOptions> = {},
): Promise<void> {
  const fixture = await Fixture.open(broker().port, { layout: "zset", ...options });
  const scratch = `${fixture.keys["reserved"]}:scratch`;
  try {
    await fixture.writeKeys({ ready: [job(9)] });
    await prepare(fixture, scratch);
    const delivery = await fixture.reserveOne();
    assert.equal(latinText(delivery.body), job(9));
    assert.deepEqual((await fixture.readKeys()).reserved.map(({ member }) => member), [job(10)]);
    await check(fixture, scratch);
  } finally {
    await fixture.server.call("DEL", scratch);
    await fixture.close();
  }
}

async function appended(server: RespClient): Promise<string> {
  const setting = async (name: string): Promise<string> =>
    latinText((await server.call("CONFIG", "GET", name) as Uint8Array[])[1]!);
  const folder = `${await setting("dir")}/${await setting("appenddirname")}`;
  return readdirSync(folder).map((file) => readFileSync(`${folder}/${file}`, "latin1")).join("");
}

test(
  "the scratch key is gone after the script, and is not in the append-only file",
  () =>
    reserved(
      () => Promise.resolve(),
      async (fixture, scratch) => {
        assert.equal(await fixture.server.call("EXISTS", scratch), 0);
        const file = await appended(fixture.server);
        assert.ok(file.includes(job(10)) && file.includes("ZADD"));
        assert.ok(!file.includes(scratch), "the key is in the file");
      },
    ),
  { ignore },
);

test("an existing key with the scratch key's name stays unchanged", () =>
  reserved(
    (fixture, scratch) => fixture.server.call("RPUSH", scratch, "somebody's"),
    async (fixture, scratch) => assert.deepEqual(await fixture.list(scratch), ["somebody's"]),
  ), { ignore });

for (const denied of [["set"], ["setrange"], ["getdel"], ["setrange", "getdel"]]) {
  test(`a user without ${denied.join(", ")} still reserves large jobs`, async () => {
    const server = await RespClient.connect(broker().port);
    try {
      // Every connection of the test is of that user.
      await server.call("ACL", "SETUSER", "default", ...denied.map((command) => `-${command}`));
      await reserved(
        () => Promise.resolve(),
        async (fixture, scratch) => {
          await eventually(async () =>
            assert.equal(await fixture.server.call("EXISTS", scratch), 0)
          );
          await fixture.server.call("ACL", "SETUSER", "default", "+@all");
        },
      );
    } finally {
      await server.call("ACL", "SETUSER", "default", "+@all");
      await server.close();
    }
  }, { ignore });
}
