/**
 * Runs `examples/postgres_outbox_*.ts` against PostgreSQL on every platform.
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

const RUN_ARGS: Readonly<Record<Platform, readonly string[]>> = {
  deno: ["run", "-A"],
  bun: ["run"],
  node: [],
};

for (const builder of ["kysely", "drizzle"]) {
  for (const platform of testedPlatforms(["deno", "bun", "node"])) {
    test(
      `examples/postgres_outbox_${builder}.ts relays and handles its order on ${platform}`,
      async () => {
        const file = `examples/postgres_outbox_${builder}.ts`;
        const { code, stdout, stderr } = await child(platform, [
          ...RUN_ARGS[platform],
          file,
          database().url,
        ]);
        assert.equal(code, 0, stderr);
        assert.equal(stdout, "published: 1\nhandled: order 1\n");
      },
      { ignore: ignore || absentPlatforms(platform) },
    );
  }
}
