/**
 * Tests publishing during a memory alarm (`transports/rabbitmq/publisher.ts`, `subscription.ts`).
 *
 * During an _alarm_, RabbitMQ blocks every connection that publishes, but still delivers messages.
 * This also blocks a worker's _writes_: the copy that it publishes for a retry, and the dead
 * letter.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "@bq/core";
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

const MEMORY_ALARM = "{resource_limit, memory, node()}";

/** Runs at a fifth of real speed, because `rabbitmqctl` can take longer than a write may wait. */
const slowClock: Clock = {
  now: systemClock.now,
  elapsed: () => systemClock.elapsed() / 5,
  sleep: (ms, signal) => systemClock.sleep(5 * ms, signal),
};

function setAlarm(on: boolean): Promise<string> {
  return broker().ctl(
    "eval",
    on
      ? `rabbit_alarm:set_alarm({${MEMORY_ALARM}, []}).`
      : `rabbit_alarm:clear_alarm(${MEMORY_ALARM}).`,
  );
}

/**
 * Runs `work` while the broker blocks the client's publishes. Then asserts that the publish which
 * triggered the block has arrived exactly once.
 */
async function duringAlarm(
  { admin }: Fixture,
  { bq, seen }: { readonly bq: BabelQueue; readonly seen: Recorder },
  work: () => Promise<void>,
): Promise<void> {
  const queue = admin.queue();
  await setAlarm(true);
  try {
    // The broker blocks a connection when it publishes.
    const blockedPublish = bq.publish(SAMPLE_URN, {}, { queue, timeoutMs: 60_000 });
    await seen.waitFor((event) =>
      event.type === "warning" && event.code === "blocked" &&
      /is blocking publishes/.test(event.message)
    );
    await work();
    await setAlarm(false);
    await blockedPublish;
  } finally {
    await setAlarm(false);
  }
  assert.equal(await admin.count(queue), 1);
}

it("during an alarm, publish() times out, but queued messages are still handled", async (fixture) => {
  const { bq, seen } = fixture.client();
  const handled: number[] = [];
  bq.handle(SAMPLE_URN, ({ n }) => void handled.push(Number(n)));
  await bq.publish(SAMPLE_URN, { n: 0 });
  await duringAlarm(fixture, { bq, seen }, async () => {
    await assert.rejects(bq.publish(SAMPLE_URN, { n: 1 }, { timeoutMs: 500 }), {
      code: "publish_failed",
      message: /no confirmation|is blocking publishes/,
    });
    // The acknowledgement gets through too, because the receiving connection does not publish.
    await bq.consume(ONE_MESSAGE);
    assert.deepEqual(handled, [0]);
    assert.equal(await fixture.admin.count(fixture.queue), 0);
  });
});

for (
  const { what, options, event, suffix } of [
    { what: "a retry's copy", options: { maxAttempts: 2 }, event: "retried", suffix: "" },
    {
      what: "a dead letter",
      options: { maxAttempts: 1, deadLetter: true },
      event: "deadLettered",
      suffix: ".dlq",
    },
  ] as const
) {
  it(`during an alarm, ${what} waits, and arrives exactly once afterwards`, async (fixture) => {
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
      // This publish waits after the worker's write, and times out.
      await assert.rejects(bq.publish(SAMPLE_URN, {}, { queue: target, timeoutMs: 300 }), {
        code: "publish_failed",
      });
      assert.equal(await fixture.admin.count(target), 0);
      assert.equal(seen.of(event).length, 0);
      assert.equal(seen.of("writeFailed").length, 0);
    });

    // The alarm is over.
    await working;
    await eventually(async () => assert.equal(await fixture.admin.count(target), 1));
    assert.equal(seen.of(event).length, 1);
    assert.equal(seen.of("writeFailed").length, 0);
    await bq.close();
    assert.equal(headersOf(await fixture.admin.take(target))["x-attempts"], 1);
    assert.equal(await fixture.admin.count(target), 0);
    assert.equal(await fixture.admin.count(fixture.queue), 0);
  });
}

it("a dead letter arrives exactly once even if an alarm outlasts its write timeout", async (fixture) => {
  // Shortens a write's timeout (`transports/kit/book.ts`) from 20 s to 100 ms.
  const sleep = (ms: number, signal?: AbortSignal) =>
    systemClock.sleep(ms === 20_000 ? 100 : ms, signal);
  const clock = { ...systemClock, sleep };
  const { bq, seen } = fixture.client({ maxAttempts: 1, deadLetter: true, clock });
  bq.handle(SAMPLE_URN, async ({ alarms }) => {
    if (alarms) await setAlarm(true);
    throw new Error("boom");
  });

  // The first dead letter declares its queue, so that the second is sent before the broker blocks.
  const stop = new AbortController();
  const running = bq.run({ signal: stop.signal });
  await bq.publish(SAMPLE_URN, {});
  await seen.waitFor("deadLettered");

  // The second message raises the alarm, which lasts until its write has timed out twice.
  const earlierFailures = seen.of("writeFailed").length;
  try {
    await bq.publish(SAMPLE_URN, { alarms: true });
    await eventually(() => seen.of("writeFailed").length >= earlierFailures + 2);
  } finally {
    await setAlarm(false);
  }
  await eventually(() => assert.equal(seen.of("deadLettered").length, 2));
  stop.abort();
  await running;
  assert.equal(await fixture.admin.count(`${fixture.queue}.dlq`), 2);
});
