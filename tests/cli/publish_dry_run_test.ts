/**
 * Tests that `bq publish --dry-run` (`cli/commands/publish.ts`) reports data as valid only if a
 * definition, a schema or a plugin has checked it.
 *
 * @module
 * @level short
 */

import type { Config } from "@bq/cli";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { ORDER, Shop } from "./shop.ts";

const MISSPELT = "urn:babel:orders:craeted";

const schemas = mapProvider({ [ORDER]: { type: "object" } });
const definitions: Config["definitions"] = [{
  urn: ORDER,
  schema: { "~standard": { version: 1, vendor: "test", validate: (value) => ({ value }) } },
}];

async function dryRun(config: Config, urn: string): Promise<string> {
  return assertExitCode(await new Shop(config).bq(`publish ${urn} {} --dry-run`)).stdout;
}

const VALIDATING_CONFIGS = [
  { what: "a definition", config: { definitions } },
  { what: "a schema", config: { schemas } },
  { what: "a plugin's check()", config: { plugins: [{ name: "tenant", check(): void {} }] } },
];

for (const { what, config } of VALIDATING_CONFIGS) {
  test(`publish --dry-run reports the data as valid if ${what} accepts it`, async () => {
    assert.equal(await dryRun(config, ORDER), "The data is valid. Nothing was sent.\n");
  });
}

const NON_VALIDATING_CONFIGS = [
  { what: "an empty config", config: {} },
  { what: "a definition for another URN", config: { definitions } },
  { what: "a schema for another URN", config: { schemas } },
  { what: "a plugin without check()", config: { plugins: [{ name: "metrics" }] } },
];

for (const { what, config } of NON_VALIDATING_CONFIGS) {
  test(`with ${what}, publish --dry-run reports the data as not validated`, async () => {
    assert.equal(
      await dryRun(config, MISSPELT),
      `The data was not validated: no schema is configured for '${MISSPELT}'. Nothing was sent.\n`,
    );
  });
}

test("publish --dry-run --json prints only urn and dryRun for unvalidated data", async () => {
  const json = assertExitCode(await new Shop().bq(`publish ${MISSPELT} {} --dry-run --json`));
  assert.deepEqual(valuesIn(json), [{ urn: MISSPELT, dryRun: true }]);
});
