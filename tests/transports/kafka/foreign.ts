/**
 * Shared by the tests of foreign records: both clients, bodies with a number, a worker that collects
 * numbers, Java's client beside it.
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

/** Both clients of ours, by name. */
export const CLIENTS: {
  readonly [name: string]: (broker: Pick<RunningBroker, "port">) => KafkaOptions;
} = {
  "kafkajs": () => ({}),
  "@platformatic/kafka": ({ port }) => ({
    client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${port}`] }),
  }),
};

/** A body with a number. */
export function bodyOf(n: number, pad: string = ""): string {
  return sampleBodyWith({ data: `"data":{"id":${n},"pad":"${pad}"}` });
}

/** Bodies with the numbers from one to the other. */
export function bodiesOf(from: number, to: number, pad: string = ""): string[] {
  return Array.from({ length: to - from + 1 }, (_, index) => bodyOf(from + index, pad));
}

/** The numbers from one to the other. */
export function numbersOf(from: number, to: number): number[] {
  return Array.from({ length: to - from + 1 }, (_, index) => from + index);
}

/** A worker at work. */
export interface Collecting {
  /** The numbers of what it handled, in their order. */
  readonly numbers: readonly number[];
  /** Its events. */
  readonly seen: Recorder;
  /** Stops it. */
  stop(): Promise<void>;
}

/** Starts a worker that collects the numbers of what it handles. */
export function startCollectingWorker(group: GroupFixture, queue: string): Collecting {
  const numbers: number[] = [];
  const { bq, seen } = group.client(queue);
  bq.handle(SAMPLE_URN, ({ id }) => void numbers.push(Number(id)));
  return { numbers, seen, stop: group.startWorker(bq) };
}

/** The warnings about batches that cannot be read. */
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

/** Runs one test with both clients, beside Java's. */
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
