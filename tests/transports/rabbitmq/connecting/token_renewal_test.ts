/**
 * Tests that a broker with the OAuth 2 plugin accepts a renewed token on an open connection
 * (`transports/rabbitmq/connecting/token_renewal.ts`).
 *
 * A _token_ is a JWT that serves as the password. If `credentials` is a function, the transport
 * calls it again after half of the token's remaining lifetime.
 *
 * @module
 * @level long
 * @portable long
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { createHmac } from "node:crypto";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withFixture } from "../fixture.ts";

const SIGNING_KEY = crypto.randomUUID();
const LIFETIME_SECONDS = 10;

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, async () => {
  const server = await startRabbitmq({
    // A channel caches its permissions until its next tick, by default for a minute.
    vm: "-env RABBITMQ_ENABLED_PLUGINS rabbitmq_auth_backend_oauth2 " +
      "-rabbit channel_tick_interval 200",
    conf: [
      "auth_backends.1 = internal",
      "auth_backends.2 = rabbit_auth_backend_oauth2",
      "auth_oauth2.resource_server_id = rabbitmq",
    ],
  });
  const key = JSON.stringify({ kty: "oct", alg: "HS256", kid: "k", k: base64url(SIGNING_KEY) });
  await server.ctl("eval", `uaa_jwt:add_signing_key(<<"k">>, json, <<${JSON.stringify(key)}>>).`);
  return server;
});

function base64url(text: string): string {
  return Buffer.from(text).toString("base64url");
}

function createToken(lifetimeSeconds: number): string {
  const claims = {
    sub: "shop",
    aud: "rabbitmq",
    exp: Math.ceil(Date.now() / 1_000) + lifetimeSeconds,
    scope: "rabbitmq.read:*/* rabbitmq.write:*/* rabbitmq.configure:*/*",
  };
  const signed = [{ alg: "HS256", typ: "JWT", kid: "k" }, claims]
    .map((part) => base64url(JSON.stringify(part))).join(".");
  return `${signed}.${createHmac("sha256", SIGNING_KEY).update(signed).digest("base64url")}`;
}

test(
  "publishes and retries continue on the same connections after their first token has expired",
  () =>
    withFixture(broker(), async ({ client, queue, transport }) => {
      const url = `amqp://127.0.0.1:${broker().port}`;
      let lifetimeSeconds = LIFETIME_SECONDS;
      const credentials = () => ({ password: createToken(lifetimeSeconds) });
      const { bq, seen } = client({ retry: { baseMs: 0 } }, transport({ url, credentials }));
      let handled = 0;
      bq.handle(SAMPLE_URN, (_, { attempt }) => {
        if (attempt === 1) throw new Error("busy");
        handled++;
      });
      const running = bq.run();
      await bq.publish(SAMPLE_URN, {});
      await eventually(() => handled === 1);
      // From now on, a renewed token outlasts the test.
      lifetimeSeconds = 3_600;

      // This client's token expires last and cannot be renewed. Once the broker refuses its
      // publishes, the worker's first tokens have expired too.
      const fixed = { password: createToken(LIFETIME_SECONDS + 1) };
      const nonRenewing = client({}, transport({ url, credentials: fixed })).bq;
      const probe = { queue: `${queue}.dlq`, timeoutMs: 5_000 };
      await nonRenewing.publish(SAMPLE_URN, {}, probe);
      await eventually(() => assert.rejects(nonRenewing.publish(SAMPLE_URN, {}, probe)), {
        timeoutMs: 60_000,
      });

      await bq.publish(SAMPLE_URN, {});
      await eventually(() => handled === 2);
      assert.deepEqual(seen.of("disconnected"), []);
      assert.deepEqual(seen.of("warning").filter(({ code }) => code === "renewalFailed"), []);
      await Promise.all([bq.close(), running]);
    }),
  { ignore, timeoutMs: 240_000 },
);
