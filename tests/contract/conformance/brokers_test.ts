/**
 * Runs the conformance sections of each binding but Redis on its broker. Contract: K63, P21, S33, X20.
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
const ABSENT = new Map([
  ["amqp", noRabbitmq],
  ["artemis", noArtemis],
  ["asb", noServiceBus],
  ["kafka", noKafka],
  ["pulsar", noPulsar],
  ["sqs", noSqs],
]);

test("conformance: every binding that needs another broker than Redis has it here", () => {
  assert.deepEqual(BINDINGS.filter((binding) => !ABSENT.has(binding)), ["redis", "otel"]);
});

function testSuite(label: string, folder: string): void {
  const suite = loadSuite(folder);
  for (const section of suite.sections) {
    const ignore = ABSENT.get(section.scope ?? "");
    if (ignore === undefined) continue;
    test(`conformance, ${label}: section ${section.name} on its broker`, async () => {
      const result = await runSection(section, suite, { bindings: BINDINGS, plan: PLAN, servers });
      assert.deepEqual(failuresOf([result]), []);
      // The contract allows one skip among the bindings. Contract: T4.
      const skips = section.name === "asb" ? 1 : 0;
      assert.equal(countOf([result], "pass") + skips, section.cases?.length);
    }, { ignore, timeoutMs: 600_000 });
  }
}

testSuite("own vectors", OWN_SUITE);
if (!absentPublicSuite()) testSuite("public suite", PUBLIC_SUITE);
