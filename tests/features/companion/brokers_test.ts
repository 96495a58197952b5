/**
 * Tests timers (`features/companion/timers/`) on real brokers. A _timer_ is a delayed message or
 * retry that waits in the companion's store until a worker publishes it to the broker. A _group_ is
 * a Kafka consumer group or a Pulsar subscription.
 *
 * Each test also publishes with `BabelPublisher`, which saves starting the seven brokers again.
 *
 * @module
 * @level long
 * @portable long
 * @slow
 */

import assert from "node:assert/strict";
import { BabelQueue, DeferError, RetryAfterError } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { BabelPublisher } from "@bq/core/edge";
import { recorder } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";
import { kafka } from "@bq/kafka";
import { pulsar } from "@bq/pulsar";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { text } from "../../fixtures/bytes.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Place, SET_UP_BY_NAME } from "../../promises/setups.ts";
import { transportOf } from "../../promises/transports.ts";
import type { SetUpName } from "../../promises/trial.ts";
import { absentPeer, controlOf, startPeer } from "../../transports/azure-service-bus/peer/mod.ts";

const URN = "urn:babel:orders:remind";
const PUBLISHER_URN = "urn:babel:orders:created";
const LONG_WAIT = { timeoutMs: 90_000 };

interface Case {
  readonly setUp: SetUpName;
  readonly ignore: boolean;
  start(): Promise<brokers.RunningBroker>;
  /** Creates the transport for a group. Absent if the broker is tested without groups. */
  transportForGroup?(place: Place, group: string): Transport;
}

const CASES: readonly Case[] = [
  { setUp: "redis legacy", ignore: await brokers.absentRedis(), start: brokers.startRedis },
  {
    setUp: "rabbitmq classic",
    ignore: await brokers.absentRabbitmq(),
    start: brokers.startRabbitmq,
  },
  { setUp: "artemis", ignore: await brokers.absentArtemis(), start: brokers.startArtemis },
  { setUp: "sqs standard", ignore: await brokers.absentSqs(), start: brokers.startSqs },
  { setUp: "service-bus plain", ignore: absentPeer(), start: startPeer },
  {
    setUp: "kafka partition",
    ignore: await brokers.absentKafka(),
    start: brokers.startKafka,
    transportForGroup: ({ url, queue }, group) => kafka(url, { groupId: `${queue}-${group}` }),
  },
  {
    setUp: "pulsar key",
    ignore: await brokers.absentPulsar(),
    start: brokers.startPulsar,
    transportForGroup: ({ url }, subscription) =>
      pulsar(url, { subscription, subscriptionType: "Failover" }),
  },
];

for (const { setUp, ignore, start, transportForGroup } of CASES) {
  test(
    `${setUp}: a timer keeps a message's headers, key and attempt count, and a retry reaches only its own group`,
    async () => {
      const broker = await start();
      const trial = { setUp, feature: "plain", event: "pauses", handlers: 1 } as const;
      const place = { trial, url: broker.url, queue: `timers-${crypto.randomUUID()}` };
      const { queue } = place;
      const companion = memoryCompanion();
      const seen = recorder();
      const clients: BabelQueue[] = [];
      const createClient = async (group: string): Promise<BabelQueue> => {
        const transport = transportForGroup?.(place, group) ?? await transportOf(place);
        clients.push(
          new BabelQueue(transport, {
            queue,
            companion,
            maxAttempts: 4,
            deadLetter: true,
            onEvent: seen,
          }),
        );
        return clients.at(-1)!;
      };
      try {
        await SET_UP_BY_NAME[setUp].create?.(place);
        if (setUp === "service-bus plain") {
          await controlOf(place.url)("configure", queue, { duplicateDetection: true });
        }
        const bq = await createClient("a");
        const runs: { attempt: number; atMs: number; tenant: unknown; key: unknown }[] = [];
        bq.handle(URN, (_, { attempt, headers, key }) => {
          runs.push({
            attempt,
            atMs: Date.now(),
            tenant: headers["x-tenant"],
            key: key instanceof Uint8Array ? text(key) : key,
          });
          if (runs.length === 1) throw new RetryAfterError(300);
          if (runs.length === 2) throw new DeferError(300);
          // Later runs request no delay. The broker's own count would start again from here.
          throw new Error("no");
        });
        const handledByGroupB: number[] = [];
        if (transportForGroup) {
          (await createClient("b")).handle(URN, ({ n }) => void handledByGroupB.push(Number(n)));
        }
        const fromPublisher: unknown[] = [];
        for (const client of clients) {
          void client.handle(PUBLISHER_URN, ({ n }) => void fromPublisher.push(n)).run();
        }
        await eventually(
          () => clients.every((client) => client.health().queues[0]?.lastPollAtMs),
          LONG_WAIT,
        );
        const key = bq.transport.capabilities.keys ? "k" : undefined;

        // A message fails until it is dead-lettered. If cancelable, all its retries use a timer.
        for (const [round, cancelable] of [true, false].entries()) {
          const sentAtMs = Date.now();
          runs.length = 0;
          await bq.publish(URN, { n: 1 }, {
            delayMs: 300,
            cancelable,
            headers: { "x-tenant": "7" },
            ...(key && { key }),
          });
          await eventually(() => seen.of("deadLettered").length > round, LONG_WAIT);
          // Attempt 2 runs twice, because a deferral uses no attempt.
          assert.deepEqual({ cancelable, attempts: runs.map(({ attempt }) => attempt) }, {
            cancelable,
            attempts: [1, 2, 2, 3, 4],
          });
          assert.deepEqual(
            runs.map((run) => ({ cancelable, tenant: run.tenant, key: run.key })),
            runs.map(() => ({ cancelable, tenant: "7", key })),
          );
          // Each of the first three runs is delayed by 300 ms. The bound allows a margin of 1 ms.
          for (const index of [0, 1, 2]) {
            const waitedMs = runs[index]!.atMs - (runs[index - 1]?.atMs ?? sentAtMs);
            assert.ok(
              waitedMs >= 299,
              `runs[${index}] waited ${waitedMs} ms (cancelable: ${cancelable})`,
            );
          }
        }

        // A message from `BabelPublisher` reaches every group.
        const publisher = new BabelPublisher(await transportOf(place), { queue });
        await publisher.publish(PUBLISHER_URN, { n: 3 }, { ...(key && { key }) })
          .finally(() => publisher.close());
        await eventually(() => assert.deepEqual(fromPublisher, clients.map(() => 3)), LONG_WAIT);

        // Up to a final message, group "b" gets the two originals, and no retry of group "a".
        if (transportForGroup === undefined) return;
        await bq.stop();
        await bq.publish(URN, { n: 2 }, { key: "k" });
        await eventually(() => handledByGroupB.includes(2), LONG_WAIT);
        assert.deepEqual(handledByGroupB, [1, 1, 2]);
      } finally {
        await Promise.all(clients.map((client) => client.close()));
        await broker.stop();
      }
    },
    { ignore, timeoutMs: 300_000, sanitize: false },
  );
}
