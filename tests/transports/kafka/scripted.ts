/**
 * A scripted member of a group, with one record in its only partition.
 *
 * @module
 */

import type {
  ConsumerEvents,
  IncomingRecord,
  KafkaConsumer,
  TopicPartition,
} from "../../../transports/kafka/client.ts";

/** The answer to one commit; it throws for a refusal. */
export type Answer = (events: ConsumerEvents) => void | Promise<void>;

/** The consumer, and what it was asked to do. */
export interface Scripted {
  /** Makes it. */
  consumer(events: ConsumerEvents): KafkaConsumer;
  /** Delivers the record to the membership. */
  deliver(): void;
  /** The offset of every commit that was not refused. */
  readonly committed: readonly bigint[];
}

/** A consumer of a place, whose commits are answered in turn; those beyond the answers are accepted. */
export function scriptedConsumer(place: TopicPartition, answers: readonly Answer[] = []): Scripted {
  const record: IncomingRecord = {
    ...place,
    offset: 7n,
    key: null,
    value: new Uint8Array([0x7b, 0x7d]),
    headers: [],
    timestampMs: 0,
  };
  const committed: bigint[] = [];
  const left = [...answers];
  let callbacks: ConsumerEvents | undefined;
  return {
    committed,
    deliver: () => void callbacks!.records(place, [record], 8n),
    consumer(events) {
      callbacks = events;
      return {
        start: () => Promise.resolve(events.assigned("me", [place])).then(() => {}),
        commit: ([{ offset } = { offset: 0n }]) =>
          Promise.resolve().then(async () => {
            await left.shift()?.(events);
            committed.push(offset);
          }),
        stop: () => Promise.resolve(),
      };
    },
  };
}
