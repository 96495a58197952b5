/**
 * Tests the _incident commands_, which inspect and repair a queue (`cli/commands/`), on every
 * broker, with pipes and on a pseudo-terminal. `runIncidentCommands` has the steps. A local test
 * peer stands in for Service Bus.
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
import { atTerminal, type Night, runIncidentCommands, runWithPipes } from "./incident_scenario.ts";

/** Creates a queue, and returns any settings that replace the defaults, such as the URL. */
type Prepare = (broker: brokers.RunningBroker, queue: string) => Promise<Partial<Night>>;

function testCommandsOn(
  name: string,
  ignore: boolean,
  start: () => Promise<brokers.RunningBroker>,
  prepare?: Prepare,
): void {
  test(
    `the incident commands work on ${name}, and stats exits with 4 once the broker is down`,
    async () => {
      const broker = await start();
      let env: Record<string, string> = {};
      try {
        for (const isInteractive of hasTerminals() ? [false, true] : [false]) {
          const queue = `q-${crypto.randomUUID().slice(0, 8)}`;
          const target = { url: broker.url, queue, ...await prepare?.(broker, queue) };
          env = { BQ_URL: target.url, ...target.env };
          const transport = target.transport ?? await transportOf(target.url);
          await runIncidentCommands(
            { ...target, transport },
            isInteractive ? atTerminal : runWithPipes,
            isInteractive,
          );
        }
      } finally {
        await broker.stop();
      }

      // The broker is down only if this test started it. Exit code 4 means unreachable.
      if (broker.owned) {
        assertExitCode(
          await runWithPipes(["stats", "orders"], { cwd: ".", env }),
          4,
        );
      }
    },
    { ignore, sanitize: false, timeoutMs: 500_000 },
  );
}

testCommandsOn("Redis", await brokers.absentRedis(), () => brokers.startRedis());
testCommandsOn("RabbitMQ", await brokers.absentRabbitmq(), () => brokers.startRabbitmq());
testCommandsOn("Artemis", await brokers.absentArtemis(), () => brokers.startArtemis());
testCommandsOn("Pulsar", await brokers.absentPulsar(), () => brokers.startPulsar());

testCommandsOn(
  "Kafka",
  await brokers.absentKafka(),
  () => brokers.startKafka(),
  async (broker, queue) => {
    const fixture = openFixture(broker);
    await fixture.createQueueTopics([queue]).finally(() => fixture.close());
    return { url: `${broker.url}?group=${queue}` };
  },
);

testCommandsOn(
  "SQS",
  await brokers.absentSqs(),
  () => brokers.startSqs(),
  async ({ url }, queue) => {
    await new Peer(url).create(queue);
    const options = optionsFor(url);
    const keys = { AWS_ACCESS_KEY_ID: "test", AWS_SECRET_ACCESS_KEY: "test" };
    const env = { ...keys, AWS_EC2_METADATA_DISABLED: "true" };
    return { url: options.url!, transport: sqs(options), env };
  },
);

testCommandsOn("Service Bus", absentPeer(), () => startPeer(), async ({ url }) => {
  const { queue } = await new Fixture(url).create();
  return { queue };
});
