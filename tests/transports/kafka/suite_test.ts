/**
 * Runs the shared transport test suite on the Kafka transport (`transports/kafka/`) with kafkajs.
 * It covers three setups: with _tiers_ (retry topics), without them, and with `order: "key"`.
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
/**
 * Restores Kafka's default. With the fixture's 3 s, a broker that stalls briefly loses the
 * leadership of all its partitions.
 */
const conf = [["broker.session.timeout.ms", "9000"]] as const;
const broker = brokerOfFile(ignore, () => startKafka(own ? { own, conf } : {}));
const kafkaTest: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

const runsAllCases = "Deno" in globalThis || environment("BQ_TEST_KAFKA") === "all";

testTransport(
  kafkaTest,
  "kafka, tiers",
  () => kafkaHarness({ broker: broker(), tiersMs: [300, 1_000] }),
  { ...FEATURES, restartBroker: own && runsAllCases },
);

/** Only failures and delays behave differently without tiers, so only those cases run again. */
const RETRY_TITLES = /fail|retr|attempt|delay|poison|unknown|dead/;

testTransport(
  (name, fn) => {
    if (runsAllCases && RETRY_TITLES.test(name) && !name.includes("of 500")) kafkaTest(name, fn);
  },
  "kafka, no tiers",
  () => kafkaHarness({ broker: broker(), tiersMs: [] }),
  FEATURES,
);

testTransport(
  (name, fn) => {
    if (runsAllCases && name.includes("flow:")) kafkaTest(name, fn);
  },
  "kafka, order by key",
  () => kafkaHarness({ broker: broker(), tiersMs: [300, 1_000], options: { order: "key" } }),
  FEATURES,
);
