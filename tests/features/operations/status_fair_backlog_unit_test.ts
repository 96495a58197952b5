/**
 * Tests the status of a fair queue whose keys have a cap, on the fake clock. The backlog of such a
 * queue is in the companion, in its _line_, whose head the workers count every ten seconds
 * (`features/companion/fair/line_counter.ts`).
 *
 * Two workers have four handler slots each, and a handler takes five seconds.
 *
 * @module
 * @level unit
 */

import { BabelQueue, memory, MemoryStore, type RunOptions } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { type QueueWithStatus, statuses, workers } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { keyList } from "../../../cli/inspector/views/keys.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:shop:report:build";
const SECOND = 1_000;
const key = ({ data }: { data: Record<string, unknown> }): string => `${data.customer}`;
const SHARED_CAP = { max: 4, key, shared: { perKey: 2 } };

/** Counts the reads of a line's head. No other read asks for 500 entries. */
class CountingStore extends MemoryCompanionStore {
  headReads = 0;
  /** The `max` of each count, at which a SQL store would stop reading rows. */
  readonly countLimits: (number | undefined)[] = [];

  override count(
    name: string,
    _signal?: AbortSignal,
    max?: number,
  ): ReturnType<MemoryCompanionStore["count"]> {
    this.countLimits.push(max);
    return super.count(name);
  }

  override list(
    ...args: Parameters<MemoryCompanionStore["list"]>
  ): ReturnType<MemoryCompanionStore["list"]> {
    if (args[0].startsWith("line ") && args[1].max === 500) this.headReads++;
    return super.list(...args);
  }
}

class Fleet implements AsyncDisposable {
  readonly clock: ReturnType<typeof fakeClock> = fakeClock();
  readonly store: CountingStore = new CountingStore();
  readonly #broker: MemoryStore = new MemoryStore();
  readonly #clients: BabelQueue[] = [];
  readonly tool: BabelQueue = this.#client();

  async publish(
    count: number,
    customerOf: (index: number) => string,
    queue: string = "default",
  ): Promise<void> {
    const customers = Array.from({ length: count }, (_, index) => customerOf(index));
    await this.tool.publishMany(
      customers.map((customer) => ({ message: URN, queue, data: { customer } })),
    );
  }

