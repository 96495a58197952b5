/**
 * Tests when a connection's OAuth 2 token is renewed, and which secrets reach the broker
 * (`transports/rabbitmq/connecting/token_renewal.ts`).
 *
 * The token is a JWT that serves as the password. The user's `credentials` function provides the
 * next token.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { EventEmitter } from "node:events";
import { fakeClock } from "@bq/core/testing";
import type { TransportEvent } from "@bq/core/transport";
import { renewToken } from "../../../../transports/rabbitmq/connecting/token_renewal.ts";
import { test } from "../../../fixtures/harness.ts";

/** The fake clock starts at 0, so a token's expiry is also its lifetime. */
function token(expiresAtSeconds: number): string {
  return `e30.${Buffer.from(`{"exp":${expiresAtSeconds}}`).toString("base64url")}.c2lnbmVk`;
}

/** Starts a renewal. `next` provides the result of each later call of `credentials`. */
function startRenewal(password: string, next: () => string | Promise<string>) {
  const clock = fakeClock(0);
  const closing = new AbortController();
  const calledAtSeconds: number[] = [];
  const secrets: string[] = [];
  const warnings: string[] = [];
  const connection = Object.assign(new EventEmitter(), {
    updateSecret: (secret: Buffer) => Promise.resolve(secrets.push(secret.toString())),
  });
  const emit = (event: TransportEvent): void => {
    if (event.type === "warning") warnings.push(`${event.code}: ${event.message}`);
  };
  const finished = renewToken(connection, password, {
    async credentials() {
      calledAtSeconds.push(clock.now() / 1_000);
      return { password: await next() };
    },
    timeoutMs: 10_000,
    context: { clock, emit },
    closed: closing.signal,
  });
  return { clock, closing, connection, calledAtSeconds, secrets, warnings, finished };
}

test("a token is renewed after half of its remaining lifetime", async () => {
  const tokens = [token(150), token(200)];
  const { clock, calledAtSeconds, secrets, warnings } = startRenewal(
    token(100),
    () => tokens.shift()!,
  );
  await clock.advance(120_000);
  assert.deepEqual({ calledAtSeconds, secrets, warnings }, {
    // Halfway from 0 s to 100 s, and then halfway from 50 s to 150 s.
    calledAtSeconds: [50, 100],
    secrets: [token(150), token(200)],
    warnings: [],
  });
});

for (
  const { what, password } of [
    { what: "plain text", password: "guest" },
    { what: "a JWT with unreadable claims", password: "a.b.c" },
    { what: "a JWT with no expiry", password: "e30.e30.c2lnbmVk" },
    { what: "a JWT whose claims are null", password: "e30.bnVsbA.c2lnbmVk" },
    { what: "an expired JWT", password: token(0) },
  ]
) {
  test(`a password that is ${what} is never renewed`, async () => {
    const { clock, calledAtSeconds, finished } = startRenewal(password, () => token(100));
    await finished;
    assert.deepEqual({ calledAtSeconds, sleeps: clock.pending }, {
      calledAtSeconds: [],
      sleeps: 0,
    });
  });
}

test("a cached token is not sent again, and causes no warning", async () => {
  const { clock, calledAtSeconds, secrets, warnings } = startRenewal(token(64), () => token(64));
  await clock.advance(60_000);
  assert.deepEqual({ calledAtSeconds, secrets, warnings }, {
    // Each call comes halfway to the unchanged expiry at 64 s.
    calledAtSeconds: [32, 48, 56, 60],
    secrets: [],
    warnings: [],
  });
});

for (
  const { fault, next, reason } of [
    { fault: "throws", next: () => Promise.reject(new Error("down")), reason: /failed: down/ },
    { fault: "hangs", next: () => new Promise<string>(() => {}), reason: /within 10000 ms/ },
    {
      fault: "returns no token",
      next: () => "503 Service Unavailable",
      reason: /did not return a JWT/,
    },
    { fault: "returns an expired token", next: () => token(1), reason: /an expired token/ },
  ]
) {
  test(`if 'credentials' ${fault}, renewal warns once, and succeeds after the function recovers`, async () => {
    let isDown = true;
    const { clock, secrets, warnings } = startRenewal(
      token(8),
      () => isDown ? next() : token(9_000),
    );
    await clock.advance(300_000);
    isDown = false;
    await clock.advance(60_000);
    assert.deepEqual(secrets, [token(9_000)]);
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!, /^renewalFailed: Cannot renew the RabbitMQ token: (the )?'cred/);
    assert.match(warnings[0]!, reason);
  });
}

test("after the token expires, calls of 'credentials' back off to one every 30 s", async () => {
  const { clock, calledAtSeconds } = startRenewal(token(2), () => token(2));
  await clock.advance(100_000);
  // The minimum wait is 1 s. From the expiry at 2 s, the waits are 1, 2, 4, 8, 16, 30 and 30 s.
  assert.deepEqual(calledAtSeconds, [1, 2, 3, 5, 9, 17, 33, 63, 93]);
});

for (const closes of ["connection", "transport"]) {
  test(`renewal stops when the ${closes} closes`, async () => {
    const { clock, closing, connection, calledAtSeconds, finished } = startRenewal(
      token(100),
      () => "",
    );
    if (closes === "connection") connection.emit("close");
    else closing.abort();
    await finished;
    assert.deepEqual({ calledAtSeconds, sleeps: clock.pending }, {
      calledAtSeconds: [],
      sleeps: 0,
    });
  });
}
