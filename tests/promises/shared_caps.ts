/**
 * Tests `concurrency.shared` on a real broker. `../fixtures/shared_caps.ts` has its steps.
 *
 * SQS and Service Bus count every delivery, and dead-letter a message at a limit. There, messages
 * wait for each cap for longer than their lease, and must still be delivered only once.
 *
 * @module
 */

import { systemClock } from "@bq/core/codec";
import { memoryCompanion } from "@bq/core/companion";
import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import type { RunningBroker } from "../fixtures/brokers/mod.ts";
import { text } from "../fixtures/bytes.ts";
import { assertCapsAreShared } from "../fixtures/shared_caps.ts";
import { SHORT_LEASE_MS } from "./plan.ts";
import { SET_UP_BY_NAME } from "./setups.ts";
import { transportOf } from "./transports.ts";
import type { SetUpName } from "./trial.ts";

export async function runSharedCapsTrial(setUp: SetUpName, { url }: RunningBroker): Promise<void> {
  const countsDeliveries = setUp === "sqs standard" || setUp === "service-bus plain";
  // The event only selects the length of the lease.
  const event = countsDeliveries ? "a long wait" : "pauses";
  const trial = { setUp, feature: "plain", event, handlers: 1 } as const;
  const place = { trial, url, queue: `caps-${crypto.randomUUID()}` };
  const companion = memoryCompanion();
  const deliveredIds: string[] = [];
  await SET_UP_BY_NAME[setUp].create?.(place);
  const ids = await assertCapsAreShared({
    queue: place.queue,
    assignsKeys: SET_UP_BY_NAME[setUp].assignsKeys,
    newTransport: async () => recordingDeliveries(await transportOf(place), deliveredIds),
    newCompanion: () => companion,
    whileWaiting: () => systemClock.sleep(countsDeliveries ? 1.5 * SHORT_LEASE_MS : 0),
  });
  if (!countsDeliveries) return;
  assert.deepEqual(deliveredIds.filter((id) => ids.includes(id)).sort(), ids.toSorted());
}

/** Returns a transport that adds the message id of each delivery to `ids`. */
function recordingDeliveries(transport: Transport, ids: string[]): Transport {
  return withMethod(transport, "subscribe", async (...args) => {
    const subscription = await transport.subscribe(...args);
    return withMethod(subscription, "receive", async (...args) => {
      const deliveries = await subscription.receive(...args);
      ids.push(...deliveries.map(({ body }) => JSON.parse(text(body)).meta.id));
      return deliveries;
    });
  });
}

function withMethod<T extends object, K extends keyof T>(target: T, name: K, method: T[K]): T {
  return new Proxy(target, {
    get(_, key): unknown {
      const value: unknown = key === name ? method : Reflect.get(target, key);
      return typeof value === "function" ? value.bind(target) : value;
    },
  });
}
