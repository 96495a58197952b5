/**
 * The broker that the files in `cases/` share. No other test file may use it, because they move and
 * delete topics. When a socket closes at such a moment, Pulsar's WebSocket service drops a
 * connection that other topics share, and their messages are repeated.
 *
 * @module
 */

import process from "node:process";
import {
  absentPulsar,
  brokerOfFile,
  type RunningPulsar,
  startPulsar,
} from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { Fixture } from "./fixture.ts";

/** A case can run other cases in a child process, whose environment then names this broker. */
const own = !process.argv.includes("--parent-broker");

export const ignore: boolean = await absentPulsar({ own });
export const broker: () => RunningPulsar = brokerOfFile(ignore, () => startPulsar({ own }));

/** Registers a test with a queue of its own. */
export function it(
  title: string,
  work: (fixture: Fixture) => Promise<void>,
  skip: boolean = false,
): void {
  test(title, () => new Fixture(broker().url).run(work), { ignore: ignore || skip });
}
