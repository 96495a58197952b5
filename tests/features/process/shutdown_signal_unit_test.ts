/**
 * Tests which signals `shutdownSignal()` (`features/process/shutdown_signal.ts`) listens for, and
 * when it prints the messages that a stop waits for. `shutdown_signal_test.ts` sends real signals.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { shutdownSignal } from "@bq/core/process";
import { announceRun } from "../../../runtime/api/stop_signal.ts";
import { test } from "../../fixtures/harness.ts";
import { reportWith, withFakeProcess } from "./fake_process.ts";

for (
  const { signal, inFlight, lineCount } of [
    { signal: "SIGINT", inFlight: 2, lineCount: 1 },
    { signal: "SIGINT", inFlight: 0, lineCount: 0 },
    { signal: "SIGTERM", inFlight: 2, lineCount: 0 },
  ]
) {
  const result = lineCount === 0 ? "prints nothing" : "prints one line";

  test(`${signal} with ${inFlight} messages in flight ${result}`, () =>
    withFakeProcess(({ signals, printed }) => {
      const { stop } = shutdownSignal();
      announceRun(stop, { health: () => reportWith({}, { inFlight }).healths[0] });

      signals.emit(signal);

      assert.equal(stop.aborted, true);
      assert.equal(printed.length, lineCount);
    }));
}

test("on Windows, where Deno has no SIGTERM, shutdownSignal() listens for SIGBREAK", () =>
  withFakeProcess((process) => {
    process.os = "windows";

    shutdownSignal();

    assert.deepEqual(process.signals.eventNames(), ["SIGINT", "SIGBREAK"]);
  }));