  start(concurrency: NonNullable<RunOptions["concurrency"]>, options: RunOptions = {}): void {
    for (const bq of [this.#client(), this.#client()]) {
      void bq.handle(URN, () => this.clock.sleep(5 * SECOND)).run({ ...options, concurrency });
    }
  }

  async readAfter(seconds: number): Promise<QueueWithStatus> {
    await this.clock.advance(seconds * SECOND);
    return (await statuses(this.tool, { queues: ["default"] }))[0]!;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const closing = Promise.all(this.#clients.map((bq) => bq.close()));
    await this.clock.advance(60 * SECOND);
    await closing;
  }

  #client(): BabelQueue {
    const options = { clock: this.clock, companion: defineCompanion(this.store), onEvent() {} };
    this.#clients.push(new BabelQueue(memory({ store: this.#broker }), options));
    return this.#clients.at(-1)!;
  }
}

test("one customer's backlog stays limited and counted while other customers arrive", async () => {
  await using fleet = new Fleet();
  await fleet.publish(300, () => "big");
  fleet.start(SHARED_CAP);

  for (let second = 1; second <= 120; second++) {
    await fleet.publish(1, () => `small ${second}`);
    const { status, keys, ready, inFlight } = await fleet.readAfter(1);
    if (second < 20) continue;
    assert.deepEqual([status.label, status.cure], ["limited", undefined], `at ${second} s`);
    assert.match(status.reason, /^One key is at its cap of 2 handlers across all workers/);
    assert.equal(keys![0]!.key, "big");
    // The margin allows for the running messages, the small customers and the age of the count.
    const { waiting, isAtCap, isLowerBound } = keys![0]!;
    assert.deepEqual({ isAtCap, isLowerBound }, { isAtCap: true, isLowerBound: undefined });
    assert.ok(Math.abs(ready + inFlight - waiting) < 25, `${waiting} of ${ready + inFlight}`);
  }
});

for (
  const { concurrency, cure } of [
    { concurrency: SHARED_CAP, cure: "concurrency.shared" },
    { concurrency: { max: 4, key, perKey: 2, fair: true }, cure: "concurrency.perKey" },
  ]
) {
  test(`a backlog behind ${cure} falls behind as planned after 15 minutes`, async () => {
    await using fleet = new Fleet();
    await fleet.publish(1_500, () => "big");
    fleet.start(concurrency);
    assert.equal((await fleet.readAfter(890)).status.label, "limited");

    const { status } = await fleet.readAfter(20);

    assert.deepEqual([status.state, status.planned], ["fallingBehind", true]);
    assert.ok(status.cure!.startsWith(`Raise '${cure}' if you can`), status.cure);
  });
}

for (
  const { what, customerOf } of [
    { what: "200 customers wait", customerOf: (index: number) => `${index % 200}` },
    { what: "four customers' caps fill the slots", customerOf: (index: number) => `${index % 4}` },
    {
      what: "small customers pile up alongside a large one",
      customerOf: (index: number) => index % 2 ? "big" : `${index}`,
    },
  ]
) {
  test(`a fair queue is short of workers if ${what}`, async () => {
    await using fleet = new Fleet();
    await fleet.publish(1_000, customerOf);
    fleet.start(SHARED_CAP);

    const { status } = await fleet.readAfter(90);

    assert.deepEqual([status.state, status.planned], ["fallingBehind", undefined]);
  });
}

test("a fair queue is short of workers if another queue uses its slots", async () => {
  await using fleet = new Fleet();
  await fleet.publish(300, () => "big");
  await fleet.publish(600, (index) => `${index}`, "paid");
  fleet.start({ ...SHARED_CAP, shared: { perKey: 6 } }, { priority: { paid: 9, default: 1 } });

  const { status } = await fleet.readAfter(90);

  assert.deepEqual([status.state, status.planned], ["fallingBehind", undefined]);
});

test("a key's cap is not blamed for a backlog that waits for a rate limit", async () => {
  await using fleet = new Fleet();
  await fleet.publish(300, () => "big");
  fleet.start(SHARED_CAP, { rateLimit: { max: 2, perMs: 60 * SECOND, shared: true } });

  const { status } = await fleet.readAfter(100);

  assert.match(status.reason, /Messages wait for the rate limit/);
  assert.doesNotMatch(status.reason, /at its cap/);
});

test("workers() finds that a line is longer than the workers' count with one bounded count", async () => {
  await using fleet = new Fleet();
  await fleet.publish(700, () => "big");
  fleet.start(SHARED_CAP);
  await fleet.readAfter(30);
  fleet.store.countLimits.length = 0;

  const { queues: [queue] } = await workers(fleet.tool);

  assert.equal(queue!.keys![0]!.isLowerBound, true);
  // The limit is a margin above the 500 entries that a worker counts.
  assert.deepEqual(fleet.store.countLimits, [1_000]);
});

test("workers stop reading the line and reporting its key once it is empty", async () => {
  await using fleet = new Fleet();
  await fleet.publish(60, () => "big");
  fleet.start(SHARED_CAP);
  await fleet.readAfter(25);
  assert.match(`${await fleet.store.workers(fleet.clock.now())}`, /"key":"big"[^}]*"inLine"/);
  // Each of the two workers has read at most three times in 25 s.
  assert.ok(fleet.store.headReads <= 6, `${fleet.store.headReads} reads`);

  // Two at a time, the 60 messages take 150 s.
  assert.equal((await fleet.readAfter(175)).status.label, "idle");
  assert.doesNotMatch(`${await fleet.store.workers(fleet.clock.now())}`, /big|InLine/);
  const { headReads } = fleet.store;
  await fleet.readAfter(60);
  assert.equal(fleet.store.headReads, headReads);
});

for (
  const { what, concurrency } of [
    { what: "a cap", concurrency: { max: 4, key, fair: true } },
    { what: "fair", concurrency: { ...SHARED_CAP, fair: false } },
  ]
) {
  test(`a worker without ${what} never reads the head of the line`, async () => {
    await using fleet = new Fleet();
    await fleet.publish(300, () => "big");
    fleet.start(concurrency);
    await fleet.readAfter(30);
    assert.equal(fleet.store.headReads, 0);
  });
}

test("a key with more messages than the workers count is shown with a steady lower bound", async () => {
  await using fleet = new Fleet();
  await fleet.publish(1_200, () => "big");
  fleet.start(SHARED_CAP);
  await fleet.readAfter(30);

  for (let look = 0; look < 10; look++) {
    const row = await fleet.readAfter(3);
    const [work] = (await workers(fleet.tool, { queues: ["default"] })).queues;
    // A worker counts the first 500 entries.
    for (const source of [row, work!]) assert.match(`${await keyList(source)}`, />≥ 500</);
  }
});

test("a key that the status calls capped is listed so, even between two of its handlers", async () => {
  await using fleet = new Fleet();
  await fleet.publish(300, () => "big");
  fleet.start(SHARED_CAP);
  await fleet.readAfter(30);

  // Store the reports as they are when none of the key's messages is running or awaits a permit.
  const nowMs = fleet.clock.now();
  for (const text of await fleet.store.workers(nowMs)) {
    const row = JSON.stringify(
      JSON.parse(text),
      (name, value) => name === "keys" ? [{ ...value[0], running: 0, isAtCap: false }] : value,
    );
    await fleet.store.report({
      id: JSON.parse(row).id,
      row,
      nowMs,
      untilMs: nowMs + 10 * SECOND,
      counts: [],
    });
  }
  const { status, keys } = await fleet.readAfter(0);

  assert.match(status.reason, /^One key is at its cap of 2 handlers/);
  assert.deepEqual(keys!.map(({ key, isAtCap }) => ({ key, isAtCap })), [{
    key: "big",
    isAtCap: true,
  }]);
});
