/**
 * Reads a lease that a worker of release 0.21.0 left on Redis's legacy layout when it crashed.
 * Digits 17 to 24 of its token repeat the first eight, which tells it from another SDK's lease.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { Fixture } from "../../transports/redis/fixture.ts";

const noRedis = await absentRedis({ own: true });
const redis = brokerOfFile(noRedis, () => startRedis({ own: true }));

interface Sample {
  readonly value: string;
  readonly member: string;
  /** The end of the lease, in Unix seconds. */
  readonly deadline: number;
}

test("an expired lease of 0.21.0 is requeued, and counts as a crash", async () => {
  const { value, member, deadline }: Sample = JSON.parse(
    readFileSync(new URL("./stored_lease.redis.json", import.meta.url), "utf8"),
  );
  await (await Fixture.open(redis().port, { layout: "legacy" })).run(async (fixture) => {
    await fixture.writeKeys({ processing: [value], deadlines: [{ member, score: deadline }] });
    fixture.now = deadline + 1;
    const delivery = await fixture.reserveOne();
    assert.deepEqual(delivery.body, bytes(value));
    // The count is 0 after a first crash, and undefined without one.
    assert.equal(delivery.crashes, 0);
  });
}, { ignore: noRedis });
