/**
 * Tests `runThreads()` in a process of this platform.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import process from "node:process";
import { runThreads } from "@bq/core/process";
import { child, type Platform, test } from "../../fixtures/harness.ts";

const { deno, bun, node } = process.versions as Record<string, string | undefined>;
const platform: Platform = deno
  ? "deno"
  : bun
  ? "bun"
  : node?.startsWith("22.")
  ? "node22"
  : "node24";
const before = platform === "deno" ? ["run", "--no-prompt", "--allow-read", "--allow-run"] : [];

interface Seen {
  readonly okAtFirst: boolean;
  readonly state: string;
  readonly error?: string;
  readonly metrics: readonly string[];
  /** For an event of a type: its thread, and the message and the code of its error. */
  of(type: string): unknown[][];
}

/** Runs a scenario, whose process must end by itself. */
async function run(scenario: string): Promise<Seen> {
  const { stdout, stderr, code } = await child(platform, [
    ...before,
    "tests/platforms/programs/threads.ts",
    scenario,
  ]);
  assert.equal(code, 0, stderr);
  const seen = JSON.parse(stdout);
  const events: [number, string, ...unknown[]][] = seen.events;
  const of = (type: string) =>
    events.filter((event) => event[1] === type).map(([thread, , ...more]) => [thread, ...more])
      .sort();
  return { ...seen, of };
}

test("threads share one monitor, and a signal lets each finish its handler", async () => {
  const { okAtFirst, state, error, metrics, of } = await run("works");
  assert.deepEqual([okAtFirst, state, error], [false, "closed", undefined]);
  assert.deepEqual(of("failed"), [[1, "no", "E_NO"], [2, "no", "E_NO"]]);
  assert.deepEqual(of("handled"), [[1], [2]]);
  for (
    const line of [
      "bq_ok 1",
      'bq_in_flight{queue="orders"} 2',
      'bq_settlements_total{queue="orders",settlement="deadLettered"} 2',
      'bq_queue_depth{queue="orders",state="deadLettered"} 1',
    ]
  ) assert.ok(metrics.includes(line), `${line}\n${metrics.join("\n")}`);
  assert.ok(metrics.some((line) => /^bq_queue_time_seconds_count.* [2-4]$/.test(line)));
});

test("a stop before the threads listen reaches them", async () => {
  const { of, error } = await run("early");
  assert.deepEqual([of("stopped"), of("shutdownTimedOut"), error], [[[1], [2]], [], undefined]);
});

test("a forced stop ends the handlers", async () => {
  const { of, state } = await run("forced");
  assert.deepEqual([of("handled"), state], [[], "closed"]);
});

test("a thread that dies starts again, after a backoff", async () => {
  const { of } = await run("dies");
  assert.ok(of("started").length >= 4);
  const [, message, , backOffMs] = of("threadDied")[0]!;
  assert.match(String(message), /a stray error/);
  assert.ok(Number(backOffMs) >= 50, String(backOffMs));
});

for (
  const [scenario, cause] of Object.entries({
    fatal: "a wrong password",
    broken: "a slip at the start",
  })
) {
  test(`${cause} ends all threads with its cause`, async () => {
    const { error, of } = await run(scenario);
    assert.deepEqual([error, of("threadDied")], [cause, []]);
  });
}

test("a thread that does not end is ended: after its time, or soon after its work", async () => {
  const [hangs, leaks] = await Promise.all([run("hangs"), run("leaks")]);
  assert.deepEqual(hangs.of("shutdownTimedOut"), [[1], [2]]);
  assert.deepEqual([leaks.of("handled"), leaks.of("shutdownTimedOut")], [[[1], [2]], []]);
});

test("runThreads() refuses a path, since it cannot know where that starts", () => {
  assert.throws(() => runThreads("./worker.ts"), /new URL\("\.\/worker\.ts", import\.meta\.url\)/);
});
