/**
 * Implements `deno task conformance`: runs a conformance suite, prints the outcome of every
 * section, and writes the results file.
 *
 * `BQ_CONFORMANCE_DIR` names the suite's folder (default `../own_suite`), and `BQ_RESULTS` names
 * the results file (default `.out/results.json`).
 *
 * A case that needs a server starts one, or uses the server named by a variable such as
 * `BQ_TEST_REDIS_URL`. If the server is unavailable, the case has no result, or fails if a variable
 * such as `BQ_REQUIRE_REDIS` is set.
 *
 * The suite expects a result (pass, fail or skip) for every case of every section in scope. The
 * program fails if a section is unknown or missing, or if a case fails that `departures.ts` does
 * not name.
 *
 * @module
 */

import { mkdirSync, writeFileSync } from "node:fs";
import { dirname, resolve } from "node:path";
import process from "node:process";
import { conformance, OWN_SUITE, ROOT } from "./conformance.ts";
import { unexpectedFailuresOf } from "./departures.ts";
import { reportOf } from "./report.ts";
import type { Servers } from "./run.ts";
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
const resultsFile = resolve(process.env["BQ_RESULTS"] || resolve(ROOT, ".out/results.json"));
const started: RunningBroker[] = [];

/**
 * Returns a function that starts the broker on its first call. The function resolves to undefined
 * if the broker is unavailable.
 */
function lazyBroker(start: () => Promise<RunningBroker>): () => Promise<RunningBroker | undefined> {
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

const artemis = lazyBroker(() => startArtemis());
const kafka = lazyBroker(() => startKafka());
const pulsar = lazyBroker(() => startPulsar());
const redis = lazyBroker(() => startRedis());
const rabbitmq = lazyBroker(() => startRabbitmq());
const sqs = lazyBroker(() => startSqs());
const serviceBus = lazyBroker(() => startPeer());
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
mkdirSync(dirname(resultsFile), { recursive: true });
writeFileSync(resultsFile, `${JSON.stringify(results, null, 2)}\n`);
console.log(`results: ${resultsFile}`);
process.exitCode = unexpectedFailuresOf(sections).length === 0 ? 0 : 1;
