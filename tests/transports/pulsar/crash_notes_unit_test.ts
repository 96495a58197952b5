/**
 * Tests the time limits of `transports/pulsar/receiving/crash_notes.ts`. They last up to a day, so
 * these tests use a fake clock and supply the broker's answers.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { ExpiryWarnings } from "../../../transports/pulsar/clients/expiry_warnings.ts";
import { Topic } from "../../../transports/pulsar/connecting/topics.ts";
import { resolveOptions } from "../../../transports/pulsar/options.ts";
import { CrashNotes } from "../../../transports/pulsar/receiving/crash_notes.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

const NOW_MS = 1_700_000_000_000;
const OTHER_WORKER = "bq-worker.bq-other-1-";

/** Registers a worker with a subscription that has no consumers, and returns what it writes. */
async function propertiesAfterJoin(
  stored: Record<string, string>,
  { hasLostConnection = false } = {},
): Promise<Record<string, string>> {
  const options = resolveOptions({ url: "ws://127.0.0.1:1" });
  const transportContext = context({ clock: { ...fakeClock(), now: () => NOW_MS } });
  const warnings = new ExpiryWarnings(transportContext, options.subscription);
  const notes = new CrashNotes(options, Topic.of("orders", options), transportContext, warnings);
  const stats = { consumers: [], msgBacklog: 1, subscriptionProperties: stored };
  let written: Record<string, string> | undefined;
  const realFetch = globalThis.fetch;
  globalThis.fetch = async (url, init) => {
    const request = new Request(url, init);
    if (request.method === "PUT") written = await request.json();
    return Response.json({ partitions: 0, subscriptions: { [options.subscription]: stats } });
  };
  try {
    if (hasLostConnection) notes.connectionLost();
    await notes.join(notes.newName(), 1);
  } finally {
    globalThis.fetch = realFetch;
  }
  assert.ok(written, "the worker wrote no properties");
  return written;
}

test("a worker without a consumer is marked with the time when it was found dead", async () => {
  const properties = await propertiesAfterJoin({ [OTHER_WORKER]: "4" });
  assert.equal(properties[OTHER_WORKER], `4 ${NOW_MS}`);
});

test("a transport that has just lost its connection declares no worker dead", async () => {
  const properties = await propertiesAfterJoin({ [OTHER_WORKER]: "4" }, {
    hasLostConnection: true,
  });
  assert.equal(properties[OTHER_WORKER], "4");
});

test("a dead worker's name is removed after 10 s", async () => {
  const properties = await propertiesAfterJoin({ [OTHER_WORKER]: `4 ${NOW_MS - 10_000}` });
  assert.equal(properties[OTHER_WORKER], undefined);
});

test("a suspect list is removed after a day without a change", async () => {
  const properties = await propertiesAfterJoin({
    "bq-suspects": `${NOW_MS - 86_400_000} -1:1:1:0`,
  });
  assert.equal(properties["bq-suspects"], undefined);
});
