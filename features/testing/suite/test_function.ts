/**
 * The type of a test in the transport suite. `testTransport` registers these with a test runner.
 *
 * @module
 */

import type { Fixture } from "./fixture.ts";

/** One test in the transport suite. */
export interface SuiteTest {
  /** Describes the expected behaviour. It must be unique, because `skip` selects tests by title. */
  readonly title: string;
  /** The harness feature that the test requires. Without it, the test is not registered. */
  readonly needs?: "restartBroker" | "failWrites" | "expireLease" | "versionGate";
  /** Runs the test, and rejects if it fails. */
  run(fixture: Fixture): Promise<void>;
}
