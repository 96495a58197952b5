/**
 * Reads the shared rate limits that release 0.20.0 stored in a Redis companion: windows without an
 * expiry, and a list of their ends. In over 300 years, the limit "all" allows three starts and has
 * used two. The limit "each" allows one for each recipient, which "ann" and "bob" have used.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level short
 */

import { BabelQueue, memory } from "@bq/core";
import { EnvelopeCodec } from "@bq/core/codec";
import type { KeyOf } from "@bq/core/types";
import { receiveMessages } from "@bq/core/webhook";
import { redisCompanion } from "@bq/redis";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const URN = "urn:babel:parcels:book";
const RATE_ENDS = "{bq:companion}:rate_ends";
const noRedis = await absentRedis({ own: true });
const redis = brokerOfFile(noRedis, () => startRedis({ own: true }));

interface Sample {
  readonly windows: Record<string, Record<string, string>>;
  readonly ends: Record<string, number>;
}

test(
  "the starts in a Redis companion of 0.20.0 still count, and keyed windows get an expiry",
  async () => {
    const { windows, ends }: Sample = JSON.parse(
      readFileSync(new URL("./stored_rates.redis.json", import.meta.url), "utf8"),
    );
    const key: KeyOf = ({ data }) => data["to"];
    const client = new Redis(redis().url);
    const bq = new BabelQueue(memory(), {
      queue: "parcels",
      companion: redisCompanion(redis().url),
      rateLimit: [
        { name: "all", max: 3, perMs: 1e13, shared: true },
        { name: "each", max: 1, perMs: 1e13, shared: true, key },
      ],
      onEvent() {},
    });
    bq.handle(URN, () => {});
    const push = async (to: string): Promise<string> => {
      const body = EnvelopeCodec.encode(EnvelopeCodec.make(URN, { to }, { queue: "parcels" }));
      const [result] = await receiveMessages(bq, [{ body }]);
      return result!.status;
    };
    try {
      for (const [name, fields] of Object.entries(windows)) await client.hset(name, fields);
      for (const [name, endsAtMs] of Object.entries(ends)) {
        await client.zadd(
          RATE_ENDS,
          endsAtMs,
          name,
        );
      }

      assert.equal(await push("ann"), "retry");
      assert.equal(await push("cat"), "done");
      assert.equal(await push("dan"), "retry");

      await eventually(async () => await client.exists(RATE_ENDS) === 0);
      const bob = "memory:each/10000000000000/bob";
      assert.equal(await client.pexpiretime(`{bq:companion}:rate:${bob}`), ends[bob]);
    } finally {
      await bq.close();
      await client.quit();
    }
  },
  { ignore: noRedis },
);
