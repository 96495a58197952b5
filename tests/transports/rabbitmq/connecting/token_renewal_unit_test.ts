/**
 * When a connection's token is renewed, and which secrets reach the broker.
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
function start(password: string, next: () => string | Promise<string>) {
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
  const { clock, calledAtSeconds, secrets, warnings } = start(token(100), () => tokens.shift()!);
  await clock.advance(120_000);
  assert.deepEqual({ calledAtSeconds, secrets, warnings }, {
    calledAtSeconds: [50, 100],
    secrets: [token(150), token(200)],
    warnings: [],
  });
});

test("a password that is not an unexpired JWT is never renewed", async () => {
  for (const password of ["guest", "a.b.c", "e30.e30.c2lnbmVk", "e30.bnVsbA.c2lnbmVk", token(0)]) {
    const { clock, calledAtSeconds, finished } = start(password, () => token(100));
    await finished;
    assert.deepEqual({ calledAtSeconds, sleeps: clock.pending }, {
      calledAtSeconds: [],
      sleeps: 0,
    });
  }
});

test("a cached token is not sent again, and causes no warning", async () => {
  const { clock, calledAtSeconds, secrets, warnings } = start(token(64), () => token(64));
  await clock.advance(60_000);
  assert.deepEqual({ calledAtSeconds, secrets, warnings }, {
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
  test(`a function that ${fault} causes one warning, and renews once it recovers`, async () => {
    let isDown = true;
    const { clock, secrets, warnings } = start(token(8), () => isDown ? next() : token(9_000));
    await clock.advance(300_000);
    isDown = false;
    await clock.advance(60_000);
    assert.deepEqual(secrets, [token(9_000)]);
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!, /^renewalFailed: Cannot renew the RabbitMQ token: (the )?'cred/);
    assert.match(warnings[0]!, reason);
  });
}

test("after the expiry, the calls back off to one in 30 s", async () => {
  const { clock, calledAtSeconds } = start(token(2), () => token(2));
  await clock.advance(100_000);
  assert.deepEqual(calledAtSeconds, [1, 2, 3, 5, 9, 17, 33, 63, 93]);
});

for (const closes of ["connection", "transport"]) {
  test(`renewal stops when the ${closes} closes`, async () => {
    const { clock, closing, connection, calledAtSeconds, finished } = start(token(100), () => "");
    if (closes === "connection") connection.emit("close");
    else closing.abort();
    await finished;
    assert.deepEqual({ calledAtSeconds, sleeps: clock.pending }, {
      calledAtSeconds: [],
      sleeps: 0,
    });
  });
}
