/**
 * Tests the `credentials` option (`transports/kit/credentials.ts`), which is either a value or a
 * function that returns one.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { askCredentials, checkCredentials, type CredentialsOption } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";

const { signal } = new AbortController();
const WRONG_SHAPE = "expected { username?, password }";

test("askCredentials() calls the credentials function again each time", async () => {
  let calls = 0;
  const option = () => ({ username: "orders", password: `secret ${++calls}` });
  assert.equal((await askCredentials(option, signal)).password, "secret 1");
  assert.equal((await askCredentials(option, signal)).password, "secret 2");
});

test("askCredentials() passes its signal to the credentials function", async () => {
  const credentials = { password: "token" };
  const option = (given: AbortSignal) => Promise.resolve(given === signal ? credentials : null!);
  assert.equal(await askCredentials(option, signal), credentials);
});

const INVALID_CREDENTIALS: readonly { value: unknown; reason: string }[] = [
  { value: undefined, reason: WRONG_SHAPE },
  { value: null, reason: WRONG_SHAPE },
  { value: "user:secret", reason: WRONG_SHAPE },
  { value: {}, reason: "'password' must be a string" },
  { value: { password: 5 }, reason: "'password' must be a string" },
  { value: { username: 5, password: "secret" }, reason: "'username' must be a string" },
  { value: { user: "orders", password: "secret" }, reason: "'user' must be named 'username'" },
];

for (const { value, reason } of INVALID_CREDENTIALS) {
  test(`the credentials ${JSON.stringify(value)} are rejected with an error that reveals no value`, async () => {
    assert.throws(() => checkCredentials(value as CredentialsOption), {
      code: "invalid_option",
      message: `Cannot use 'credentials': ${reason}`,
    });
    const returnsValue = (() => value) as CredentialsOption;
    await assert.rejects(askCredentials(returnsValue, signal), {
      code: "connection",
      fatal: false,
      message: `Cannot connect: the 'credentials' function returned an invalid value: ${reason}`,
    });
  });
}

test("askCredentials() rejects with a non-fatal error that quotes the function's failure", async () => {
  const cause = new Error("the identity service is down");
  const option = () => Promise.reject(cause);
  await assert.rejects(askCredentials(option, signal), {
    code: "connection",
    fatal: false,
    cause,
    message: "Cannot connect: the 'credentials' function failed: the identity service is down",
  });
});
