/**
 * Tests that a process that uses `transports/artemis/` exits by itself soon after `close()`,
 * whatever the state of its connections. Each test runs `programs/leave.ts` as a child process.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import {
  absentArtemis,
  brokerOfFile,
  startArtemis,
  startProxy,
} from "../../fixtures/brokers/mod.ts";
import { child, type Platform, platformPath, requireOrSkip, test } from "../../fixtures/harness.ts";
import { START, withControl } from "../../fixtures/control.ts";
import { withFront } from "../../fixtures/front.ts";

/** What the child process does before it shuts down. */
export interface LeavePlan {
  readonly url: string;
  readonly queue: string;
  /**
   * The state in which the child shuts down.
   *
   * - `lost`: it has published, and then lost its connection to a frozen broker.
   * - `stopped`: its handler never returns, and the broker is frozen.
   * - `replaced`: it has replaced a half-open connection, and published again.
   * - `connecting`: it has no connection yet.
   */
  readonly how: "lost" | "stopped" | "replaced" | "connecting";
  readonly idleTimeoutMs: number;
  readonly shutdownTimeoutMs: number;
  /** The port on which the child requests a fault, and reports that it has lost its connection. */
  readonly control: number;
}

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));
const PROGRAM = fileURLToPath(new URL("programs/leave.ts", import.meta.url));
const SHUTDOWN_MS = 3_000;
/** A margin beyond the shutdown timeout, for a busy machine. */
const SLACK_MS = 3_000;
/** A connection is lost after twice this time of silence, so publishes survive a 3 s stall. */
const IDLE_MS = 2_000;

/** Runs the child, which must exit with code 0. Returns the time from its shutdown to its exit. */
async function measureExitMs(
  platform: Platform,
  plan: Omit<LeavePlan, "queue" | "shutdownTimeoutMs" | "control">,
  onRequest: (request: string) => Promise<void>,
): Promise<number> {
  return await withControl(onRequest, async (control) => {
    const fullPlan: LeavePlan = {
      ...plan,
      queue: freshQueue(),
      shutdownTimeoutMs: SHUTDOWN_MS,
      control,
    };
    const args = [...START[platform], PROGRAM, JSON.stringify(fullPlan)];
    const result = await child(platform, args, { timeoutMs: 60_000 });
    const nowMs = Date.now();
    assert.equal(result.timedOut, false, `still running: ${result.stdout}${result.stderr}`);
    assert.equal(result.code, 0, result.stdout + result.stderr);
    // The child prints the time at which it starts to shut down.
    return nowMs - Number(result.stdout);
  });
}

function assertExitedInTime(tookMs: number): void {
  assert.ok(tookMs < SHUTDOWN_MS + SLACK_MS, `the process took ${tookMs} ms to exit`);
}

for (const platform of ["deno", "bun", "node"] as const) {
  const skip = ignore || requireOrSkip(platform, platformPath(platform) !== null, "run 'npm ci'");
  const options = { ignore: skip, timeoutMs: 90_000 };

  test(`a process on ${platform} exits after its connection fell silent`, async () => {
    const pause = (): Promise<void> => broker().pause();
    try {
      const plan = { url: broker().url, how: "lost", idleTimeoutMs: IDLE_MS } as const;
      const tookMs = await measureExitMs(platform, plan, pause);
      assertExitedInTime(tookMs);
    } finally {
      await broker().resume();
    }
  }, options);

  test(`a worker on ${platform} exits in time although the broker is frozen`, async () => {
    const pause = (): Promise<void> => broker().pause();
    try {
      const plan = { url: broker().url, how: "stopped", idleTimeoutMs: 15_000 } as const;
      const tookMs = await measureExitMs(platform, plan, pause);
      assertExitedInTime(tookMs);
    } finally {
      await broker().resume();
    }
  }, options);

  test(`a process on ${platform} exits after half-open connections were replaced`, async () => {
    const proxy = await startProxy(broker().port);
    try {
      const url = `artemis://127.0.0.1:${proxy.port}`;
      const plan = { url, how: "replaced", idleTimeoutMs: IDLE_MS } as const;
      const tookMs = await measureExitMs(platform, plan, (request) => {
        if (request === "lost") proxy.resume();
        else proxy.stall();
        return Promise.resolve();
      });
      assertExitedInTime(tookMs);
    } finally {
      await proxy.close();
    }
  }, options);

  test(`a process on ${platform} exits if it is closed while still connecting`, async () => {
    await withFront("silence", async (front) => {
      const url = `artemis://127.0.0.1:${front.port}`;
      const plan = { url, how: "connecting", idleTimeoutMs: 15_000 } as const;
      const tookMs = await measureExitMs(platform, plan, () => Promise.resolve());
      assertExitedInTime(tookMs);
    });
  }, options);
}
