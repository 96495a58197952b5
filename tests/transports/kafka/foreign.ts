/**
 * Helpers for the tests of _foreign_ records, which another Kafka client, such as Java's, has
 * written. Each body carries a number in `data.id`, by which a test tracks the record.
 *
 * @module
 */

import { type KafkaOptions, platformaticClient } from "@bq/kafka";
import type { Recorder } from "@bq/core/testing";
import { SAMPLE_URN, sampleBodyWith } from "../../contract/vectors.ts";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { eventually, test, type TestOptions } from "../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "./group_fixture.ts";
import { JavaClient } from "./java.ts";

/** The transport options that select each supported client library. */
export const CLIENTS: {
  readonly [name: string]: (broker: Pick<RunningBroker, "port">) => KafkaOptions;
} = {
  "kafkajs": () => ({}),
  "@platformatic/kafka": ({ port }) => ({
    client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${port}`] }),
  }),
};

/** Returns an envelope whose `data.id` is `n`. Use `pad` to make it larger. */
export function bodyOf(n: number, pad: string = ""): string {
  return sampleBodyWith({ data: `"data":{"id":${n},"pad":"${pad}"}` });
}

/** Returns the envelopes numbered `from` through `to`, inclusive. */
export function bodiesOf(from: number, to: number, pad: string = ""): string[] {
  return Array.from({ length: to - from + 1 }, (_, index) => bodyOf(from + index, pad));
}

/** Returns the integers `from` through `to`, inclusive. */
export function numbersOf(from: number, to: number): number[] {
  return Array.from({ length: to - from + 1 }, (_, index) => from + index);
}

/** A running worker, as returned by `startCollectingWorker`. */
export interface Collecting {
  /** The `data.id` of each handled message, in order. */
  readonly numbers: readonly number[];
  /** The events that the worker has emitted. */
  readonly seen: Recorder;
  /** Stops the worker, and waits for it to finish. */
  stop(): Promise<void>;
}

/** Starts a worker that collects the `data.id` of each message that it handles. */
export function startCollectingWorker(group: GroupFixture, queue: string): Collecting {
  const numbers: number[] = [];
  const { bq, seen } = group.client(queue);
  bq.handle(SAMPLE_URN, ({ id }) => void numbers.push(Number(id)));
  return { numbers, seen, stop: group.startWorker(bq) };
}

/** Returns the messages of the `undecodableBatch` warnings. */
export function undecodableOf(seen: Recorder): string[] {
  return seen.of("warning").filter(({ code }) => code === "undecodableBatch").map(({ message }) =>
    message
  );
}

/** Number of records that a group has not committed on a topic, control records included. */
export async function lagOf({ fixture, groupId }: GroupFixture, topic: string): Promise<bigint> {
  const ranges = await fixture.client.ranges(topic);
  const committed = await fixture.client.committed(groupId, topic);
  return ranges.reduce(
    (sum, { partition, low, high }) => sum + high - (committed.get(partition) ?? low),
    0n,
  );
}

/** Waits until a group has committed everything on a topic. */
export async function untilCommitted(group: GroupFixture, topic: string): Promise<void> {
  await eventually(async () => await lagOf(group, topic) === 0n);
}

/** Registers a test once for each supported client library, and gives each test a Java client. */
export function withBothClients(
  broker: () => RunningBroker,
  title: string,
  options: TestOptions,
  run: (group: GroupFixture, java: JavaClient) => Promise<void>,
): void {
  for (const [name, optionsOf] of Object.entries(CLIENTS)) {
    test(
      `${name}: ${title}`,
      () =>
        withGroupFixture(broker(), optionsOf(broker()), async (group) => {
          const java = await JavaClient.start(broker().port);
          try {
            await run(group, java);
          } finally {
            await java.close();
          }
        }),
      { timeoutMs: 120_000, ...options },
    );
  }
}
