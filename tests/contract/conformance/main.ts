/**
 * Runs a conformance suite, prints what became of every section and writes the results file.
 *
 * `BQ_CONFORMANCE_DIR` names the folder of the suite (default: the project's own vectors beside this
 * folder), `BQ_RESULTS` the results file (default `.out/results.json`). What needs a server is tried on
 * one that is started for it, or named by `BQ_TEST_REDIS_URL` and its like; without one those cases have no result,
 * and with `BQ_REQUIRE_REDIS` they fail.
 *
 * The suite knows three results, pass, fail and skip, and wants every case of every section in scope.
 * A wrong answer, an unknown section or a missing section makes the program fail.
 *
 * @module
 */

import { mkdirSync, writeFileSync } from "node:fs";
import { dirname, resolve } from "node:path";
import process from "node:process";
import { conformance, OWN_SUITE, ROOT } from "./conformance.ts";
import { reportOf } from "./report.ts";
import { failuresOf, type Servers } from "./run.ts";
import {
  BrokerAbsentError,
  type RunningBroker,
  startArtemis,
  startKafka,
  startPulsar,
  startRabbitmq,
  startRedis,
  startSqs,
} from "../../fixtures/brokers/mod.ts";
import { startPeer } from "../../transports/azure-service-bus/peer/mod.ts";

const folder = resolve(process.env["BQ_CONFORMANCE_DIR"] || OWN_SUITE);
const file = resolve(process.env["BQ_RESULTS"] || resolve(ROOT, ".out/results.json"));
const started: RunningBroker[] = [];

/** A broker that is started once, if it can be had. */
function once(start: () => Promise<RunningBroker>): () => Promise<RunningBroker | undefined> {
  let broker: Promise<RunningBroker | undefined> | undefined;
  return () =>
    broker ??= start().then((running) => {
      started.push(running);
      return running;
    }).catch((error) => {
      if (error instanceof BrokerAbsentError) return undefined;
      throw error;
    });
}

const artemis = once(() => startArtemis());
const kafka = once(() => startKafka());
const pulsar = once(() => startPulsar());
const redis = once(() => startRedis());
const rabbitmq = once(() => startRabbitmq());
const sqs = once(() => startSqs());
const serviceBus = once(() => startPeer());
const servers: Servers = {
  serviceBus: async () => (await serviceBus())?.url,
  artemis: async () => (await artemis())?.url,
  kafka: async () => (await kafka())?.port,
  pulsar: async () => (await pulsar())?.url,
  redis: async () => (await redis())?.port,
  rabbitmq: async () => (await rabbitmq())?.url,
  sqs: async () => (await sqs())?.url,
};
const { suite, bindings, sections, results } = await conformance(folder, servers);
await Promise.all(started.map((broker) => broker.stop()));
for (const line of reportOf(suite, sections, bindings)) console.log(line);
mkdirSync(dirname(file), { recursive: true });
writeFileSync(file, `${JSON.stringify(results, null, 2)}\n`);
console.log(`results: ${file}`);
process.exitCode = failuresOf(sections).length === 0 ? 0 : 1;
