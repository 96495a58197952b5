/**
 * Runs `examples/nestjs` on Node after compiling it with `tsc`, and on Bun without a build.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { root } from "../../tools/shell.ts";
import { absentPlatforms, child, test } from "../fixtures/harness.ts";
import { outputOfServices, type Service } from "../fixtures/service.ts";

/** Stops the service during a handler, and asserts that it finishes before the mailer closes. */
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

test("NestJS on Bun injects the client, and a SIGTERM drains the worker before providers close", () =>
  assertDrains({ platform: "bun", args: ["main.ts"], cwd: `${root}examples/nestjs` }));
