/**
 * Tests every command on every broker, piped and on a pseudo-terminal. Service Bus is the test peer.
 *
 * @module
 * @level long
 * @slow
 */

import { sqs } from "@bq/sqs";
import { transportOf } from "../../cli/setup/brokers.ts";
import * as brokers from "../fixtures/brokers/mod.ts";
import { test } from "../fixtures/harness.ts";
import { Fixture } from "../transports/azure-service-bus/fixture.ts";
import { absentPeer, startPeer } from "../transports/azure-service-bus/peer/mod.ts";
import { openFixture } from "../transports/kafka/fixture.ts";
import { optionsFor } from "../transports/sqs/harness.ts";
import { Peer } from "../transports/sqs/peer.ts";
import { assertExitCode, hasTerminals } from "./command.ts";
import { atTerminal, type Night, runIncidentCommands, runWithPipes } from "./night.ts";

/** Makes a queue, and says what differs from the broker's own URL. */
type Prepare = (broker: brokers.RunningBroker, queue: string) => Promise<Partial<Night>>;

function on(
  name: string,
  ignore: boolean,
  start: () => Promise<brokers.RunningBroker>,
  prepare?: Prepare,
): void {
  test(`every command works on ${name}, and gives 4 when it is down`, async () => {
    const broker = await start();
    let env: Record<string, string> = {};
    try {
      for (const asks of hasTerminals() ? [false, true] : [false]) {
        const queue = `q-${crypto.randomUUID().slice(0, 8)}`;
        const made = { url: broker.url, queue, ...await prepare?.(broker, queue) };
        env = { BQ_URL: made.url, ...made.env };
        const transport = made.transport ?? await transportOf(made.url);
        await runIncidentCommands({ ...made, transport }, asks ? atTerminal : runWithPipes, asks);
      }
    } finally {
      await broker.stop();
    }
    if (broker.owned) assertExitCode(await runWithPipes(["stats", "orders"], { cwd: ".", env }), 4);
  }, { ignore, sanitize: false, timeoutMs: 500_000 });
}

on("Redis", await brokers.absentRedis(), () => brokers.startRedis());
on("RabbitMQ", await brokers.absentRabbitmq(), () => brokers.startRabbitmq());
on("Artemis", await brokers.absentArtemis(), () => brokers.startArtemis());
on("Pulsar", await brokers.absentPulsar(), () => brokers.startPulsar());

on("Kafka", await brokers.absentKafka(), () => brokers.startKafka(), async (broker, queue) => {
  const fixture = openFixture(broker);
  await fixture.createQueueTopics([queue]).finally(() => fixture.close());
  return { url: `${broker.url}?group=${queue}` };
});

on("SQS", await brokers.absentSqs(), () => brokers.startSqs(), async ({ url }, queue) => {
  await new Peer(url).create(queue);
  const options = optionsFor(url);
  const keys = { AWS_ACCESS_KEY_ID: "test", AWS_SECRET_ACCESS_KEY: "test" };
  const env = { ...keys, AWS_EC2_METADATA_DISABLED: "true" };
  return { url: options.url!, transport: sqs(options), env };
});

on("Service Bus", absentPeer(), () => startPeer(), async ({ url }) => {
  const { queue } = await new Fixture(url).create();
  return { queue };
});
