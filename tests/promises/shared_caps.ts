/**
 * Tests `concurrency.shared` on a real broker. `../fixtures/shared_caps.ts` has its steps.
 *
 * SQS and Service Bus count every delivery, and dead-letter a message at a limit. There, messages
 * wait for each cap for longer than their lease, and must still use only one delivery.
 *
 * @module
 */

import { systemClock } from "@bq/core/codec";
import { memoryCompanion } from "@bq/core/companion";
import assert from "node:assert/strict";
import type { RunningBroker } from "../fixtures/brokers/mod.ts";
import { assertCapsAreShared } from "../fixtures/shared_caps.ts";
import { SHORT_LEASE_MS } from "./plan.ts";
import { type Receive, recordingReceives } from "./recording.ts";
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
  const receives: Receive[] = [];
  await SET_UP_BY_NAME[setUp].create?.(place);
  const ids = await assertCapsAreShared({
    queue: place.queue,
    // A shared subscription may put all of a tenant's messages in one client's receiver queue.
    assignsMessages: SET_UP_BY_NAME[setUp].assignsKeys || setUp === "pulsar shared",
    newTransport: async () => recordingReceives(await transportOf(place), receives),
    newCompanion: () => companion,
    whileWaiting: () => systemClock.sleep(countsDeliveries ? 1.5 * SHORT_LEASE_MS : 0),
  });
  if (!countsDeliveries) return;
  // The queue is fair, so an id may come again as a copy from the companion, with a new count.
  assert.deepEqual(new Set(receives.flatMap((receive) => receive.ids)), new Set(ids));
  assert.deepEqual(receives.flatMap(({ repeatedIds }) => repeatedIds), []);
}
