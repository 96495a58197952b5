/**
 * The type of a test in the transport suite. `testTransport` registers these with a test runner.
 *
 * @module
 */

import type { Fixture } from "./fixture.ts";

export interface SuiteTest {
  /** Describes the expected behaviour. It must be unique, because `skip` selects tests by title. */
  readonly title: string;
  /** The harness feature that the test requires. Without it, the test is not registered. */
  readonly needs?: "restartBroker" | "failWrites" | "expireLease" | "versionGate";
  run(fixture: Fixture): Promise<void>;
}
