/**
 * Tests the loading of a broker's client package.
 *
 * @module
 */

import assert from "node:assert/strict";
import { ConnectionError, importClient } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";

async function refusal(name: string, load: () => Promise<unknown>): Promise<ConnectionError> {
  try {
    await importClient(name, load);
  } catch (error) {
    assert.ok(error instanceof ConnectionError);
    return error;
  }
  assert.fail("it was loaded");
}

test("a client that is not installed is fatal, with the commands that install it", async () => {
  // No literal, so that no type check and no bundler looks for it.
  const name = ["bq", "no", "such", "client"].join("-");
  const error = await refusal(name, () => import(name));
  assert.equal(error.fatal, true);
  assert.equal(error.code, "connection");
  assert.equal(
    error.message,
    `Cannot load the client '${name}': the package is not installed; add it with ` +
      `'deno add npm:${name}', 'bun add ${name}' or 'npm install ${name}'`,
  );
});

test("a client that fails to load is fatal with its own message; one that loads is returned", async () => {
  const own = new Error("Cannot find package 'other' imported from somewhere");
  const error = await refusal("mine", () => Promise.reject(own));
  assert.deepEqual([error.fatal, error.cause], [true, own]);
  assert.equal(error.message, `Cannot load the client 'mine': ${own.message}`);
  const module = { default: 1 };
  assert.equal(await importClient("mine", () => Promise.resolve(module)), module);
});
