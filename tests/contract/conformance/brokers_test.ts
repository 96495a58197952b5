/**
 * Tests the transports in `transports/` against the conformance suites, each on its own broker.
 * Redis is covered by `conformance_test.ts`. Contract: K63, P21, S33, X20.
 *
 * A _binding_ is the part of the contract for one broker or integration, such as `amqp` (RabbitMQ)
 * or `asb` (Service Bus). A _section_ is a named group of cases in a suite's `manifest.json`.
 * `plan.ts` names the function that checks each section.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import {
  absentArtemis,
  absentKafka,
  absentPulsar,
  absentRabbitmq,
  absentSqs,
  brokerOfFile,
  startArtemis,
  startKafka,
  startPulsar,
  startRabbitmq,
  startSqs,
} from "../../fixtures/brokers/mod.ts";
import { absentPeer, startPeer } from "../../transports/azure-service-bus/peer/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { absentPublicSuite, PUBLIC_SUITE } from "../public_suite.ts";
import { OWN_SUITE } from "./conformance.ts";
import { BINDINGS, PLAN } from "./plan.ts";
import { countOf, failuresOf, runSection, type Servers } from "./run.ts";
import { loadSuite } from "./suite.ts";

const noKafka = await absentKafka();
const kafka = brokerOfFile(noKafka, () => startKafka());
const noRabbitmq = await absentRabbitmq();
const rabbitmq = brokerOfFile(noRabbitmq, () => startRabbitmq());
const noArtemis = await absentArtemis();
const artemis = brokerOfFile(noArtemis, () => startArtemis());
const noPulsar = await absentPulsar();
const pulsar = brokerOfFile(noPulsar, () => startPulsar());
const noSqs = await absentSqs();
const sqs = brokerOfFile(noSqs, () => startSqs());
const noServiceBus = absentPeer();
const serviceBus = brokerOfFile(noServiceBus, () => startPeer());
const servers: Servers = {
  serviceBus: () => Promise.resolve(serviceBus().url),
  pulsar: () => Promise.resolve(pulsar().url),
  artemis: () => Promise.resolve(artemis().url),
  kafka: () => Promise.resolve(kafka().port),
  sqs: () => Promise.resolve(sqs().url),
  rabbitmq: () => Promise.resolve(rabbitmq().url),
};

/** For each binding, true if its broker is missing. */
const IS_BROKER_ABSENT = new Map([
  ["amqp", noRabbitmq],
  ["artemis", noArtemis],
  ["asb", noServiceBus],
  ["kafka", noKafka],
  ["pulsar", noPulsar],
  ["sqs", noSqs],
]);

test("conformance: this file has a broker for every binding except redis and otel", () => {
  assert.deepEqual(BINDINGS.filter((binding) => !IS_BROKER_ABSENT.has(binding)), ["redis", "otel"]);
});

function registerSuiteTests(label: string, folder: string): void {
  const suite = loadSuite(folder);
  for (const section of suite.sections) {
    const ignore = IS_BROKER_ABSENT.get(section.scope ?? "");
    if (ignore === undefined) continue;
    test(`conformance, ${label}: section ${section.name} passes on its broker`, async () => {
      const result = await runSection(section, suite, { bindings: BINDINGS, plan: PLAN, servers });
      assert.deepEqual(failuresOf([result]), []);
      // One Service Bus case may be skipped, because JavaScript cannot tell 1.0 from 1.
      // Contract: T4.
      const allowedSkips = section.name === "asb" ? 1 : 0;
      assert.equal(countOf([result], "pass") + allowedSkips, section.cases?.length);
    }, { ignore, timeoutMs: 600_000 });
  }
}

registerSuiteTests("own vectors", OWN_SUITE);
if (!absentPublicSuite()) registerSuiteTests("public suite", PUBLIC_SUITE);
