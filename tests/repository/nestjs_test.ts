/**
 * The NestJS example, compiled as Nest projects are, and run without a build on Bun.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { root } from "../../tools/shell.ts";
import { absentPlatforms, child, test } from "../fixtures/harness.ts";
import { outputOfServices, type Service } from "../fixtures/service.ts";

async function assertDrains(service: Service): Promise<void> {
  const printed = await outputOfServices([service], (text) => text.includes("mailing"));
  assert.equal(printed, "mailing order 1042\nmailed order 1042\nmailer closed\n");
}

test(
  "NestJS on Node injects the client, and a SIGTERM drains the worker before providers close",
  async () => {
    const tsc = [
      "node_modules/typescript/bin/tsc",
      "-p",
      "examples/nestjs",
      "--noCheck",
      "--noResolve",
    ];
    const { code, stdout } = await child("node22", [...tsc, "--outDir", ".out/nestjs"], {
      timeoutMs: 90_000,
    });
    assert.equal(code, 0, stdout);
    await assertDrains({
      platform: "node24",
      args: ["--no-warnings", ".out/nestjs/main.js"],
      cwd: root,
    });
  },
  { ignore: absentPlatforms("node22", "node24") },
);

test("NestJS on Bun does the same", () =>
  assertDrains({ platform: "bun", args: ["main.ts"], cwd: `${root}examples/nestjs` }));
