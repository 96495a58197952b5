/**
 * Timers on the real brokers: what a copy keeps, and whom it reaches. `BabelPublisher` meets each broker here
 * too, which saves seven more starts.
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
const LIGHT_URN = "urn:babel:orders:created";
const PATIENT = { timeoutMs: 90_000 };

interface Case {
  readonly setUp: SetUpName;
  readonly ignore: boolean;
  start(): Promise<brokers.RunningBroker>;
  /** Makes the transport of one of several groups. */
  ofGroup?(place: Place, group: string): Transport;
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
    ofGroup: ({ url, queue }, group) => kafka(url, { groupId: `${queue}-${group}` }),
  },
  {
    setUp: "pulsar key",
    ignore: await brokers.absentPulsar(),
    start: brokers.startPulsar,
    ofGroup: ({ url }, subscription) => pulsar(url, { subscription, subscriptionType: "Failover" }),
  },
];

for (const { setUp, ignore, start, ofGroup } of CASES) {
  test(
    `${setUp}: timers keep headers, key and attempts, and a retry stays in its group`,
    async () => {
      const broker = await start();
      const trial = { setUp, feature: "plain", event: "pauses", handlers: 1 } as const;
      const place = { trial, url: broker.url, queue: `timers-${crypto.randomUUID()}` };
      const { queue } = place;
      const [companion, seen, clients] = [memoryCompanion(), recorder(), [] as BabelQueue[]];
      const clientOf = async (group: string): Promise<BabelQueue> => {
        const transport = ofGroup?.(place, group) ?? await transportOf(place);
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
        const bq = await clientOf("a");
        const runs: { attempt: number; atMs: number; kept: unknown }[] = [];
        bq.handle(URN, (_, { attempt, headers, key }) => {
          const kept = [headers["x-tenant"], key instanceof Uint8Array ? text(key) : key];
          const count = runs.push({ attempt, atMs: Date.now(), kept });
          // The third run asks for no delay, where a broker would count from the start again.
          throw [new RetryAfterError(300), new DeferError(300)][count - 1] ?? new Error("no");
        });
        const others: number[] = [];
        if (ofGroup) (await clientOf("b")).handle(URN, ({ n }) => void others.push(Number(n)));
        const fromLight: unknown[] = [];
        for (const client of clients) {
          void client.handle(LIGHT_URN, ({ n }) => void fromLight.push(n)).run();
        }
        await eventually(
          () => clients.every((one) => one.health().queues[0]?.lastPollAtMs),
          PATIENT,
        );
        const key = bq.transport.capabilities.keys ? "k" : undefined;
        // The retries of a cancelable message always take a timer.
        for (const [round, cancelable] of [true, false].entries()) {
          const sentAtMs = Date.now();
          runs.length = 0;
          await bq.publish(URN, { n: 1 }, {
            delayMs: 300,
            cancelable,
            headers: { "x-tenant": "7" },
            ...(key && { key }),
          });
          await eventually(() => seen.of("deadLettered").length > round, PATIENT);
          assert.deepEqual(runs.map(({ attempt }) => attempt), [1, 2, 2, 3, 4]);
          assert.deepEqual(runs.map(({ kept }) => kept), runs.map(() => ["7", key]));
          for (const at of [0, 1, 2]) {
            assert.ok(runs[at]!.atMs >= (runs[at - 1]?.atMs ?? sentAtMs) + 299);
          }
        }
        const light = new BabelPublisher(await transportOf(place), { queue });
        await light.publish(LIGHT_URN, { n: 3 }, { ...(key && { key }) })
          .finally(() => light.close());
        await eventually(() => assert.deepEqual(fromLight, clients.map(() => 3)), PATIENT);
        if (ofGroup === undefined) return;
        await bq.stop();
        await bq.publish(URN, { n: 2 }, { key: "k" });
        await eventually(() => others.includes(2), PATIENT);
        assert.deepEqual(others, [1, 1, 2]);
      } finally {
        await Promise.all(clients.map((client) => client.close()));
        await broker.stop();
      }
    },
    { ignore, timeoutMs: 300_000, sanitize: false },
  );
}
