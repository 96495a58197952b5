/**
 * Property tests for the memory transport, its `Fifo` and its `Heap` (`transports/memory/`).
 *
 * Each test applies random operations, and compares the results with a _model_: a simple
 * implementation of the same rules.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../features/testing/settle_one.ts";
import * as fc from "fast-check";
import { memory } from "@bq/core";
import type { Clock, Delivery, Subscription } from "@bq/core/transport";
import { bodyText, bytes } from "../../fixtures/bytes.ts";
import { Fifo } from "../../../transports/memory/fifo.ts";
import { Heap } from "../../../transports/memory/heap.ts";
import { test } from "../../fixtures/harness.ts";
import { open, QUEUE } from "./fixture.ts";

const LEASE_MS = 100;

/** One message, as the model sees it. */
interface ModelMessage {
  readonly id: string;
  order: number;
  state: "ready" | "returned" | "delayed" | "leased";
  /** When the delay or the lease expires. */
  atMs: number;
  delivery?: Delivery;
}

type Step =
  | { readonly do: "publish"; readonly delayMs: number }
  | { readonly do: "receive"; readonly max: number }
  | { readonly do: "wait"; readonly ms: number }
  | {
    readonly do: "ack" | "retry" | "release" | "return" | "extend";
    /** Selects one of the deliveries so far, which may already be settled or expired. */
    readonly deliveryIndex: number;
    readonly delayMs: number;
  };

const arbitraryStep: fc.Arbitrary<Step> = fc.oneof(
  fc.record({ do: fc.constant("publish" as const), delayMs: fc.constantFrom(0, 0, 30, 70) }),
  fc.record({ do: fc.constant("receive" as const), max: fc.integer({ min: 1, max: 4 }) }),
  fc.record({ do: fc.constant("wait" as const), ms: fc.integer({ min: 0, max: 60 }) }),
  fc.record({
    do: fc.constantFrom(
      "ack" as const,
      "retry" as const,
      "release" as const,
      "return" as const,
      "extend" as const,
    ),
    deliveryIndex: fc.nat(20),
    delayMs: fc.constantFrom(0, 0, 40),
  }),
);

/** The model of one queue. Returned messages are delivered before the other ready messages. */
class ModelQueue {
  readonly all: ModelMessage[] = [];
  nowMs = 0;
  #nextOrder = 0;

  append(message: ModelMessage, delayMs: number): void {
    message.order = this.#nextOrder++;
    message.state = delayMs > 0 ? "delayed" : "ready";
    message.atMs = this.nowMs + delayMs;
    delete message.delivery;
  }

  deliverable(): ModelMessage[] {
    const inState = (state: ModelMessage["state"]): ModelMessage[] =>
      this.all.filter((message) => message.state === state).sort((a, b) => a.order - b.order);
    return [...inState("returned"), ...inState("ready")];
  }

  advance(): void {
    for (const message of this.all) {
      if (message.state === "leased" && message.atMs <= this.nowMs) this.giveBack(message);
    }
    const due = this.all.filter((message) =>
      message.state === "delayed" && message.atMs <= this.nowMs
    );
    due.sort((a, b) => a.atMs - b.atMs || a.order - b.order);
    for (const message of due) this.append(message, 0);
  }

  giveBack(message: ModelMessage): void {
    message.state = "returned";
    delete message.delivery;
  }

  remove(message: ModelMessage): void {
    this.all.splice(this.all.indexOf(message), 1);
  }
}

test("memory: any sequence of publishes, receives, settlements and waits matches the model queue", async () => {
  await fc.assert(
    fc.property(fc.array(arbitraryStep, { maxLength: 60 }), async (steps) => {
      const model = new ModelQueue();
      const clock: Clock = {
        now: () => model.nowMs,
        elapsed: () => model.nowMs,
        sleep: () => Promise.resolve(),
      };
      const transport = await open(memory({ leaseMs: LEASE_MS }), clock);
      const subscription = await transport.subscribe(QUEUE, {
        prefetch: 1,
        receiving: new AbortController().signal,
        lost: () => {},
      });
      const delivered: { delivery: Delivery; message: ModelMessage }[] = [];
      for (const step of steps) {
        if (step.do === "publish") {
          const id = `${model.all.length}-${model.nowMs}-${delivered.length}`;
          await transport.publish(QUEUE, [{ body: bytes(id), delayMs: step.delayMs }]);
          const message: ModelMessage = { id, order: 0, state: "ready", atMs: 0 };
          model.all.push(message);
          model.append(message, step.delayMs);
        } else if (step.do === "receive") {
          const wanted = model.deliverable().slice(0, step.max);
          const deliveries = await subscription.receive(step.max, 0);
          assert.deepEqual(deliveries.map(bodyText), wanted.map(({ id }) => id));
          deliveries.forEach((delivery, index) => {
            const message = wanted[index]!;
            Object.assign(message, { state: "leased", atMs: model.nowMs + LEASE_MS, delivery });
            delivered.push({ delivery, message });
          });
        } else if (step.do === "wait") {
          model.nowMs += step.ms;
          model.advance();
        } else if (delivered.length > 0) {
          const { delivery, message } = delivered[step.deliveryIndex % delivered.length]!;
          await assertSettlesLikeModel(subscription, model, step, delivery, message);
        }
        const states = model.all.map(({ state }) => state);
        const count = (...wanted: string[]): number =>
          states.filter((state) => wanted.includes(state)).length;
        assert.deepEqual(await transport.size(QUEUE), {
          ready: count("ready", "returned"),
          delayed: count("delayed"),
          inFlight: count("leased"),
        });
      }
      await transport.close();
    }),
    { numRuns: 300 },
  );
});

