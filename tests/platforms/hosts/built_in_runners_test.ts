/**
 * Runs a user's tests (`program/suite.ts`) with the test runners of Node, Bun and Deno.
 *
 * A leaked timer keeps Node's process alive, and fails Deno's sanitizers. `bun test` exits despite
 * a leak, so Bun also runs the file as a plain script, which must exit by itself.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentPlatforms, child, type Platform, test } from "../../fixtures/harness.ts";
import {
  assertPassed,
  describeTimers,
  type FakeTimers,
  WITH_ADVANCED_TIMERS,
  WITH_FAKE_TIMERS,
  WITH_REAL_TIMERS,
} from "./runner_results.ts";

const FOLDER = "./tests/platforms/hosts/runners";

interface BuiltInRunner {
  readonly name: string;
  readonly platform: Platform;
  readonly args: readonly string[];
  /** Runs the file as a plain script. Omitted if the runner itself shows a leak. */
  readonly scriptArgs?: readonly string[];
  /** The tests that must pass, for each time at which the fake timers can be installed. */
  readonly passes: Partial<Record<FakeTimers, readonly string[]>>;
}

const RUNNERS: readonly BuiltInRunner[] = [
  {
    name: "node:test",
    platform: "node",
    // With `--test`, a test that hangs would run in a second process and outlive the timeout.
    args: ["--test-reporter=spec", `${FOLDER}/node.js`],
    passes: { never: WITH_REAL_TIMERS, before: WITH_FAKE_TIMERS, after: WITH_FAKE_TIMERS },
  },
  {
    name: "bun test",
    platform: "bun",
    args: ["test", "--timeout", "60000", `${FOLDER}/bun.js`],
    scriptArgs: [`${FOLDER}/bun.js`],
    passes: { never: WITH_REAL_TIMERS, before: WITH_ADVANCED_TIMERS, after: WITH_ADVANCED_TIMERS },
  },
  {
    name: "deno test",
    platform: "deno",
    args: [
      "test",
      "--no-check",
      "--no-prompt",
      "--allow-env=FAKE_TIMERS,WITHOUT_RUNNER",
      `${FOLDER}/deno.js`,
    ],
    // `docs/guides/test-tools.md` says not to install `FakeTime` before the import.
    passes: { never: WITH_REAL_TIMERS, after: WITH_FAKE_TIMERS },
  },
];

for (const { name, platform, args, scriptArgs, passes } of RUNNERS) {
  const ignore = absentPlatforms(platform);
  for (const fakeTimers of Object.keys(passes) as FakeTimers[]) {
    const assertPassesAndExits = async (command: readonly string[], env = {}): Promise<void> => {
      const { code, timedOut, stdout, stderr } = await child(platform, command, {
        env: { FAKE_TIMERS: fakeTimers, DO_NOT_TRACK: "1", DENO_NO_UPDATE_CHECK: "1", ...env },
        timeoutMs: 90_000,
      });
      assert.ok(!timedOut, `'${platform} ${command.join(" ")}' does not exit:\n${stdout}${stderr}`);
      assertPassed(code, stdout + stderr, passes[fakeTimers]!);
    };

    const timers = describeTimers(fakeTimers);
    test(`${name} passes a user's tests with ${timers}, which leave nothing running`, async () => {
      await assertPassesAndExits(args);
      if (scriptArgs) await assertPassesAndExits(scriptArgs, { WITHOUT_RUNNER: "1" });
    }, { ignore });
  }
}
