/**
 * Tests `importClient()` (`transports/kit/client_package.ts`), which loads a broker's client
 * package.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { ConnectionError, importClient } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";

/** Asserts that `importClient()` rejects with a `ConnectionError`, and returns that error. */
async function assertImportFails(
  name: string,
  load: () => Promise<unknown>,
): Promise<ConnectionError> {
  try {
    await importClient(name, load);
  } catch (error) {
    assert.ok(error instanceof ConnectionError, `importClient() rejected with ${error}`);
    return error;
  }
  assert.fail(`importClient() loaded '${name}'`);
}

test("a package that is not installed causes a fatal error that lists the install commands", async () => {
  // The name is computed, so that type checkers and bundlers do not try to resolve it.
  const name = ["bq", "no", "such", "client"].join("-");
  const error = await assertImportFails(name, () => import(name));
  assert.equal(error.fatal, true);
  assert.equal(error.code, "connection");
  assert.equal(
    error.message,
    `Cannot load the client '${name}': the package is not installed; add it with ` +
      `'deno add npm:${name}', 'bun add ${name}' or 'npm install ${name}'`,
  );
});

test("a missing package of this library points to the install page instead of npm", async () => {
  const name = "@bq/rabbitmq";
  const cause = new Error(`Cannot find package '${name}' imported from somewhere`);
  const error = await assertImportFails(name, () => Promise.reject(cause));
  assert.equal(
    error.message,
    `Cannot load the client '${name}': the package is not installed; see ` +
      "docs/getting-started/install.md",
  );
});

test("a package that fails to load causes a fatal error that quotes the cause", async () => {
  const cause = new Error("Cannot find package 'other' imported from somewhere");
  const error = await assertImportFails("mine", () => Promise.reject(cause));
  assert.equal(error.fatal, true);
  assert.equal(error.cause, cause);
  assert.equal(error.message, `Cannot load the client 'mine': ${cause.message}`);
});

test("a package that loads is returned unchanged", async () => {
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

class Client {
  static Client = Client;
}

const DEFAULT_EXPORTS = [
  { what: "a class", exported: Client },
  { what: "an object", exported: { Client } },
];

for (const { what, exported } of DEFAULT_EXPORTS) {
  test(`if a bundled CommonJS package has only ${what} as its default export, the members become named exports`, async () => {
    const module = await importClient("mine", () => Promise.resolve({ default: exported }));
    assert.equal(module.default, exported);
    assert.equal(Reflect.get(module, "Client"), Client);
  });
}

test("in a bundle without require(), the error suggests createRequire or an external package", async () => {
  const thrown = new Error('Dynamic require of "events" is not supported');
  const error = await assertImportFails("mine", () => Promise.reject(thrown));
  assert.match(error.message, /createRequire from node:module, or mark 'mine' as external$/);
});