/** Settles or extends a delivery, asserts the predicted result, then updates the model. */
async function assertSettlesLikeModel(
  subscription: Subscription,
  model: ModelQueue,
  { do: kind, delayMs }: Exclude<Step, { do: "publish" | "receive" | "wait" }>,
  delivery: Delivery,
  message: ModelMessage,
): Promise<void> {
  const isLeased = message.delivery === delivery;
  if (kind === "extend") {
    const untilMs = isLeased ? model.nowMs + LEASE_MS : null;
    if (untilMs !== null) message.atMs = untilMs;
    return assert.equal(await subscription.extend!(delivery), untilMs);
  }
  const { body } = delivery;
  const settlement = kind === "retry"
    ? { kind, body, attempts: 1, delayMs }
    : kind === "release"
    ? { kind, delayMs }
    : { kind };
  assert.equal(
    await settleOne(subscription, delivery, settlement),
    isLeased ? "settled" : "expired",
  );
  if (!isLeased) return;
  if (kind === "ack") {
    model.remove(message);
    delete message.delivery;
  } else if (kind === "return") model.giveBack(message);
  else model.append(message, delayMs);
}

test("Fifo returns items in the order they were pushed, at any length", async () => {
  await fc.assert(
    fc.property(fc.array(fc.integer({ min: 1, max: 3_000 }), { maxLength: 12 }), (runLengths) => {
      const fifo = new Fifo<number>();
      let pushed = 0;
      let shifted = 0;
      for (const [index, runLength] of runLengths.entries()) {
        // Runs of pushes alternate with runs of shifts.
        if (index % 2 === 0) {
          for (let n = 0; n < runLength; n++) fifo.push(pushed++);
        } else {
          for (let n = 0; n < runLength && shifted < pushed; n++) {
            assert.equal(fifo.shift(), shifted++);
          }
        }
        assert.equal(fifo.size, pushed - shifted);
        assert.equal(fifo.peek(), shifted < pushed ? shifted : undefined);
        const first = Array.from({ length: Math.min(3, pushed - shifted) }, (_, n) => shifted + n);
        assert.deepEqual(first.map((_, at) => fifo.at(at)), first);
      }
      while (shifted < pushed) assert.equal(fifo.shift(), shifted++);
      assert.equal(fifo.shift(), undefined);
    }),
  );
});

test("Heap pops the smallest item first, whichever items were removed before", async () => {
  const ranks = fc.array(fc.integer({ min: 0, max: 20 }), { maxLength: 80 });
  await fc.assert(
    fc.property(ranks, fc.array(fc.nat(79), { maxLength: 40 }), (all, removed) => {
      const heap = new Heap<{ rank: number; order: number; heapIndex: number }>();
      const items = all.map((rank, order) => ({ rank, order, heapIndex: -1 }));
      for (const item of items) heap.push(item);
      const remaining = new Set(items);
      for (const index of removed) {
        const item = items[index];
        if (item === undefined || !remaining.has(item)) continue;
        remaining.delete(item);
        heap.remove(item);
        assert.equal(item.heapIndex, -1);
        heap.values().forEach((child, position, values) => {
          const parent = values[(position - 1) >> 1] ?? child;
          const comparison = parent.rank - child.rank || parent.order - child.order;
          assert.ok(
            comparison <= 0,
            `item ${position} (rank ${child.rank}) sorts before its parent (rank ${parent.rank})`,
          );
        });
      }
      const sorted = [...remaining].sort((a, b) => a.rank - b.rank || a.order - b.order);
      assert.equal(heap.size, sorted.length);
      for (const item of sorted) assert.equal(heap.pop(), item);
      assert.equal(heap.pop(), undefined);
    }),
    // Removing rank 11 moves the last item, rank 3, below rank 10, so that item must sift up.
    { examples: [[[0, 10, 1, 11, 12, 2, 3], [3]]] },
  );
});
