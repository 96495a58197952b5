/**
 * Runs `examples/nestjs` on Node after compiling it with `tsc`, and on Bun without a build.
 *
 * `deno check` rejects Nest's method decorators, so `tsc` checks the types of the example, and of
 * the samples in `docs/guides/nestjs.md`. Those are marked `typescript`, which other checks skip.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { parseSampleFileName } from "../../tools/docs/samples.ts";
import { root } from "../../tools/shell.ts";
import { absentPlatforms, child, test } from "../fixtures/harness.ts";
import { outputOfServices, type Service } from "../fixtures/service.ts";

/** Stops the service during a handler, and asserts that it finishes before the mailer closes. */
async function assertDrains(service: Service): Promise<void> {
  const printed = await outputOfServices([service], (text) => text.includes("mailing"));
  assert.equal(printed, "mailing order 1042\nmailed order 1042\nmailer closed\n");
}

async function assertCompiles(args: readonly string[]): Promise<void> {
  const tsc = "node_modules/typescript/bin/tsc";
  const { code, stdout } = await child("node22", [tsc, ...args], { timeoutMs: 180_000 });
  assert.equal(code, 0, stdout);
}

test("tsc accepts the types of the example, and of the guide's modules and providers", async () => {
  const folder = `${root}.out/nestjs-guide`;
  rmSync(folder, { recursive: true, force: true });
  mkdirSync(folder, { recursive: true });
  const page = readFileSync(`${root}docs/guides/nestjs.md`, "utf8");
  const samples = [...page.matchAll(/^```typescript ignore\n([^]*?)^```/gm)]
    .map(([, code]) => code!).filter((code) => code.includes("export class"));
  assert.notDeepEqual(samples, []);
  const omittedImports = `import { BabelQueue } from "@bq/core";
    import { Injectable } from "@nestjs/common";`;
  for (const [index, code] of samples.entries()) {
    const name = parseSampleFileName(code);
    writeFileSync(`${folder}/${name ?? `${index}.ts`}`, name ? code : omittedImports + code);
  }
  const example = "../../examples/nestjs";
  const config = {
    extends: `${example}/tsconfig.json`,
    files: [`${example}/main.ts`],
    include: ["*.ts"],
  };
  writeFileSync(`${folder}/tsconfig.json`, JSON.stringify(config));
  await assertCompiles(["-p", folder]);
}, { ignore: absentPlatforms("node22") });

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
      platform: "node24",
      args: ["--no-warnings", ".out/nestjs/main.js"],
      cwd: root,
    });
  },
  { ignore: absentPlatforms("node22", "node24") },
);

test("NestJS on Bun injects the client, and a SIGTERM drains the worker before providers close", () =>
  assertDrains({ platform: "bun", args: ["main.ts"], cwd: `${root}examples/nestjs` }));
