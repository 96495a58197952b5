/**
 * A broker that is short of memory: publishes wait, deliveries go on, and nothing is lost afterwards.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { BabelQueue, BabelQueueOptions } from "@bq/core";
import type { Recorder } from "@bq/core/testing";
import { type Clock, systemClock } from "@bq/core/transport";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, headersOf, ONE_MESSAGE, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore, timeoutMs: 240_000 });

const SHORT_OF = "{resource_limit, memory, node()}";

/** A call of `rabbitmqctl` can take longer than a write may wait, so the client's time runs five times as slowly. */
const slowClock: Clock = {
  now: systemClock.now,
  elapsed: () => systemClock.elapsed() / 5,
  sleep: (ms, signal) => systemClock.sleep(5 * ms, signal),
};

function alarm(on: boolean): Promise<string> {
  return broker().ctl(
    "eval",
    on ? `rabbit_alarm:set_alarm({${SHORT_OF}, []}).` : `rabbit_alarm:clear_alarm(${SHORT_OF}).`,
  );
}

/** Runs while the broker blocks publishes; the publish that blocked it arrives once, afterwards. */
async function duringAlarm(
  { admin }: Fixture,
  { bq, seen }: { readonly bq: BabelQueue; readonly seen: Recorder },
  work: () => Promise<void>,
): Promise<void> {
  const queue = admin.queue();
  await alarm(true);
  try {
    // The broker blocks a connection when it publishes.
    const first = bq.publish(SAMPLE_URN, {}, { queue, timeoutMs: 60_000 });
    await seen.waitFor((event) =>
      event.type === "warning" && event.code === "blocked" &&
      /is blocking publishes/.test(event.message)
    );
    await work();
    await alarm(false);
    await first;
  } finally {
    await alarm(false);
  }
  assert.equal(await admin.count(queue), 1);
}

it("while the broker is short of memory nothing is published, and deliveries are handled", async (fixture) => {
  const { bq, seen } = fixture.client();
  const handled: number[] = [];
  bq.handle(SAMPLE_URN, ({ n }) => void handled.push(Number(n)));
  await bq.publish(SAMPLE_URN, { n: 0 });
  await duringAlarm(fixture, { bq, seen }, async () => {
    await assert.rejects(bq.publish(SAMPLE_URN, { n: 1 }, { timeoutMs: 500 }), {
      code: "publish_failed",
      message: /no confirmation|is blocking publishes/,
    });
    // Acknowledged as well, on a connection that does not publish: nothing was redelivered.
    await bq.consume(ONE_MESSAGE);
    assert.deepEqual(handled, [0]);
    assert.equal(await fixture.admin.count(fixture.queue), 0);
  });
});

for (
  const [what, options, event, suffix] of [
    ["the copy of a message that failed", { maxAttempts: 2 }, "retried", ""],
    ["a dead-letter record", { maxAttempts: 1, deadLetter: true }, "deadLettered", ".dlq"],
  ] as const satisfies readonly (readonly [string, BabelQueueOptions, string, string])[]
) {
  it(`while the broker is short of memory ${what} waits, and arrives once after the alarm`, async (fixture) => {
    const { bq, seen } = fixture.client({ ...options, clock: slowClock });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("boom");
    });
    const target = `${fixture.queue}${suffix}`;
    await fixture.admin.declare(target);
    await bq.publish(SAMPLE_URN, {});
    let working: Promise<unknown> | undefined;
    await duringAlarm(fixture, { bq, seen }, async () => {
      working = bq.consume(ONE_MESSAGE);
      await seen.waitFor("failed");
      // This publish is in line behind the copy, and gives up there.
      await assert.rejects(bq.publish(SAMPLE_URN, {}, { queue: target, timeoutMs: 300 }), {
        code: "publish_failed",
      });
      assert.equal(await fixture.admin.count(target), 0);
      assert.deepEqual([seen.of(event).length, seen.of("writeFailed").length], [0, 0]);
    });
    await working;
    await eventually(async () => await fixture.admin.count(target) === 1);
    assert.deepEqual([seen.of(event).length, seen.of("writeFailed").length], [1, 0]);
    await bq.close();
    assert.equal(headersOf(await fixture.admin.take(target))["x-attempts"], 1);
    assert.deepEqual(
      [await fixture.admin.count(target), await fixture.admin.count(fixture.queue)],
      [0, 0],
    );
  });
}

it("a record that the broker holds back beyond the timeout of a write arrives once", async (fixture) => {
  const sleep = (ms: number, signal?: AbortSignal) =>
    systemClock.sleep(ms === 20_000 ? 100 : ms, signal);
  const clock = { ...systemClock, sleep };
  const { bq, seen } = fixture.client({ maxAttempts: 1, deadLetter: true, clock });
  bq.handle(SAMPLE_URN, async ({ alarms }) => {
    if (alarms) await alarm(true);
    throw new Error("boom");
  });
  // The first record declares its queue, so that the second one is sent before the broker blocks.
  const stop = new AbortController();
  const running = bq.run({ signal: stop.signal });
  await bq.publish(SAMPLE_URN, {});
  await seen.waitFor("deadLettered");
  const before = seen.of("writeFailed").length;
  try {
    await bq.publish(SAMPLE_URN, { alarms: true });
    await eventually(() => seen.of("writeFailed").length >= before + 2);
  } finally {
    await alarm(false);
  }
  await eventually(() => seen.of("deadLettered").length === 2);
  stop.abort();
  await running;
  assert.equal(await fixture.admin.count(`${fixture.queue}.dlq`), 2);
});
