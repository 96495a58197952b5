/**
 * Long waits, after which nothing is done twice or forgotten, on a clock of their own.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { SettleWriteError } from "@bq/core/transport";
import { fakeClock, settleOne } from "@bq/core/testing";
import type { Publisher } from "../../../transports/kafka/publisher.ts";
import { Reinjection } from "../../../transports/kafka/tiers/reinjector.ts";
import { type ConsumerSetup, kafka, type KafkaClient } from "@bq/kafka";
import { resolveBroker } from "../../../transports/kafka/options.ts";
import { retryTopic } from "../../../transports/kafka/tiers/choose_tier.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";
import { type Answer, scriptedConsumer } from "./scripted.ts";

const broken: Answer = () => {
  throw new Error("no connection");
};

test("a re-injector that cannot commit what it wrote commits it later, and does not write it again", async () => {
  const clock = fakeClock();
  const place = { topic: retryTopic("shop", 1), partition: 0 };
  // A commit is tried for 15 s, ten times a second, before it is given up for a while.
  const script = scriptedConsumer(place, Array<Answer>(200).fill(broken));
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
      emit: (event) =>
        event.type === "warning" && event.code === "reinject" && warnings.push(event.message),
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

test("a record whose settle took longer than the worker waits is redelivered", async () => {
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
  // The process sleeps through the end of the write's timeout.
  let asleepMs = 0;
  const { now, sleep } = clock;
  await transport.open(
    context({ clock: { now, sleep, elapsed: () => clock.elapsed() + asleepMs } }),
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
  const refused = assert.rejects(settling, SettleWriteError);
  asleepMs = 9_000;
  await clock.advance(20_000);
  await refused;
  const [again] = await subscription.receive(1, 0);
  assert.deepEqual(again?.body, first!.body);
  assert.equal(await settleOne(subscription, first!, { kind: "ack" }), "expired");
  assert.equal(await settleOne(subscription, again!, { kind: "ack" }), "settled");
  assert.deepEqual(script.committed, [8n]);
  await transport.close();
});
