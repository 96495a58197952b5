/**
 * A fake Kafka consumer for unit tests, whose commit responses are scripted. Its only partition has
 * one record, at offset 7, so acknowledging that record commits offset 8.
 *
 * @module
 */

import type {
  ConsumerEvents,
  IncomingRecord,
  KafkaConsumer,
  TopicPartition,
} from "../../../transports/kafka/client.ts";

/** Responds to one commit. It throws to make the commit fail. */
export type Answer = (events: ConsumerEvents) => void | Promise<void>;

/** Controls a fake consumer, and records its commits. */
export interface Scripted {
  /** Creates the consumer, which reports to `events`. */
  consumer(events: ConsumerEvents): KafkaConsumer;
  /** Delivers the record through the most recently created consumer. */
  deliver(): void;
  /** The offset of each successful commit. */
  readonly committed: readonly bigint[];
}

/** Scripts a consumer of `partition`. Each commit uses the next answer, and later ones succeed. */
export function scriptedConsumer(
  partition: TopicPartition,
  answers: readonly Answer[] = [],
): Scripted {
  const record: IncomingRecord = {
    ...partition,
    offset: 7n,
    key: null,
    value: new Uint8Array([0x7b, 0x7d]),
    headers: [],
    timestampMs: 0,
  };
  const committed: bigint[] = [];
  const remainingAnswers = [...answers];
  let callbacks: ConsumerEvents | undefined;
  return {
    committed,
    deliver: () => void callbacks!.records(partition, [record], 8n),
    consumer(events) {
      callbacks = events;
      return {
        start: () => Promise.resolve(events.assigned("me", [partition])).then(() => {}),
        commit: ([{ offset } = { offset: 0n }]) =>
          Promise.resolve().then(async () => {
            await remainingAnswers.shift()?.(events);
            committed.push(offset);
          }),
        stop: () => Promise.resolve(),
      };
    },
  };
}
