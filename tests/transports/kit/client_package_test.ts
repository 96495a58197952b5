/**
 * Tests the loading of a broker's client package.
 *
 * @module
 * @level unit
 * @portable long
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

test("the install commands name the version, also when a subpath is imported", async () => {
  const name = ["bq", "no", "such", "client"].join("-");
  await assert.rejects(
    importClient(name, () => import(`${name}/part`), "6.0"),
    new RegExp(`'bun add ${name}@6.0' or 'npm install ${name}@6.0'$`),
  );
});

test("a CommonJS package that a bundle gives as `default` alone has its members", async () => {
  class Client {
    static Client = Client;
  }
  for (const exported of [Client, { Client }]) {
    const module = await importClient("mine", () => Promise.resolve({ default: exported }));
    assert.equal(module.default, exported);
    assert.equal(Reflect.get(module, "Client"), Client);
  }
});

test("a bundle without `require` is told how to get one", async () => {
  const thrown = new Error('Dynamic require of "events" is not supported');
  const error = await refusal("mine", () => Promise.reject(thrown));
  assert.match(error.message, /createRequire from node:module, or mark 'mine' as external$/);
});
