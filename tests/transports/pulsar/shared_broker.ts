/**
 * The broker that the files in `cases/` share.
 *
 * @module
 */

import {
  absentPulsar,
  brokerOfFile,
  type RunningPulsar,
  startPulsar,
} from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { Fixture } from "./fixture.ts";

export const ignore: boolean = await absentPulsar();
export const broker: () => RunningPulsar = brokerOfFile(ignore, () => startPulsar());

/** Registers a test with a queue of its own. */
export function it(
  title: string,
  work: (fixture: Fixture) => Promise<void>,
  skip: boolean = false,
): void {
  test(title, () => new Fixture(broker().url).run(work), { ignore: ignore || skip });
}
