/**
 * The examples that need PostgreSQL run, on every platform.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentSql, brokerOfFile, startSql } from "../fixtures/brokers/mod.ts";
import {
  absentPlatforms,
  child,
  type Platform,
  test,
  testedPlatforms,
} from "../fixtures/harness.ts";

const ignore = await absentSql("postgres");
const database = brokerOfFile(ignore, () => startSql("postgres"));

const START: Readonly<Record<Platform, readonly string[]>> = {
  deno: ["run", "-A"],
  bun: ["run"],
  node22: [],
  node24: [],
};

for (const builder of ["kysely", "drizzle"]) {
  for (const platform of testedPlatforms(["deno", "bun", "node22", "node24"])) {
    test(`examples/postgres_outbox_${builder}.ts runs on ${platform}`, async () => {
      const file = `examples/postgres_outbox_${builder}.ts`;
      const { code, stdout, stderr } = await child(platform, [
        ...START[platform],
        file,
        database().url,
      ]);
      assert.deepEqual([code, stdout], [0, "published: 1\nhandled: order 1\n"], stderr);
    }, { ignore: ignore || absentPlatforms(platform) });
  }
}
