/**
 * Tests delay queues and dead-letter queues that already exist or cannot be declared
 * (`transports/rabbitmq/publishing/delay_queues.ts`, `queues.ts`).
 *
 * A _delay queue_ holds messages for a fixed time, and then passes them to their _work queue_. It
 * normally has the _quorum name_ (`quorumDelayQueueOf`). Earlier releases of this library use the
 * _plain name_ (`delayQueueOf`) for delay queues of every type.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, RetryAfterError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { quorumDelayQueueOf, type RabbitmqOptions } from "@bq/rabbitmq";
import { bytes } from "../../../fixtures/bytes.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import {
  delayArguments,
  delayQueueOf,
  RENEW_MS,
} from "../../../../transports/rabbitmq/publishing/delays.ts";
import { context } from "../../../fixtures/context.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { bodyOf, type Fixture, headersOf, ONE_MESSAGE, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq({ own: true });
/** A delay queue offers a message to a full queue again after a second, not after three minutes. */
const VM_FLAGS = "-rabbit dead_letter_worker_publisher_confirm_timeout 1000";
const broker = brokerOfFile(ignore, () => startRabbitmq({ vm: VM_FLAGS, own: true }));
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore });

const body: Uint8Array = bytes(SAMPLE_BODY);
const QUORUM = { "x-queue-type": "quorum" } as const;

/** Fails a message on every attempt. Returns each attempt's number and start time. */
async function failUntilDeadLettered(
  fixture: Fixture,
  transport: RabbitmqOptions,
  options: BabelQueueOptions = {},
): Promise<{ attempts: number[]; timesMs: number[] }> {
  const retry = { baseMs: 1_000 };
  const { bq, seen } = fixture.client(
    { maxAttempts: 3, deadLetter: true, retry, ...options },
    fixture.transport(transport),
  );
  const attempts: number[] = [];
  const timesMs: number[] = [];
  bq.handle(SAMPLE_URN, (_, ctx) => {
    attempts.push(ctx.attempt);
    timesMs.push(performance.now());
    throw new Error("boom");
  });
  await fixture.admin.put(options.queue ?? fixture.queue, body);
  const stop = new AbortController();
  const run = bq.run({ signal: stop.signal });
  await Promise.race([run, seen.waitFor("deadLettered")]);
  assert.equal(seen.of("writeFailed").length, 0);
  stop.abort();
  await run;
  await bq.close();
  return { attempts, timesMs };
}

/** Retries a message after 1 s, and returns the queue in which the broker says that it waited. */
async function delayQueueOfRetry(fixture: Fixture, transport: RabbitmqOptions): Promise<unknown> {
  const { bq } = fixture.client({ maxAttempts: 3 }, fixture.transport(transport));
  bq.handle(SAMPLE_URN, () => {
    throw new RetryAfterError(1_000);
  });
  await fixture.admin.put(fixture.queue, body);
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  const copy = await eventually(() => fixture.admin.take(fixture.queue));
  return headersOf(copy)["x-first-death-queue"];
}

/** Asserts that attempt 2 waited for the `baseMs` of 1 s, with a margin of 10 ms. */
function assertFirstRetryWaited(timesMs: readonly number[]): void {
  const waitedMs = timesMs[1]! - timesMs[0]!;
  assert.ok(waitedMs >= 990, `the first retry ran after only ${waitedMs} ms`);
}

for (
  const { what, args } of [
    { what: "of type quorum", args: QUORUM },
    { what: "with a length limit", args: { "x-max-length": 10 } },
  ] as const
) {
  it(`a retry waits in an existing delay queue ${what}, which is used as it is`, async (fixture) => {
    await fixture.admin.declare(fixture.queue);
    await fixture.admin.declare(delayQueueOf(fixture.queue, 1_000), {
      "x-message-ttl": 1_000,
      "x-dead-letter-exchange": "",
      "x-dead-letter-routing-key": fixture.queue,
      ...args,
    });
    const { attempts, timesMs } = await failUntilDeadLettered(fixture, {});
    assert.deepEqual(attempts, [1, 2, 3]);
    assertFirstRetryWaited(timesMs);
    assert.equal(await delayQueueOfRetry(fixture, {}), delayQueueOf(fixture.queue, 1_000));
  });
}

it("with queues: 'passive', a retry uses an existing delay queue, and otherwise waits in the worker", async (fixture) => {
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.declare(`${fixture.queue}.dlq`);
  const delayed = await failUntilDeadLettered(fixture, { queues: "passive" });
  assert.deepEqual(delayed.attempts, [1, 2, 3]);
  assertFirstRetryWaited(delayed.timesMs);
  assert.equal(await fixture.admin.count(delayQueueOf(fixture.queue, 1_000)), null);

  // An operator declares the delay queue.
  const delayQueue = quorumDelayQueueOf(fixture.queue, 1_000);
  await fixture.admin.declare(delayQueue, delayArguments(fixture.queue, 1_000, true));
  assert.equal(await delayQueueOfRetry(fixture, { queues: "passive" }), delayQueue);
});

