/**
 * Tests that a record is neither duplicated nor forgotten when its commit or its settlement takes
 * too long (`tiers/reinjector.ts` and `subscription.ts` in `transports/kafka/`), on a fake clock.
 *
 * The _re-injector_ moves due records from a retry topic back to their queue. The scripted consumer
 * has one record, at offset 7, so a commit of offset 8 acknowledges it.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { SettleWriteError } from "@bq/core/transport";
import { fakeClock } from "@bq/core/testing";
import { settleOne } from "../../../features/testing/settle_one.ts";
import type { Publisher } from "../../../transports/kafka/publisher.ts";
import { Reinjection } from "../../../transports/kafka/tiers/reinjector.ts";
import { type ConsumerSetup, kafka, type KafkaClient } from "@bq/kafka";
import { resolveBroker } from "../../../transports/kafka/options.ts";
import { retryTopic } from "../../../transports/kafka/tiers/choose_tier.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";
import { type Answer, scriptedConsumer } from "./scripted.ts";

const failCommit: Answer = () => {
  throw new Error("no connection");
};

test("a re-injector whose commit fails retries the commit, and does not write the record again", async () => {
  const clock = fakeClock();
  const tierPartition = { topic: retryTopic("shop", 1), partition: 0 };
  // A commit is retried every 100 ms and rejects after 15 s, which uses about 150 of these
  // failures. The re-injector's second commit outlasts the rest.
  const script = scriptedConsumer(tierPartition, Array<Answer>(200).fill(failCommit));
  const warnings: string[] = [];
  let writes = 0;
  const writeTogether = (): Promise<void> => Promise.resolve(void writes++);
  const consumer: KafkaClient["consumer"] = ({ events }) => script.consumer(events);
  const reinjection = new Reinjection({
    broker: resolveBroker({ retryTiersMs: [1_000] }),
    queues: ["shop"],
    connection: {
      client: { consumer } as KafkaClient,
      open: () => Promise.resolve(),
      lost: () => {},
      probeOnFailure: (work) => work,
      backOff: (ms, signal) => clock.sleep(ms, signal),
    },
    publisher: { writeTogether } as unknown as Publisher,
    context: {
      clock,
      random: () => 0,
      emit(event) {
        if (event.type === "warning" && event.code === "reinject") warnings.push(event.message);
      },
    },
  });

  const stopping = new AbortController();
  const running = reinjection.run(stopping.signal);
  await clock.advance(0);
  script.deliver();
  await clock.advance(60_000);
  assert.equal(writes, 1);
  assert.deepEqual(script.committed, [8n]);
  assert.match(
    warnings.join("\n"),
    /offset 7 of partition 0 of '.*': no connection; the re-injector will retry/,
  );
  stopping.abort();
  await clock.advance(0);
  await running;
});

test("a record is redelivered if its retry fails after the worker has abandoned the settlement", async () => {
  const clock = fakeClock();
  const script = scriptedConsumer({ topic: "shop", partition: 0 });
  const client = {
    connect: () => Promise.resolve(),
    send: () => new Promise<void>(() => {}),
    consumer: ({ events }: ConsumerSetup) => script.consumer(events),
    partitions: () => Promise.resolve(new Map([["shop", 1]])),
    ranges: () => Promise.resolve([]),
    committed: () => Promise.resolve(new Map()),
    configs: () => Promise.resolve(new Map()),
    createTopics: () => Promise.resolve(),
    close: () => Promise.resolve(),
  } satisfies KafkaClient;
  const transport = kafka({ client, retryTiersMs: [1_000], reinject: false });
  // Simulates a suspended process: time elapses, but the timers do not advance.
  let suspendedMs = 0;
  const { now, sleep } = clock;
  await transport.open(
    context({ clock: { now, sleep, elapsed: () => clock.elapsed() + suspendedMs } }),
  );
  const subscription = await transport.subscribe("shop", {
    prefetch: 1,
    receiving: new AbortController().signal,
    lost: () => {},
  });
  script.deliver();
  const [first] = await subscription.receive(1, 0);
  const body = new Uint8Array();
  const settling = settleOne(subscription, first!, {
    kind: "retry",
    body,
    attempts: 1,
    delayMs: 0,
  });
  const rejected = assert.rejects(settling, SettleWriteError);

  // The write hangs, and times out after 20 s. With the suspension that makes 29 s, and a
  // settlement counts as abandoned after 28 s.
  suspendedMs = 9_000;
  await clock.advance(20_000);
  await rejected;

  const [redelivered] = await subscription.receive(1, 0);
  assert.deepEqual(redelivered?.body, first!.body);
  assert.equal(await settleOne(subscription, first!, { kind: "ack" }), "expired");
  assert.equal(await settleOne(subscription, redelivered!, { kind: "ack" }), "settled");
  assert.deepEqual(script.committed, [8n]);
  await transport.close();
});
