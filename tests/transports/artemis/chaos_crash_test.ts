/**
 * Runs the shared crash tests on `transports/artemis/`. No confirmed message may be lost when a
 * worker is killed or the broker goes down.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { artemisFixture } from "./scenario.ts";
import { brokerCrashTests, standardFaultsOf } from "../../fixtures/chaos/broker_crash_suite.ts";
import { deadlyMessageTest, workerCrashTests } from "../../fixtures/chaos/worker_crash_suite.ts";

const ignore = await absentArtemis({ own: true });
const fixture = artemisFixture(ignore, brokerOfFile(ignore, () => startArtemis({ own: true })));
const CONCURRENCY = 8;
/** The broker writes acknowledgements to its journal later, so a kill can undo the last ones. */
const LATE_ACKNOWLEDGEMENTS = 100;

workerCrashTests(fixture, "nothing is lost when an Artemis worker is killed");
// Artemis does not count every crash as a delivery, so `countsEveryCrash` is false.
deadlyMessageTest(fixture, false);

brokerCrashTests(fixture, {
  blows: standardFaultsOf(fixture, { frozen: "frozen for a while" }),
  concurrency: CONCURRENCY,
  // The budget for messages that run twice because the fault lost their settlement.
  inFlight: 3 * CONCURRENCY + LATE_ACKNOWLEDGEMENTS,
  check: async (scenario) => assert.equal(await scenario.unsettled(), 0),
});
