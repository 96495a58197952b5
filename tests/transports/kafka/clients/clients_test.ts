/**
 * The transport suite with @platformatic/kafka.
 *
 * @module
 * @level short
 * @portable smoke
 */

import { testTransport } from "@bq/core/testing";
import { platformaticClient } from "@bq/kafka";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { environment, test } from "../../../fixtures/harness.ts";
import { secondary } from "../../../fixtures/smoke.ts";
import { FEATURES, kafkaHarness } from "../harness.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
/** The checks that depend on the client; the others run with it on one platform. */
const ABOUT_CLIENTS = /byte|publish|order|receive|settle|retr|headers|restart|stop|size/;
const everything = "Deno" in globalThis || environment("BQ_TEST_KAFKA") === "all";
const run = (name: string, fn: () => Promise<void>): void => {
  if (!everything && !ABOUT_CLIENTS.test(name)) return;
  // The client keeps a timer for a while after it was closed.
  test(name, fn, { ignore, sanitize: false });
};

testTransport(
  secondary(run),
  "kafka, @platformatic/kafka",
  () =>
    kafkaHarness({
      broker: broker(),
      tiersMs: [300, 1_000],
      given: ({ port }) => ({
        client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${port}`] }),
      }),
    }),
  FEATURES,
);
