/**
 * Tests which request objects `receiveWebhook()` and `monitor()` accept, and the error for the
 * others (`internal/util/fetch_request.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { monitor } from "@bq/core";
import { InMemoryStore } from "@bq/core/idempotency";
import { receiveWebhook, signWebhook } from "@bq/core/webhook";
import { Hono } from "hono";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { NOW_MS, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const secret = btoa("the secret of these tests");
const REFUSAL = { code: "invalid_option", message: /pass c\.req\.raw.*getRequestListener\(\)/ };
/** The members of Express's `req`, after a body parser has run. */
const EXPRESS_REQUEST = { method: "POST", url: "/live", headers: { host: "localhost" }, body: {} };

async function honoContext(method: string): Promise<{ req: unknown }> {
  const { promise, resolve } = Promise.withResolvers<{ req: unknown }>();
  const app = new Hono().all("*", (c) => {
    resolve(c);
    return c.body(null);
  });
  await app.request("/live", { method });
  return await promise;
}

interface RequestCase {
  readonly what: string;
  readonly create: (method: string) => unknown;
}

const REFUSED_BY_BOTH: RequestCase[] = [
  { what: "Hono's context", create: honoContext },
  { what: "Express's req", create: () => EXPRESS_REQUEST },
  { what: "undefined", create: () => undefined },
];
const REFUSED_BY_WEBHOOK: RequestCase[] = [
  ...REFUSED_BY_BOTH,
  { what: "Hono's c.req", create: async (method) => (await honoContext(method)).req },
  {
    what: "a request with a parsed body",
    create: () => ({ ...EXPRESS_REQUEST, headers: new Headers() }),
  },
];

for (const { what, create } of REFUSED_BY_WEBHOOK) {
  test(`receiveWebhook() rejects ${what}, and explains what to pass instead`, () =>
    withClient({}, async ({ bq }) => {
      const options = { secret, replayCache: new InMemoryStore() };
      const request = await create("POST");
      await assert.rejects(receiveWebhook(bq, request as Request, options), REFUSAL);
    }));
}

test("receiveWebhook() accepts an object that has the members of a Request", () =>
  withClient({}, async ({ bq }) => {
    bq.handle(SAMPLE_URN, () => {});
    const headers = new Headers(await signWebhook(SAMPLE_BODY, { secret, nowMs: NOW_MS }));
    const request = { method: "POST", headers, body: new Response(SAMPLE_BODY).body } as Request;
    const options = { secret, replayCache: new InMemoryStore() };
    assert.equal((await receiveWebhook(bq, request, options)).status, 200);
    assert.equal((await receiveWebhook(bq, { method: "GET" } as Request, options)).status, 405);
  }));

test("monitor() accepts Hono's c.req, which has a full URL", () =>
  withClient({}, async ({ bq }) => {
    const handler = monitor(bq);
    const context = await honoContext("GET");
    assert.equal((await handler(context.req as Request)).status, 200);
  }));

for (const { what, create } of REFUSED_BY_BOTH) {
  test(`monitor() rejects ${what}, and explains what to pass instead`, () =>
    withClient({}, async ({ bq }) => {
      const handler = monitor(bq);
      const request = await create("GET");
      await assert.rejects(handler(request as Request), REFUSAL);
    }));
}
