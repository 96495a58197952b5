/**
 * Tests that the _re-injector_ (`transports/kafka/tiers/reinjector.ts`), which moves due retries
 * back to their queue, does not repeat the confirmed part of a write that failed in part.
 *
 * A record's value is its name. The records `b1` and `b2` go to the partition that fails.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { ConsumerEvents, KafkaClient } from "../../../../transports/kafka/client.ts";
import { NoLeaderError, PartialWriteError } from "../../../../transports/kafka/errors.ts";
import { resolveBroker } from "../../../../transports/kafka/options.ts";
import { Publisher } from "../../../../transports/kafka/publisher.ts";
import { Reinjection } from "../../../../transports/kafka/tiers/reinjector.ts";
import { bytes, text } from "../../../fixtures/bytes.ts";
import { test } from "../../../fixtures/harness.ts";
import { scriptedConsumer } from "../scripted.ts";

const PARTITION = { topic: "shop.retry.1", partition: 0 };
const NAMES = ["a1", "b1", "a2", "b2", "a3"];

for (
  const { what, error, failingWrites } of [
    {
      what: "has no leader for three writes",
      error: new NoLeaderError("write to", { topic: "shop", partition: 1 }),
      failingWrites: 3,
    },
    {
      what: "accepts its share only once it is compressed",
      error: Object.assign(new Error("too large"), { type: "MESSAGE_TOO_LARGE" }),
      failingWrites: 1,
    },
  ]
) {
  test(`a re-injector writes each record once if one partition ${what}`, async () => {
    const clock = fakeClock();
    const stored: string[] = [];
    let writes = 0;
    const send: KafkaClient["send"] = (records) => {
      const isFailing = ++writes <= failingWrites;
      const refused = records.filter(({ value }) => isFailing && text(value!).startsWith("b"));
      for (const record of records) if (!refused.includes(record)) stored.push(text(record.value!));
      if (refused.length === 0) return Promise.resolve();
      return Promise.reject(new PartialWriteError(new Map(refused.map((left) => [left, error]))));
    };
    const script = scriptedConsumer(PARTITION);
    let events: ConsumerEvents;
    const consumer: KafkaClient["consumer"] = (setup) => script.consumer(events = setup.events);
    const client = { send, consumer } as KafkaClient;
    const stopping = new AbortController();
    const running = new Reinjection({
      broker: resolveBroker({ retryTiersMs: [1_000] }),
      queues: ["shop"],
      connection: {
        client,
        open: () => Promise.resolve(),
        lost: () => {},
        probeOnFailure: (work) => work,
        backOff: (ms, signal) => clock.sleep(ms, signal),
      },
      publisher: new Publisher(client, clock, {}),
      context: { clock, random: () => 0, emit: () => {} },
    }).run(stopping.signal);
    await clock.advance(0);

    const records = NAMES.map((name, offset) => ({
      ...PARTITION,
      offset: BigInt(offset),
      key: bytes(name[0]!),
      value: bytes(name),
      headers: [],
      timestampMs: clock.now(),
    }));
    events!.records(PARTITION, records, BigInt(NAMES.length));
    // This leaves ample time for the tier's delay and the pauses between the writes.
    await clock.advance(10_000);
    stopping.abort();
    await running;

    assert.deepEqual(stored, ["a1", "a2", "a3", "b1", "b2"]);
    assert.equal(script.committed.at(-1), BigInt(NAMES.length));
  });
}
