/**
 * Tests credentials that are a value or a function.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { askCredentials, checkCredentials, type CredentialsOption } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";

const { signal } = new AbortController();
const FORM = "expected { username?, password }";

test("askCredentials() asks a function each time", async () => {
  let asked = 0;
  const option = () => ({ username: "orders", password: `secret ${++asked}` });
  assert.equal((await askCredentials(option, signal)).password, "secret 1");
  assert.equal((await askCredentials(option, signal)).password, "secret 2");
});

test("askCredentials() hands on the signal of the dial", async () => {
  const credentials = { password: "token" };
  const option = (given: AbortSignal) => Promise.resolve(given === signal ? credentials : null!);
  assert.equal(await askCredentials(option, signal), credentials);
});

const UNUSABLE: readonly (readonly [unknown, string])[] = [
  [undefined, FORM],
  [null, FORM],
  ["user:secret", FORM],
  [{}, "'password' must be a string"],
  [{ password: 5 }, "'password' must be a string"],
  [{ username: 5, password: "secret" }, "'username' must be a string"],
  [{ user: "orders", password: "secret" }, "'user' must be named 'username'"],
];

for (const [value, why] of UNUSABLE) {
  test(`credentials refuse ${JSON.stringify(value)}, and no value is in the message`, async () => {
    assert.throws(() => checkCredentials(value as CredentialsOption), {
      code: "invalid_option",
      message: `Cannot use 'credentials': ${why}`,
    });
    const answer = (() => value) as CredentialsOption;
    await assert.rejects(askCredentials(answer, signal), {
      code: "connection",
      fatal: false,
      message: `Cannot connect: the 'credentials' function returned an invalid value: ${why}`,
    });
  });
}

test("askCredentials() names the failure of the function", async () => {
  const cause = new Error("the identity service is down");
  const option = () => Promise.reject(cause);
  await assert.rejects(askCredentials(option, signal), {
    code: "connection",
    fatal: false,
    cause,
    message: "Cannot connect: the 'credentials' function failed: the identity service is down",
  });
});
