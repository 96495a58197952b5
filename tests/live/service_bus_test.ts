/**
 * Runs the shared transport suite against `transports/azure-service-bus/` on a real namespace. It
 * registers no test unless `BQ_LIVE_SERVICE_BUS` has a connection string with the Manage right
 * (standard tier or higher). It creates and deletes queues named `q-<uuid>`.
 * Run it with `deno task test:live`.
 *
 * @module
 * @level live
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { serviceBus } from "@bq/azure-service-bus";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { testTransport, type TransportHarness } from "@bq/core/testing";
import { SAMPLE_BODY, SAMPLE_TRACEPARENT } from "../contract/vectors.ts";
import { bodyText, bytes } from "../fixtures/bytes.ts";
import { environment, test } from "../fixtures/harness.ts";
import { freshQueue, QueueFixture } from "../fixtures/queue_fixture.ts";

const LOCK_SECONDS = 10;
const FEATURES = {
  versionGate: true,
  bodyBytes: 250_000,
  leaseMs: LOCK_SECONDS * 1_000,
  quietMs: 2_000,
};
/** The administration client keeps its HTTP connections open. */
const OPTIONS = { sanitize: false, timeoutMs: 300_000 };

async function liveHarness(url: string, sessions: boolean): Promise<TransportHarness> {
  const { ServiceBusAdministrationClient, ServiceBusClient } = await import("@azure/service-bus");
  const admin = new ServiceBusAdministrationClient(url);
  const client = new ServiceBusClient(url);
  const created: string[] = [];
  return {
    transport: () => serviceBus({ url, sessions }),
    async queue() {
      const queue = freshQueue();
      for (const name of [queue, `${queue}.dlq`]) {
        await admin.createQueue(name, {
          requiresSession: sessions,
          lockDuration: `PT${LOCK_SECONDS}S`,
          maxDeliveryCount: 2_000,
          autoDeleteOnIdle: "PT1H",
        });
        created.push(name);
      }
      return queue;
    },
    publishVersion: (queue, body, version) =>
      client.createSender(queue).sendMessages({
        body: Buffer.from(body),
        applicationProperties: { "bq-schema-version": version },
        ...(sessions && { sessionId: "one" }),
      }),
    async close() {
      await client.close();
      for (const name of created) await admin.deleteQueue(name);
    },
  };
}

const url = environment("BQ_LIVE_SERVICE_BUS");
if (url) {
  for (const sessions of [false, true]) {
    const name = `live service bus${sessions ? " sessions" : ""}`;
    testTransport(
      (title, fn) => test(title, fn, OPTIONS),
      name,
      () => liveHarness(url, sessions),
      FEATURES,
    );
  }

  test(
    "live service bus: single and batch REST publishes preserve the body and the typed properties",
    async () => {
      const harness = await liveHarness(url, false);
      await new QueueFixture(await harness.queue()).run(async (fixture) => {
        fixture.onClose(() => harness.close?.());
        const rest = await fixture.opened(serviceBusRest(url));
        const message = { body: bytes(SAMPLE_BODY), headers: { traceparent: SAMPLE_TRACEPARENT } };
        await rest.publish(fixture.queue, [message]);
        await rest.publish(fixture.queue, [message, message]);
        const subscription = await fixture.subscribe(await fixture.opened(harness.transport()));
        for (let n = 0; n < 3; n++) {
          const delivery = (await subscription.receive(1, 30_000))[0]!;
          assert.deepEqual({
            n,
            body: bodyText(delivery),
            schemaVersion: delivery.schemaVersion,
            traceparent: delivery.headers["traceparent"],
          }, { n, body: SAMPLE_BODY, schemaVersion: 1, traceparent: SAMPLE_TRACEPARENT });
        }
      });
    },
    OPTIONS,
  );
}
