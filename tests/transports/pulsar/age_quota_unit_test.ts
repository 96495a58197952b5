/**
 * Tests how `transports/pulsar/clients/admin_api.ts` judges a quota on the age of a backlog.
 *
 * The broker reports the age from its last periodic check, even if the backlog has been cleared
 * since. A test cannot control when that check runs, so these tests supply the broker's answers.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { Admin } from "../../../transports/pulsar/clients/admin_api.ts";
import type { ExpiryWarnings } from "../../../transports/pulsar/clients/expiry_warnings.ts";
import { Topic } from "../../../transports/pulsar/connecting/topics.ts";
import { resolveOptions } from "../../../transports/pulsar/options.ts";
import { test } from "../../fixtures/harness.ts";

/** Returns whether a topic counts as full, if its reported age is twice its quota. */
async function isRefused({ backlogSize }: { backlogSize: number }): Promise<boolean> {
  const answers = new Map<string | undefined, object>([
    ["partitions", { partitions: 0 }],
    ["stats", { backlogSize, oldestBacklogMessageAgeSeconds: 20 }],
    ["backlogQuotaMap", { message_age: { limitTime: 10, policy: "producer_exception" } }],
  ]);
  const options = resolveOptions({ url: "ws://127.0.0.1:1" });
  const { signal } = new AbortController();
  const warnings: Partial<ExpiryWarnings> = { observe() {} };
  const admin = new Admin(options, fakeClock(), signal, warnings as ExpiryWarnings);
  const realFetch = globalThis.fetch;
  globalThis.fetch = (url) => {
    const resource = new URL(String(url)).pathname.split("/").at(-1);
    return Promise.resolve(Response.json(answers.get(resource) ?? {}));
  };
  try {
    const refusal = await admin.findProducerRefusal(Topic.of("orders", options), false, signal);
    return refusal !== undefined;
  } finally {
    globalThis.fetch = realFetch;
  }
}

test("a backlog that is older than the age quota refuses producers", async () => {
  assert.equal(await isRefused({ backlogSize: 100 }), true);
});

test("an empty backlog refuses no producer, whatever its reported age", async () => {
  assert.equal(await isRefused({ backlogSize: 0 }), false);
});