it("with queues: 'passive', a delayed publish fails and names the missing delay queue", async (fixture) => {
  await fixture.admin.declare(fixture.queue);
  const { transport } = await fixture.open({ queues: "passive", delay: "queues" });
  const [outcome] = await transport.publish(fixture.queue, [{ body, delayMs: 1_000 }]);
  assert.equal(outcome!.status, "failed");
  assert.match((outcome as { error: Error }).error.message, /delay\.001000'.*does not exist/);
});

it("a worker whose user may not declare queues still retries, and counts every attempt", async (fixture) => {
  const { ctl } = broker();
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.declare(`${fixture.queue}.dlq`);
  await ctl("add_user", "workers", "secret");
  await ctl("set_permissions", "workers", "^$", ".*", ".*");
  const url = new URL(fixture.url);
  url.username = "workers";
  url.password = "secret";
  try {
    for (const options of [{}, { queues: "passive" }] as const) {
      const { attempts } = await failUntilDeadLettered(fixture, { url: url.href, ...options });
      assert.deepEqual(
        attempts,
        [1, 2, 3],
        `with the options ${JSON.stringify(options)}, the attempts were [${attempts}]`,
      );
    }
  } finally {
    await ctl("delete_user", "workers");
  }
});

it("a retry waits in the worker if the delay queue's name would be too long", async (fixture) => {
  // A name may have 255 bytes, which leaves room for ".dlq" but not for ".delay.1000".
  const queue = freshQueue().padEnd(250, "x");
  const channel = await fixture.admin.channel();
  await channel.assertQueue(queue);
  const { attempts, timesMs } = await failUntilDeadLettered(fixture, {}, { queue });
  assert.deepEqual(attempts, [1, 2, 3]);
  assertFirstRetryWaited(timesMs);
  await channel.deleteQueue(queue);
  await channel.deleteQueue(`${queue}.dlq`);
});

it("dead-lettering fails and reports the limit if the dead-letter queue's name would be too long", async (fixture) => {
  // With ".dlq", the name has 257 bytes.
  const queue = freshQueue().padEnd(253, "x");
  const channel = await fixture.admin.channel();
  await channel.assertQueue(queue);
  await fixture.admin.put(queue, body);
  const { bq, seen } = fixture.client({ queue, maxAttempts: 1, deadLetter: true });
  bq.handle(SAMPLE_URN, () => {
    throw new Error("boom");
  });
  const stop = new AbortController();
  const run = bq.run({ signal: stop.signal });
  const { error } = await seen.waitFor("writeFailed");
  assert.match(error!.message, /its name is 257 bytes long, but RabbitMQ allows 1 to 255/);
  stop.abort();
  await run;
  await bq.close();
  await channel.deleteQueue(queue);
});

it("an existing dead-letter queue is used as it is, even if it does not match 'arguments'", async (fixture) => {
  await fixture.admin.declare(`${fixture.queue}.dlq`, { "x-message-ttl": 86_400_000 });
  await fixture.admin.declare(fixture.queue, QUORUM);
  const { attempts } = await failUntilDeadLettered(fixture, { arguments: QUORUM });
  assert.deepEqual(attempts, [1, 2, 3]);
  assert.equal(await fixture.admin.count(`${fixture.queue}.dlq`), 1);
});

it("a delayed message for a full quorum queue waits until there is room", async (fixture) => {
  const full = { ...QUORUM, "x-max-length": 1, "x-overflow": "reject-publish" };
  const { transport } = await fixture.open({ arguments: full, delay: "queues" });
  const filler = { body: bytes("filler") };
  const isFull = async (): Promise<boolean> =>
    (await transport.publish(fixture.queue, [filler]))[0]!.status === "failed";
  await eventually(isFull);
  await transport.publish(fixture.queue, [{ body, delayMs: 1_000 }]);
  await eventually(async () =>
    assert.equal(await fixture.admin.count(quorumDelayQueueOf(fixture.queue, 1_000)), 0)
  );
  // The delay is over, so the queue has refused the delayed message before it refuses this filler.
  assert.ok(await isFull(), "the queue accepted a filler, so it is no longer full");

  // Draining the queue makes room for the delayed message.
  const taken: string[] = [];
  await eventually(async () => {
    if (await fixture.admin.count(fixture.queue)) {
      taken.push(bodyOf(await fixture.admin.take(fixture.queue)));
    }
    assert.ok(taken.includes(SAMPLE_BODY), `the queue delivered only [${taken}]`);
  });
});

/** Publishes a message with a 60 s delay, and returns the texts of any `delayFallback` warnings. */
async function warningsOfDelayedPublish(
  fixture: Fixture,
  options: RabbitmqOptions = {},
): Promise<string[]> {
  const { transport, events } = await fixture.open({ delay: "queues", ...options });
  const outcomes = await transport.publish(fixture.queue, [{ body, delayMs: 60_000 }]);
  assert.deepEqual(outcomes, [{ status: "confirmed" }]);
  await transport.close();
  return events.flatMap((event) =>
    event.type === "warning" && event.code === "delayFallback" ? [event.message] : []
  );
}

for (
  const { workType, delayType, isUsed, warningCount } of [
    { workType: "quorum", delayType: "classic", isUsed: false, warningCount: 0 },
    { workType: "quorum", delayType: "quorum", isUsed: true, warningCount: 0 },
    { workType: "classic", delayType: "classic", isUsed: true, warningCount: 1 },
  ] as const
) {
  const verb = isUsed ? "reuses" : "bypasses";
  it(`a delayed publish to a ${workType} queue ${verb} an earlier release's ${delayType} delay queue`, async (fixture) => {
    const { admin, queue } = fixture;
    const plainName = delayQueueOf(queue, 60_000);
    const args = delayArguments(queue, 60_000, delayType === "quorum");
    await admin.declare(queue, { "x-queue-type": workType });
    await admin.declare(plainName, args);
    assert.equal((await warningsOfDelayedPublish(fixture)).length, warningCount);

    // A worker of the earlier release can still declare and use its delay queue.
    await admin.declare(plainName, args);
    await admin.put(plainName, body);
    const { transport } = await fixture.open();
    await eventually(async () => {
      assert.equal(await admin.count(plainName), isUsed ? 2 : 1);
      assert.equal(await admin.count(quorumDelayQueueOf(queue, 60_000)), isUsed ? null : 1);
      assert.equal((await transport.size!(queue)).delayed, 2);
    });
  });
}

it("a user who may declare only the plain name gets a quorum delay queue with that name", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue);
  await broker().ctl("add_user", "earlier", "secret");
  // The pattern excludes the quorum name, whose delay has leading zeros.
  await broker().ctl("set_permissions", "earlier", "\\.delay\\.[1-9]", ".*", ".*");
  const url = fixture.url.replace("guest:guest", "earlier:secret");
  assert.deepEqual(await warningsOfDelayedPublish(fixture, { url }), []);
  const quorum = { durable: true, arguments: delayArguments(queue, 60_000, true) };
  await eventually(async () => assert.equal(await admin.count(delayQueueOf(queue, 60_000)), 1));
  assert.ok(
    await admin.matches(delayQueueOf(queue, 60_000), quorum),
    "the delay queue does not have the arguments of a quorum delay queue",
  );
});

