/**
 * Tests `transports/kafka/` against Kafka 3.9, with the cases of the shared transport suite that
 * depend on the wire protocol. Only the broker differs from the other runs, so one runtime is
 * enough.
 *
 * @module
 * @level long
 */

import { testTransport } from "@bq/core/testing";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { FEATURES, kafkaHarness } from "../harness.ts";

const version = "3.9.2";
const ignore = await absentKafka({ version });
const broker = brokerOfFile(ignore, () => startKafka({ version }));
const PROTOCOL_DEPENDENT_TITLES = /byte|publish|receive|settle|retr|headers|shared|queue|stop|size/;

testTransport(
  (name, fn) => {
    if (PROTOCOL_DEPENDENT_TITLES.test(name)) test(name, fn, { ignore });
  },
  `kafka ${version}`,
  () => kafkaHarness({ broker: broker(), tiersMs: [300, 1_000] }),
  FEATURES,
);
