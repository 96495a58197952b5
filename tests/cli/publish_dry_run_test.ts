/**
 * Tests that `bq publish --dry-run` calls data valid only if something has checked it.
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

test("data that a definition, a schema or a plugin has accepted is valid", async () => {
  const plugins = [{ name: "tenant", check(): void {} }];
  for (const config of [{ definitions }, { schemas }, { plugins }]) {
    assert.equal(await dryRun(config, ORDER), "The data is valid. Nothing was sent.\n");
  }
});

test("data that nothing has checked is not called valid", async () => {
  for (const config of [{}, { definitions }, { schemas }, { plugins: [{ name: "metrics" }] }]) {
    assert.equal(
      await dryRun(config, MISSPELT),
      `The data was not validated: no schema is configured for '${MISSPELT}'. Nothing was sent.\n`,
    );
  }
  const json = assertExitCode(await new Shop().bq(`publish ${MISSPELT} {} --dry-run --json`));
  assert.deepEqual(valuesIn(json), [{ urn: MISSPELT, dryRun: true }]);
});
