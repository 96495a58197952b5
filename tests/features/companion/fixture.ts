/**
 * Sets up tests of the _companion_ (`features/companion/`), a store alongside the broker. The
 * clients of a fixture share a fake clock, in-memory queues that imitate a real broker, and a
 * companion store that the test can make fail.
 *
 * @module
 */

import { artemis } from "@bq/artemis";
import { serviceBus } from "@bq/azure-service-bus";
import { BabelQueue, type BabelQueueOptions, memory, MemoryStore } from "@bq/core";
import { type CompanionStore, defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { type FakeClock, fakeClock, type Recorder, recorder } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";
import { kafka } from "@bq/kafka";
import { pulsar } from "@bq/pulsar";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import { sqs } from "@bq/sqs";

export const URN = "urn:babel:orders:remind";
export const SECOND = 1_000;
export const HOUR = 3_600_000;

type Broker =
  | "redis"
  | "redis zset"
  | "rabbitmq"
  | "kafka"
  | "artemis"
  | "pulsar"
  | "pulsar ordered"
  | "sqs"
  | "service bus";

/** The transports that `withFixture` can imitate. None of them ever connects. */
export const BROKERS: Readonly<Record<Broker, () => Transport>> = {
  "redis": () => redis("redis://127.0.0.1:1"),
  "redis zset": () => redis("redis://127.0.0.1:1", { layout: "zset" }),
  "rabbitmq": () => rabbitmq("amqp://127.0.0.1:1"),
  "kafka": () => kafka("kafka://127.0.0.1:1"),
  "artemis": () => artemis("artemis://127.0.0.1:1"),
  "pulsar": () => pulsar("ws://127.0.0.1:1"),
  "pulsar ordered": () => pulsar("ws://127.0.0.1:1", { subscriptionType: "Failover" }),
  "sqs": () => sqs("sqs://us-east-1?endpoint=http://127.0.0.1:1"),
  "service bus": () =>
    serviceBus(
      "Endpoint=sb://127.0.0.1:1;SharedAccessKeyName=a;SharedAccessKey=b;UseDevelopmentEmulator=true",
    ),
};

export interface Fixture {
  readonly clock: FakeClock;
  /** The companion's store. Direct calls bypass `calls` and `fault`. */
  readonly store: CompanionStore;
  /** The names of the store methods that the clients have called, in order. */
  readonly calls: string[];
  /** Runs before each store call. If it returns a promise, that promise replaces the call. */
  fault: ((method: string) => Promise<never> | undefined) | undefined;
  /** Creates a client, whose events `seen` records. `wrapTransport` may replace its transport. */
  client(
    options?: BabelQueueOptions,
    wrapTransport?: (transport: Transport) => Transport,
  ): { bq: BabelQueue; seen: Recorder };
}

/** Runs `work` with a fixture that imitates the transport `like`, and then closes all clients. */
export async function withFixture(
  like: () => Transport,
  work: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const clock = fakeClock();
  const queues = new MemoryStore();
  const clients: BabelQueue[] = [];
  const store = new MemoryCompanionStore();
  const interceptedStore = new Proxy(store, {
    get(target, name: keyof MemoryCompanionStore): unknown {
      const member = target[name];
      if (typeof member !== "function") return member;
      return (...args: unknown[]) => {
        fixture.calls.push(name);
        return fixture.fault?.(name) ?? Reflect.apply(member, target, args);
      };
    },
  });
  const fixture: Fixture = {
    clock,
    store,
    calls: [],
    fault: undefined,
    client(options, wrapTransport = (transport) => transport) {
      const seen = recorder();
      const transport = wrapTransport(memory({ store: queues, like: like() }));
      const companion = defineCompanion(interceptedStore);
      const bq = new BabelQueue(transport, {
        clock,
        companion,
        deadLetter: true,
        onEvent: seen,
        ...options,
      });
      clients.push(bq);
      return { bq, seen };
    },
  };
  try {
    await work(fixture);
  } finally {
    fixture.fault = undefined;
    await Promise.all([...clients.map((bq) => bq.close()), clock.advance(60 * SECOND)]);
  }
}

/** Returns the codes of the warnings so far. */
export function warningsOf(seen: Recorder): string[] {
  return seen.of("warning").map(({ code }) => code);
}

/** Starts a worker, and lets it subscribe. */
export async function start(bq: BabelQueue, clock: FakeClock): Promise<void> {
  void bq.run();
  await clock.advance(0);
}
