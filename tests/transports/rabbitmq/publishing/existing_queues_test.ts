/**
 * Delay queues and dead-letter queues that an operator made, or that cannot be declared.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { delayQueueOf, quorumDelayQueueOf, type RabbitmqOptions } from "@bq/rabbitmq";
import { bytes } from "../../../fixtures/bytes.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { delayArguments, RENEW_MS } from "../../../../transports/rabbitmq/publishing/delays.ts";
import { context } from "../../../fixtures/context.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { bodyOf, type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq({ own: true });
/** A delay queue offers a message to a full queue again after a second, not after three minutes. */
const VM = "-rabbit dead_letter_worker_publisher_confirm_timeout 1000";
const broker = brokerOfFile(ignore, () => startRabbitmq({ vm: VM, own: true }));
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore });

const body: Uint8Array = bytes(SAMPLE_BODY);
const QUORUM = { "x-queue-type": "quorum" } as const;

/** Fails a message until its attempts are over; returns the attempts and the start of each. */
async function failUntilOver(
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

for (
  const [name, args] of [
    ["replicated", QUORUM],
    ["with a limit", { "x-max-length": 10 }],
  ] as const
) {
  it(`a delay queue that exists is used as it is: ${name}`, async (fixture) => {
    await fixture.admin.declare(fixture.queue);
    await fixture.admin.declare(delayQueueOf(fixture.queue, 1_000), {
      "x-message-ttl": 1_000,
      "x-dead-letter-exchange": "",
      "x-dead-letter-routing-key": fixture.queue,
      ...args,
    });
    const { attempts, timesMs } = await failUntilOver(fixture, {});
    assert.deepEqual(attempts, [1, 2, 3]);
    assert.ok(timesMs[1]! - timesMs[0]! >= 990, "it waits there");
  });
}

it("'passive' uses an existing delay queue, and otherwise the worker delays locally", async (fixture) => {
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.declare(`${fixture.queue}.dlq`);
  const delayed = await failUntilOver(fixture, { queues: "passive" });
  assert.deepEqual(delayed.attempts, [1, 2, 3]);
  assert.ok(delayed.timesMs[1]! - delayed.timesMs[0]! >= 990, "it is delayed locally");
  assert.equal(await fixture.admin.count(delayQueueOf(fixture.queue, 1_000)), null);
});

it("a delayed publish to a missing delay queue fails, and says so", async (fixture) => {
  await fixture.admin.declare(fixture.queue);
  const { transport } = await fixture.open({ queues: "passive", delay: "queues" });
  const [outcome] = await transport.publish(fixture.queue, [{ body, delayMs: 1_000 }]);
  assert.equal(outcome!.status, "failed");
  assert.match((outcome as { error: Error }).error.message, /delay\.001000'.*does not exist/);
});

it("a user that may declare nothing retries anyway, and every attempt counts", async (fixture) => {
  const { ctl } = broker();
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.declare(`${fixture.queue}.dlq`);
  await ctl("add_user", "workers", "secret");
  await ctl("set_permissions", "workers", "^$", ".*", ".*");
  const url = new URL(fixture.url);
  [url.username, url.password] = ["workers", "secret"];
  try {
    for (const declare of [undefined, "passive"] as const) {
      const options = declare === undefined ? {} : { queues: declare };
      const { attempts } = await failUntilOver(fixture, { url: url.href, ...options });
      assert.deepEqual(attempts, [1, 2, 3], `${declare}`);
    }
  } finally {
    await ctl("delete_user", "workers");
  }
});

it("a queue whose name has no room for that of a delay queue is retried by the worker", async (fixture) => {
  const queue = freshQueue().padEnd(250, "x");
  const channel = await fixture.admin.channel();
  await channel.assertQueue(queue);
  const { attempts, timesMs } = await failUntilOver(fixture, {}, { queue });
  assert.deepEqual(attempts, [1, 2, 3]);
  assert.ok(timesMs[1]! - timesMs[0]! >= 990, "it is delayed locally");
  await channel.deleteQueue(queue);
  await channel.deleteQueue(`${queue}.dlq`);
});

it("a record that no queue can have for its name fails, and says the limit", async (fixture) => {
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

it("a dead-letter queue that exists is used as it is, whatever is declared for work", async (fixture) => {
  await fixture.admin.declare(`${fixture.queue}.dlq`, { "x-message-ttl": 86_400_000 });
  await fixture.admin.declare(fixture.queue, QUORUM);
  const { attempts } = await failUntilOver(fixture, { arguments: QUORUM });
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
    await fixture.admin.count(quorumDelayQueueOf(fixture.queue, 1_000)) === 0
  );
  // The delay is over, so the queue has refused the message before it refuses this one.
  assert.ok(await isFull());
  const taken: string[] = [];
  await eventually(async () => {
    if (await fixture.admin.count(fixture.queue)) {
      taken.push(bodyOf(await fixture.admin.take(fixture.queue)));
    }
    return taken.includes(SAMPLE_BODY);
  });
});

/** Publishes one message with a delay of a minute; returns the texts of the warnings `delayFallback`. */
async function delayAMinute(fixture: Fixture, options: RabbitmqOptions = {}): Promise<string[]> {
  const { transport, events } = await fixture.open({ delay: "queues", ...options });
  const outcomes = await transport.publish(fixture.queue, [{ body, delayMs: 60_000 }]);
  assert.deepEqual(outcomes, [{ status: "confirmed" }]);
  await transport.close();
  return events.flatMap((event) =>
    event.type === "warning" && event.code === "delayFallback" ? [event.message] : []
  );
}

for (
  const [work, earlier, isUsed, warnings] of [
    ["quorum", "classic", false, 0],
    ["quorum", "quorum", true, 0],
    ["classic", "classic", true, 1],
  ] as const
) {
  it(`the ${earlier} delay queue of an earlier release, beside a ${work} work queue`, async (fixture) => {
    const { admin, queue } = fixture;
    const old = delayQueueOf(queue, 60_000);
    const args = delayArguments(queue, 60_000, earlier === "quorum");
    await admin.declare(queue, { "x-queue-type": work });
    await admin.declare(old, args);
    assert.equal((await delayAMinute(fixture)).length, warnings);
    // A worker of that release goes on beside it.
    await admin.declare(old, args);
    await admin.put(old, body);
    const { transport } = await fixture.open();
    await eventually(async () => {
      assert.equal(await admin.count(old), isUsed ? 2 : 1);
      assert.equal(await admin.count(quorumDelayQueueOf(queue, 60_000)), isUsed ? null : 1);
      assert.equal((await transport.size!(queue)).delayed, 2);
    });
  });
}

it("a user who may declare only the earlier names gets a quorum queue under those", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue);
  await broker().ctl("add_user", "earlier", "secret");
  await broker().ctl("set_permissions", "earlier", "\\.delay\\.[1-9]", ".*", ".*");
  const url = fixture.url.replace("guest:guest", "earlier:secret");
  assert.deepEqual(await delayAMinute(fixture, { url }), []);
  const quorum = { durable: true, arguments: delayArguments(queue, 60_000, true) };
  await eventually(async () => await admin.count(delayQueueOf(queue, 60_000)) === 1);
  assert.ok(await admin.matches(delayQueueOf(queue, 60_000), quorum));
});

it("'passive' prefers the quorum name, and warns of the earlier one", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue, QUORUM);
  await admin.declare(delayQueueOf(queue, 60_000), delayArguments(queue, 60_000, false));
  const [warning] = await delayAMinute(fixture, { queues: "passive" });
  assert.match(warning!, /delay\.0060000' cannot be used: it does not exist.*loses messages/);
  await admin.declare(quorumDelayQueueOf(queue, 60_000), delayArguments(queue, 60_000, true));
  assert.deepEqual(await delayAMinute(fixture, { queues: "passive" }), []);
  await eventually(async () => await admin.count(quorumDelayQueueOf(queue, 60_000)) === 1);
});

it("a delay queue in use is chosen again every minute", async (fixture) => {
  const { admin, queue } = fixture;
  const [old, replicated] = [delayQueueOf(queue, 60_000), quorumDelayQueueOf(queue, 60_000)];
  await admin.declare(old, delayArguments(queue, 60_000, false));
  let laterMs = 0;
  const transport = fixture.transport({ delay: "queues" });
  const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + laterMs };
  await transport.open(context({ clock }));
  const publish = (): Promise<unknown> => transport.publish(queue, [{ body, delayMs: 60_000 }]);
  await publish();
  await admin.declare(replicated, delayArguments(queue, 60_000, true));
  await publish();
  laterMs = RENEW_MS;
  await publish();
  await eventually(async () =>
    assert.deepEqual([await admin.count(old), await admin.count(replicated)], [2, 1])
  );
});
