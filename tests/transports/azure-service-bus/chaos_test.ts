/**
 * Killed workers and a killed or frozen peer: no confirmed message is lost.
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
  blows: standardFaultsOf(chaos, { frozen: "frozen until the locks expire", frozenMs: 2_500 }),
  concurrency: CONCURRENCY,
  inFlight: 3 * CONCURRENCY,
});
workerCrashTests(chaos, "nothing is lost when a Service Bus worker is killed");
