/**
 * Tests that the workspace's packages (`deno.json`) resolve by name and share one copy of
 * `@bq/core`.
 *
 * @module
 * @level quick
 * @portable short
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import * as coreByName from "@bq/core";
import * as processByName from "@bq/core/process";
import * as testingByName from "@bq/core/testing";
import * as coreByPath from "../../mod.ts";
import * as processByPath from "../../features/process/mod.ts";
import * as testingByPath from "../../features/testing/mod.ts";
import { test } from "../fixtures/harness.ts";

test("importing @bq/core by name and by path gives the same exports", () => {
  assert.equal(coreByName.BabelQueue, coreByPath.BabelQueue);
  assert.equal(processByName.shutdownSignal, processByPath.shutdownSignal);
  assert.deepEqual(Object.keys(testingByName), Object.keys(testingByPath));
});

// These tests come before those that import a broker's package, which also loads its policy.
for (const broker of readdirSync(new URL("../../transports/", import.meta.url))) {
  if (broker === "kit") continue;
  test(`transports/${broker}/policy.ts loads by itself, and exports a function`, async () => {
    const policy: object = await import(`../../transports/${broker}/policy.ts`);
    assert.ok(
      Object.values(policy).some((value) => typeof value === "function"),
      `the exports are [${Object.keys(policy).join()}]`,
    );
  });
}

const { workspace }: { workspace: string[] } = JSON.parse(
  readFileSync(new URL("../../deno.json", import.meta.url), "utf8"),
);

for (const broker of workspace.flatMap((path) => /transports\/(.+)/.exec(path)?.[1] ?? [])) {
  test(`@bq/${broker} resolves by name, and throws the BabelQueueError class of @bq/core`, async () => {
    const factoryName = broker === "azure-service-bus" ? "serviceBus" : broker;
    const { [factoryName]: createTransport }: Record<string, (options: unknown) => unknown> =
      await import(
        `@bq/${broker}`
      );
    // A number is not a valid argument for any transport.
    assert.throws(
      () => createTransport?.(5),
      (error) => error instanceof coreByName.BabelQueueError,
    );
  });
}
