/**
 * Tests that the Service Bus transport (`transports/azure-service-bus/`) loses no confirmed message
 * when a worker is killed, or when the service is killed or frozen. The _peer_ (`peer/`) simulates
 * the service. The test bodies are in `tests/fixtures/chaos/`.
 *
 * @module
 * @level long
 * @slow
 */

import { brokerCrashTests, standardFaultsOf } from "../../fixtures/chaos/broker_crash_suite.ts";
import { frozenCloseTest } from "../../fixtures/chaos/socket_suite.ts";
import { workerCrashTests } from "../../fixtures/chaos/worker_crash_suite.ts";
import { serviceBusFixture } from "./scenario.ts";

const CONCURRENCY = 8;
const chaos = serviceBusFixture();

frozenCloseTest(chaos, "broker");
brokerCrashTests(chaos, {
  // Locks last 2 s in these scenarios (`scenario.ts`).
  blows: standardFaultsOf(chaos, { frozen: "frozen until the locks expire", frozenMs: 2_500 }),
  concurrency: CONCURRENCY,
  inFlight: 3 * CONCURRENCY,
});
workerCrashTests(chaos, "nothing is lost when a Service Bus worker is killed");