it("with queues: 'passive', a delayed publish prefers the quorum name, and warns if only the plain name exists", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue, QUORUM);
  await admin.declare(delayQueueOf(queue, 60_000), delayArguments(queue, 60_000, false));
  const [warning] = await warningsOfDelayedPublish(fixture, { queues: "passive" });
  assert.match(warning!, /delay\.0060000' cannot be used: it does not exist.*loses messages/);
  await admin.declare(quorumDelayQueueOf(queue, 60_000), delayArguments(queue, 60_000, true));
  assert.deepEqual(await warningsOfDelayedPublish(fixture, { queues: "passive" }), []);
  await eventually(async () =>
    assert.equal(await admin.count(quorumDelayQueueOf(queue, 60_000)), 1)
  );
});

it("a transport switches to a new quorum delay queue when its cached choice expires after 20 s", async (fixture) => {
  const { admin, queue } = fixture;
  const plainName = delayQueueOf(queue, 60_000);
  const quorumName = quorumDelayQueueOf(queue, 60_000);
  await admin.declare(plainName, delayArguments(queue, 60_000, false));
  let clockOffsetMs = 0;
  const transport = fixture.transport({ delay: "queues" });
  const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + clockOffsetMs };
  await transport.open(context({ clock }));
  const publish = (): Promise<unknown> => transport.publish(queue, [{ body, delayMs: 60_000 }]);
  await publish();

  // A quorum delay queue appears, but the second publish still uses the cached choice.
  await admin.declare(quorumName, delayArguments(queue, 60_000, true));
  await publish();

  // The cached choice expires, so the third publish finds the quorum delay queue.
  clockOffsetMs = RENEW_MS;
  await publish();
  await eventually(async () => {
    assert.equal(await admin.count(plainName), 2);
    assert.equal(await admin.count(quorumName), 1);
  });
});
