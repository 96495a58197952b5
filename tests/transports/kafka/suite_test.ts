/**
 * The transport suite with kafkajs.
 *
 * @module
 * @level short
 * @portable smoke
 * @slow
 */

import { testTransport } from "@bq/core/testing";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { environment, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { FEATURES, kafkaHarness } from "./harness.ts";

/** Only the long run restarts the broker; the short run shares one. */
const own = !IS_SHORT_RUN;
const ignore = await absentKafka({ own });
/** Kafka's default. With the fixture's 3 s, a broker that is slow for a moment loses the lead of all its partitions. */
const conf = [["broker.session.timeout.ms", "9000"]] as const;
const broker = brokerOfFile(ignore, () => startKafka(own ? { own, conf } : {}));
const run: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

const everything = "Deno" in globalThis || environment("BQ_TEST_KAFKA") === "all";

testTransport(
  run,
  "kafka, tiers",
  () => kafkaHarness({ broker: broker(), tiersMs: [300, 1_000] }),
  { ...FEATURES, restartBroker: own && everything },
);

/** Without tiers nothing but failures and delays goes another way, on any platform. */
const ABOUT_RETRIES = /fail|retr|attempt|delay|poison|unknown|dead/;

testTransport(
  (name, fn) => everything && ABOUT_RETRIES.test(name) && !name.includes("of 500") && run(name, fn),
  "kafka, no tiers",
  () => kafkaHarness({ broker: broker(), tiersMs: [] }),
  FEATURES,
);

testTransport(
  (name, fn) => everything && name.includes("flow:") && run(name, fn),
  "kafka, order by key",
  () => kafkaHarness({ broker: broker(), tiersMs: [300, 1_000], options: { order: "key" } }),
  FEATURES,
);
