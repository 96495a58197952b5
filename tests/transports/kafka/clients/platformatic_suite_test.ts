/**
 * Runs the shared transport suite with @platformatic/kafka as the client
 * (`transports/kafka/clients/platformatic/`).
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
/** Selects the cases that depend on the client. By default, the other cases run only on Deno. */
const CLIENT_DEPENDENT_TITLES = /byte|publish|order|receive|settle|retr|headers|restart|stop|size/;
const runsAllCases = "Deno" in globalThis || environment("BQ_TEST_KAFKA") === "all";
const register = (name: string, fn: () => Promise<void>): void => {
  if (!runsAllCases && !CLIENT_DEPENDENT_TITLES.test(name)) return;
  // The client keeps a timer for a while after it was closed.
  test(name, fn, { ignore, sanitize: false });
};

testTransport(
  secondary(register),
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
