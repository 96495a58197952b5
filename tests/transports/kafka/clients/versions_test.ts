/**
 * The older line of Kafka: the checks that depend on the wire. The client is the same, so one
 * platform is enough.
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
const ABOUT_THE_WIRE = /byte|publish|receive|settle|retr|headers|shared|queue|stop|size/;

testTransport(
  (name, fn) => ABOUT_THE_WIRE.test(name) && test(name, fn, { ignore }),
  `kafka ${version}`,
  () => kafkaHarness({ broker: broker(), tiersMs: [300, 1_000] }),
  FEATURES,
);
