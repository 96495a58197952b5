/**
 * Tests that the _re-injector_ (`transports/kafka/tiers/reinjector.ts`), which moves due retries
 * back to their queue, commits its writes before it joins a rebalance. The partition's next owner
 * would otherwise repeat them.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { ConsumerEvents, KafkaClient } from "../../../../transports/kafka/client.ts";
import { resolveBroker } from "../../../../transports/kafka/options.ts";
import type { Publisher } from "../../../../transports/kafka/publisher.ts";
import { Reinjection } from "../../../../transports/kafka/tiers/reinjector.ts";
import { test } from "../../../fixtures/harness.ts";
import { scriptedConsumer } from "../scripted.ts";

const PARTITION = { topic: "shop.retry.1", partition: 0 };
const TIER_MS = 1_000;

/** Starts a re-injector whose writes take `writeMs`. `steps` lists its writes, commits and joins. */
async function startReinjector(writeMs: number) {
  const clock = fakeClock();
  const steps: string[] = [];
  const script = scriptedConsumer(PARTITION, [() => void steps.push("commit")]);
  let events: ConsumerEvents;
  const consumer: KafkaClient["consumer"] = (setup) => {
    events = setup.events;
    return script.consumer(events);
  };
  const writeTogether = async (): Promise<void> => {
    steps.push("write");
    await clock.sleep(writeMs);
  };
  const stopping = new AbortController();
  const running = new Reinjection({
    broker: resolveBroker({ retryTiersMs: [TIER_MS] }),
    queues: ["shop"],
    connection: {
      client: { consumer } as KafkaClient,
      open: () => Promise.resolve(),
      lost: () => {},
      probeOnFailure: (work) => work,
      backOff: (ms, signal) => clock.sleep(ms, signal),
    },
    publisher: { writeTogether } as unknown as Publisher,
    context: { clock, random: () => 0, emit: () => {} },
  }).run(stopping.signal);
  await clock.advance(0);
  return {
    clock,
    steps,
    deliver: script.deliver,
    async beginJoin(): Promise<void> {
      await events.joining?.();
      steps.push("join");
    },
    finishJoin: () => events.assigned("me", [PARTITION]),
    async stop(): Promise<void> {
      stopping.abort();
      await clock.advance(writeMs);
      await running;
    },
  };
}

for (
  const { rule, writeMs, steps } of [
    { rule: "commits a write before it joins", writeMs: 2_000, steps: ["write", "commit", "join"] },
    { rule: "joins although a write hangs", writeMs: 60_000, steps: ["write", "join"] },
  ]
) {
  test(`a re-injector ${rule}`, async () => {
    const reinjector = await startReinjector(writeMs);
    reinjector.deliver();
    await reinjector.clock.advance(TIER_MS);

    void reinjector.beginJoin();
    // A join waits for writes for a sixth of the default session timeout of 30 s.
    await reinjector.clock.advance(5_000);

    assert.deepEqual(reinjector.steps, steps);
    await reinjector.stop();
  });
}

test("a re-injector holds a due record until its join completes", async () => {
  const reinjector = await startReinjector(10);
  await reinjector.beginJoin();
  reinjector.deliver();
  await reinjector.clock.advance(2 * TIER_MS);
  assert.deepEqual(reinjector.steps, ["join"]);

  reinjector.finishJoin();
  await reinjector.clock.advance(100);

  assert.deepEqual(reinjector.steps, ["join", "write", "commit"]);
  await reinjector.stop();
});
