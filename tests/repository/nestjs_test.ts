/**
 * Runs `examples/nestjs` on Node after compiling it with `tsc`, and on Bun without a build.
 *
 * `deno check` rejects Nest's method decorators, so `tsc` checks the types of the example, and of
 * the samples in `docs/guides/nestjs.md`. Those are marked `typescript`, which other checks skip.
 * The guide's test needs an install, so `tests/platforms/hosts/nest_new_test.ts` runs it.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { parseSampleFileName } from "../../tools/docs/samples.ts";
import { root } from "../../tools/shell.ts";
import { absentRedis, startRedis } from "../fixtures/brokers/mod.ts";
import { absentPlatforms, child, test } from "../fixtures/harness.ts";
import { outputOfServices, type Service } from "../fixtures/service.ts";
import { guideBlocks, shutdownHooksSample, withExtensions } from "../platforms/hosts/nest_guide.ts";

/** Stops the service during a handler, and asserts that it finishes before the mailer closes. */
async function assertDrains(service: Service): Promise<void> {
  const printed = await outputOfServices([service], (text) => text.includes("mailing"));
  assert.equal(printed, "mailing order 1042\nmailed order 1042\nmailer closed\n");
}

async function assertCompiles(args: readonly string[]): Promise<void> {
  const tsc = "node_modules/typescript/bin/tsc";
  const { code, stdout } = await child("node", [tsc, ...args], { timeoutMs: 180_000 });
  assert.equal(code, 0, stdout);
}

/** Writes the guide's modules and providers to a folder in `.out/`, and returns its path. */
function writeGuide(name: string): string {
  const folder = `${root}.out/${name}`;
  rmSync(folder, { recursive: true, force: true });
  mkdirSync(folder, { recursive: true });
  const samples = guideBlocks("typescript").filter((code) => code.includes("export class"));
  assert.notDeepEqual(samples, []);
  const omittedImports = `import { BabelQueue } from "@bq/core";
    import { Injectable } from "@nestjs/common";`;
  for (const [index, code] of samples.entries()) {
    const name = parseSampleFileName(code);
    const module = name ? withExtensions(code) : omittedImports + code;
    writeFileSync(`${folder}/${name ?? `${index}.ts`}`, module);
  }
  const example = "../../examples/nestjs";
  const config = {
    extends: `${example}/tsconfig.json`,
    files: [`${example}/main.ts`],
    include: ["*.ts"],
  };
  writeFileSync(`${folder}/tsconfig.json`, JSON.stringify(config));
  return folder;
}

test(
  "tsc accepts the types of the example, and of the guide's modules and providers",
  () => assertCompiles(["-p", writeGuide("nestjs-guide")]),
  { ignore: absentPlatforms("node") },
);

test("the guide's module publishes an order to Redis, and its worker ships it", async () => {
  const cwd = writeGuide("nestjs-guide-run");
  writeFileSync(
    `${cwd}/main.ts`,
    `import { NestFactory } from "@nestjs/core";
    import { AppModule } from "./app.module.js";
    import { Orders } from "./orders.js";
    const app = await NestFactory.createApplicationContext(AppModule, { logger: ["error", "warn"] });
    ${shutdownHooksSample()}
    await app.get(Orders).create(1042);`,
  );
  const redis = await startRedis({ own: true });
  try {
    writeFileSync(`${cwd}/.env`, `QUEUE_URL=${redis.url}\nWORKER=true\n`);
    const service: Service = { platform: "bun", args: ["main.ts"], cwd };

    const printed = await outputOfServices([service], (text) => text.includes("shipping"));

    assert.equal(printed, "shipping 1042\n");
  } finally {
    await redis.stop();
  }
}, { ignore: absentPlatforms("bun") || await absentRedis({ own: true }) });

test("check:source lists every folder of examples with TypeScript, except NestJS and Next.js", () => {
  const { tasks } = JSON.parse(readFileSync(`${root}deno.json`, "utf8"));
  const checked: string[] = tasks["check:source"].split(" ");
  const unchecked = readdirSync(`${root}examples`, { withFileTypes: true })
    .filter((entry) => entry.isDirectory()).map(({ name }) => `examples/${name}`)
    .filter((path) => readdirSync(root + path).some((name) => name.endsWith(".ts")))
    .filter((path) => !checked.includes(path) && path !== "examples/nextjs");
  assert.deepEqual(unchecked, ["examples/nestjs"]);
});

test(
  "NestJS on Node injects the client, and a SIGTERM drains the worker before providers close",
  async () => {
    await assertCompiles([
      ...["-p", "examples/nestjs", "--outDir", ".out/nestjs", "--noCheck", "--noResolve"],
      ...["--noEmit", "false", "--allowImportingTsExtensions", "false"],
    ]);
    await assertDrains({
      platform: "node",
      args: ["--no-warnings", ".out/nestjs/main.js"],
      cwd: root,
    });
  },
  { ignore: absentPlatforms("node") },
);

test("NestJS on Bun injects the client, and a SIGTERM drains the worker before providers close", () =>
  assertDrains({ platform: "bun", args: ["main.ts"], cwd: `${root}examples/nestjs` }));
