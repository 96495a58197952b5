/**
 * Runs the trial of a client that has no options at all. The handler's dependency is down for a
 * while, and the default backoff must carry every message through that outage, even if a deploy
 * replaces the worker.
 *
 * @module
 */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { BabelQueue } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import type { RunningBroker } from "../fixtures/brokers/mod.ts";
import { eventually } from "../fixtures/harness.ts";
import { URNS } from "./plan.ts";
import { bodiesOn, type Place, SET_UP_BY_NAME } from "./setups.ts";
import { transportOf } from "./transports.ts";
import type { SetUpName } from "./trial.ts";

const MESSAGE_COUNT = 10;
/** The longest default wait. Only a worker that is this old keeps such a wait at its stop. */
const LONGEST_WAIT_MS = 30_000;
/** The three attempts take up to 31 s. The rest is a margin for a busy machine. */
const RECOVERY_TIMEOUT_MS = 180_000;

/**
 * Asserts that an outage of `outageMs`, which begins with the first handler call, loses nothing.
 *
 * @param deploys True to replace the worker once a message has failed twice, or on SQS all have.
 */
export async function assertSurvivesOutage(
  setUpName: SetUpName,
  broker: RunningBroker,
  outageMs: number,
  deploys: boolean = false,
): Promise<void> {
  const setUp = SET_UP_BY_NAME[setUpName];
  const queue = `ledger-${crypto.randomUUID()}${setUp.suffix ?? ""}`;
  const place: Place = {
    trial: { setUp: setUpName, feature: "plain", event: "an outage", handlers: 1 },
    url: setUp.url?.(broker) ?? broker.url,
    queue,
  };
  await setUp.create?.(place);
  const serials = Array.from({ length: MESSAGE_COUNT }, (_, n) => n);
  const handled: number[] = [];
  let downUntilMs: number | undefined;
  let secondFailures = 0;
  const createClient = async (): Promise<BabelQueue> =>
    new BabelQueue(await defaultTransportOf(place)).handle(URNS[0], ({ n }, { attempt }) => {
      const nowMs = performance.now();
      downUntilMs ??= nowMs + outageMs;
      if (nowMs >= downUntilMs) return void handled.push(n as number);
      if (attempt === 2) secondFailures++;
      throw new Error("the database is down");
    });
  let bq = await createClient();
  const publishAll = async (): Promise<void> => {
    for (const n of serials) await bq.publish(URNS[0], { n }, { queue });
  };
  try {
    if (deploys) {
      const running = bq.run({ queues: [queue] });
      await sleep(LONGEST_WAIT_MS);
      await publishAll();
      // On SQS, a retry that the stopping worker receives and requeues loses an attempt, as the
      // manual says. So no retry may be about to arrive there.
      const awaitedFailures = setUpName.startsWith("sqs") ? MESSAGE_COUNT : 1;
      await Promise.race([
        running,
        eventually(() => secondFailures >= awaitedFailures, { timeoutMs: RECOVERY_TIMEOUT_MS }),
      ]);
      await bq.close();
      bq = await createClient();
    } else {
      await publishAll();
    }

    await Promise.race([
      bq.run({ queues: [queue] }),
      eventually(() => handled.length >= MESSAGE_COUNT, { timeoutMs: RECOVERY_TIMEOUT_MS }),
    ]);
    await bq.stop();

    assert.deepEqual(handled.toSorted((a, b) => a - b), serials);
    assert.deepEqual(await (setUp.records?.(place, bq) ?? bodiesOn(bq, `${queue}.dlq`)), []);
  } finally {
    await bq.close();
  }
}

/** The other trials give Kafka retry tiers, which would replace the default backoff. */
async function defaultTransportOf(place: Place): Promise<Transport> {
  if (!place.trial.setUp.startsWith("kafka")) return await transportOf(place);
  return (await import("@bq/kafka")).kafka({ url: place.url, groupId: place.queue });
}
