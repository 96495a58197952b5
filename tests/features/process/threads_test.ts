/**
 * Tests `runThreads()` (`features/process/threads.ts`) in a child process of the current runtime.
 *
 * Each _scenario_ of `tests/platforms/programs/threads.ts` starts threads 1 and 2. Each thread has
 * its own memory transport with two messages: one fails and is dead-lettered, and the other stays
 * in flight until shutdown.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { runThreads } from "@bq/core/process";
import { currentPlatform } from "../../fixtures/child.ts";
import { child, test } from "../../fixtures/harness.ts";

const platform = currentPlatform();
const runtimeArgs = platform === "deno"
  ? ["run", "--no-prompt", "--allow-read", "--allow-run"]
  : [];

interface ThreadEvent {
  readonly thread: number;
  /** The message and code of the event's error. */
  readonly message?: string;
  readonly code?: string | null;
  readonly backOffMs?: number;
}

interface ScenarioReport {
  readonly okAtFirst: boolean;
  readonly state: string;
  readonly error?: string;
  readonly metrics: readonly string[];
  /** Returns the events of one type, sorted by thread. */
  eventsOf(type: string): ThreadEvent[];
}

/** Runs a scenario, and asserts that its process exits by itself with code 0. */
async function runScenario(scenario: string): Promise<ScenarioReport> {
  const { stdout, stderr, code } = await child(platform, [
    ...runtimeArgs,
    "tests/platforms/programs/threads.ts",
    scenario,
  ]);
  assert.equal(code, 0, stderr);
  const report = JSON.parse(stdout);
  const events: [
    thread: number,
    type: string,
    message?: string,
    code?: string | null,
    backOffMs?: number,
  ][] = report.events;
  const eventsOf = (wantedType: string): ThreadEvent[] =>
    events.filter(([, type]) => type === wantedType).sort().map((
      [thread, , message, code, backOffMs],
    ) => ({
      thread,
      ...(message !== undefined && { message }),
      ...(code !== undefined && { code }),
      ...(backOffMs !== undefined && { backOffMs }),
    }));
  return { ...report, eventsOf };
}

const ONCE_PER_THREAD = [{ thread: 1 }, { thread: 2 }];

test("one monitor reports the metrics of all threads, and SIGTERM lets each finish its handler", async () => {
  const { okAtFirst, state, error, metrics, eventsOf } = await runScenario("works");
  assert.equal(okAtFirst, false);
  assert.equal(state, "closed");
  assert.equal(error, undefined);
  assert.deepEqual(eventsOf("failed"), [
    { thread: 1, message: "no", code: "E_NO" },
    { thread: 2, message: "no", code: "E_NO" },
  ]);
  assert.deepEqual(eventsOf("handled"), ONCE_PER_THREAD);

  // The metrics were scraped before the signal. A queue's depth is not summed over the threads.
  const expectedLines = [
    "bq_ok 1",
    'bq_in_flight{queue="orders"} 2',
    'bq_settlements_total{queue="orders",settlement="deadLettered"} 2',
    'bq_queue_depth{queue="orders",state="deadLettered"} 1',
  ];
  for (const line of expectedLines) {
    assert.ok(metrics.includes(line), `${line} is missing from:\n${metrics.join("\n")}`);
  }
  assert.ok(
    metrics.some((line) => /^bq_queue_time_seconds_count.* [2-4]$/.test(line)),
    `expected 2 to 4 queue time samples in:\n${metrics.join("\n")}`,
  );
});

test("stop() stops the threads cleanly even if they are not listening yet", async () => {
  const { eventsOf, error } = await runScenario("early");
  assert.deepEqual(eventsOf("stopped"), ONCE_PER_THREAD);
  assert.deepEqual(eventsOf("shutdownTimedOut"), []);
  assert.equal(error, undefined);
});

test("forceSignal closes the threads without letting their handlers finish", async () => {
  const { eventsOf, state } = await runScenario("forced");
  assert.deepEqual(eventsOf("handled"), []);
  assert.equal(state, "closed");
});

test("a thread that crashes is restarted after a backoff", async () => {
  const { eventsOf } = await runScenario("dies");
  const startCount = eventsOf("started").length;
  assert.ok(
    startCount >= 4,
    `two threads should each start twice, but there were ${startCount} starts`,
  );
  const { message, backOffMs } = eventsOf("threadDied")[0]!;
  assert.match(String(message), /a stray error/);
  assert.ok(Number(backOffMs) >= 50, `the backoff is ${backOffMs} ms`);
});

const UNRECOVERABLE_ERRORS = [
  { what: "a fatal ConnectionError", scenario: "fatal", message: "a wrong password" },
  { what: "an error at startup", scenario: "broken", message: "a slip at the start" },
];

for (const { what, scenario, message } of UNRECOVERABLE_ERRORS) {
  test(`${what} stops all threads, and runThreads() rejects with that error`, async () => {
    const { error, eventsOf } = await runScenario(scenario);
    assert.equal(error, message);
    assert.deepEqual(eventsOf("threadDied"), []);
  });
}

test("a thread is terminated at stopTimeoutMs if its handler hangs, and without a timeout if it only leaks a timer", async () => {
  const [hangs, leaks] = await Promise.all([runScenario("hangs"), runScenario("leaks")]);
  assert.deepEqual(hangs.eventsOf("shutdownTimedOut"), ONCE_PER_THREAD);
  assert.deepEqual(leaks.eventsOf("handled"), ONCE_PER_THREAD);
  assert.deepEqual(leaks.eventsOf("shutdownTimedOut"), []);
});

test("runThreads() throws for a relative path, and shows how to pass a URL", () => {
  assert.throws(() => runThreads("./worker.ts"), /new URL\("\.\/worker\.ts", import\.meta\.url\)/);
});
