/**
 * Adapts RabbitMQ to the shared transport suite (`testTransport`), for any queue type and `receive`
 * mode.
 *
 * @module
 */

import { rabbitmq, type RabbitmqOptions } from "@bq/rabbitmq";
import type { SuiteFeatures, TransportHarness } from "@bq/core/testing";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { Admin } from "./admin.ts";

/** Features for the suite. The shortest delay queue delays a message for a second. */
export const FEATURES: SuiteFeatures = { failWrites: true, quietMs: 300, clockMs: 400 };

/** Tests that wait for seconds and behave the same in every mode, with the reason to skip them. */
const SLOW_TESTS: Readonly<Record<string, string>> = Object.fromEntries([
  "a delayed message comes in its time, or is refused where publishes cannot be delayed",
  "the wait before a retry passes",
  "the wait that a handler asks for passes",
  "a handler that takes longer than the lease keeps its message",
].map((title) => [title, "run once, with the default mode"]));

/** Returns the suite's features for a non-default mode, which skips the slow tests. */
export function quickFeatures(): SuiteFeatures {
  return { ...FEATURES, quietMs: 100, skip: SLOW_TESTS };
}

/** The arguments of a queue that refuses every publish. */
const ALWAYS_FULL = {
  "x-queue-type": "classic",
  "x-max-length": 0,
  "x-overflow": "reject-publish",
};

/** Prepares RabbitMQ for one test of the suite. */
export async function rabbitmqHarness(
  broker: RunningBroker,
  options: RabbitmqOptions = {},
): Promise<TransportHarness> {
  const admin = await Admin.open(broker.url);
  const queues: string[] = [];
  const urlOption = options.client === undefined ? { url: broker.url } : {};
  return {
    transport: () => rabbitmq({ delay: "queues", pollIntervalMs: 50, ...urlOption, ...options }),
    queue() {
      const queue = admin.queue();
      queues.push(queue);
      return queue;
    },
    async failWrites(on) {
      for (const queue of queues) {
        await admin.delete(`${queue}.dlq`);
        if (on) await admin.declare(`${queue}.dlq`, ALWAYS_FULL);
      }
    },
    restartBroker: () => broker.restart(),
    close: () => admin.close(),
  };
}
