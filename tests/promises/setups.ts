/**
 * How the queue of each setup is made, and what it promises.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import type { SqsTransport } from "@bq/sqs";
import type { RunningBroker } from "../fixtures/brokers/mod.ts";
import { controlOf } from "../transports/azure-service-bus/peer/mod.ts";
import { leaseMsOf, SHORT_LEASE_MS, URNS } from "./plan.ts";
import { kafkaOptionsOf, transportOf } from "./transports.ts";
import { COMPANION, type SetUpName, type Trial } from "./trial.ts";

/** The virtual host whose default type of a queue is quorum. */
export const QUORUM_HOST = "quorum";

/** A queue on a broker. */
export interface Place {
  readonly trial: Trial;
  readonly url: string;
  readonly queue: string;
}

export interface SetUp {
  /** `key` where the broker keeps the order of a key, `queue` where it delivers in the order of the publishes. */
  readonly order: "key" | "queue" | "none";
  /** The name of its queue has this end. */
  readonly suffix?: string;
  /** True where clients find the broker's own port whatever they are given. */
  readonly isDirect?: true;
  /** True where the broker assigns each key to one worker, so that an idle worker cannot help a busy one. */
  readonly assignsKeys?: true;
  /** True where a worker commits in the background, so that it also holds messages which it has settled. */
  readonly commitsLater?: true;
  /** True where a message that was delivered twice is requeued as a copy, so that the broker's count starts again. */
  readonly requeuesCopies?: true;
  /** The number of messages that a busy worker may keep beyond its handlers, because it cannot requeue them. */
  readonly keepsAhead?: number;
  /** True for a server that forgets at a restart. Its connections are cut instead. */
  readonly forgets?: true;
  /** True where nothing tells a crash from a return, so that an operator must end the loop of a killer. */
  readonly countsNoCrash?: true;
  /** True where the broker itself moves a killer, so that no worker tells of it. */
  readonly movesKiller?: true;
  /** Returns the URL of a broker. */
  url?(broker: RunningBroker): string;
  create?(place: Place): Promise<void>;
  /** Where a server `forgets`: resolves when the workers may connect again. */
  outage?(place: Place): Promise<void>;
  /** Returns the dead letters, ours and the broker's, where a look at `<queue>.dlq` does not. */
  records?(place: Place, bq: BabelQueue): Promise<string[]>;
}

/** The broker's own limit of deliveries. It is low, so that waiting would soon use it up. */
function maxDeliveries({ event, setUp }: Trial): number {
  return event === "pauses" || event === "three kills" || setUp === "sqs lambda" ? 10 : 5;
}

async function withClient(place: Place, use: (bq: BabelQueue) => Promise<unknown>): Promise<void> {
  const bq = new BabelQueue(await transportOf(place), { queue: place.queue, onEvent() {} });
  await use(bq).finally(() => bq.close());
}

async function declareOnRabbitmq({ trial, url, queue }: Place): Promise<void> {
  if (trial.event !== "a long wait") return;
  const { Admin } = await import("../transports/rabbitmq/admin.ts");
  const admin = await Admin.open(url, { keep: true });
  // From RabbitMQ 4.3 on, a classic queue has no timeout, and refuses the argument.
  const timesOut = trial.setUp === "rabbitmq quorum" || !await admin.isAtLeast("4.3");
  await admin.declare(queue, timesOut ? { "x-consumer-timeout": SHORT_LEASE_MS } : {});
  await admin.close();
}

async function recordsOnRabbitmq({ url, queue }: Place): Promise<string[]> {
  const { Admin } = await import("../transports/rabbitmq/admin.ts");
  const admin = await Admin.open(url, { keep: true });
  const records: string[] = [];
  for (let left = await admin.count(`${queue}.dlq`) ?? 0; left > 0; left--) {
    records.push((await admin.take(`${queue}.dlq`)).content.toString());
  }
  await admin.close();
  return records;
}

async function createOnKafka(place: Place): Promise<void> {
  const { createTopics } = await import("@bq/kafka");
  await createTopics(kafkaOptionsOf(place), [place.queue], { partitions: 3 });
}

/** A topic without a subscription keeps nothing. */
function subscribeOnPulsar(place: Place): Promise<void> {
  return withClient(place, (bq) => (bq.handle(URNS[0], () => {}), bq.consume({ waitMs: 0 })));
}

function createOnSqs(place: Place): Promise<void> {
  return withClient(place, async (bq) => {
    await bq.connect();
    await (bq.transport as SqsTransport).createQueues([place.queue], {
      maxReceiveCount: maxDeliveries(place.trial),
      visibilityTimeoutMs: leaseMsOf(place.trial),
    });
  });
}

async function createOnServiceBus({ trial, url, queue }: Place): Promise<void> {
  const settings = {
    lockMs: leaseMsOf(trial),
    maxDeliveryCount: maxDeliveries(trial),
    sessions: trial.setUp === "service-bus sessions",
  };
  for (const name of [queue, `${queue}.dlq`]) await controlOf(url)("configure", name, settings);
}

/** Returns the bodies on a queue. */
export async function bodiesOn(bq: BabelQueue, queue: string): Promise<string[]> {
  const messages = await Array.fromAsync(bq.peek(queue, { max: 1_000 }));
  return messages.map(({ body }) => new TextDecoder().decode(body));
}

function deadOnSqs(queue: string): string {
  return queue.replace(/(\.fifo)?$/, "-dlq$1");
}

async function recordsOnSqs({ url, queue }: Place, bq: BabelQueue): Promise<string[]> {
  const { Peer } = await import("../transports/sqs/peer.ts");
  const [peer, dead] = [new Peer(url), deadOnSqs(queue)];
  const records: string[] = [];
  for (let { ready } = await bq.size(dead); ready > 0; ready--) {
    const [message] = await peer.receive(dead, 1);
    await peer.remove(dead, message!);
    records.push(message!.Body);
  }
  return records;
}

/**
 * Outlasts the polls that were cut. ElasticMQ keeps them waiting, and empties the queue when one of them wakes after
 * the message of its repeat, which has the same `ReceiveRequestAttemptId`, is deleted.
 */
async function outlastPolls({ url, queue }: Place): Promise<void> {
  const { Peer } = await import("../transports/sqs/peer.ts");
  await new Peer(url).receive(deadOnSqs(queue), 1, 0, 2);
}

const ON_KAFKA = {
  order: "key",
  isDirect: true,
  assignsKeys: true,
  commitsLater: true,
  create: createOnKafka,
} as const;

const ON_SQS = {
  keepsAhead: 10,
  forgets: true,
  movesKiller: true,
  create: createOnSqs,
  records: recordsOnSqs,
} as const;

const ON_SERVICE_BUS = {
  forgets: true,
  movesKiller: true,
  create: createOnServiceBus,
  records: async ({ queue }: Place, bq: BabelQueue) => [
    ...await bodiesOn(bq, `${queue}.dlq`),
    ...await bodiesOn(bq, `${queue}/$deadletterqueue`),
  ],
} as const;

export const SET_UP_BY_NAME: Readonly<Record<SetUpName, SetUp>> = {
  "redis legacy": { order: "queue" },
  "redis zset": { order: "queue" },
  "rabbitmq classic": {
    order: "queue",
    countsNoCrash: true,
    create: declareOnRabbitmq,
    records: recordsOnRabbitmq,
  },
  "rabbitmq quorum": {
    order: "queue",
    requeuesCopies: true,
    url: ({ url }) => `${url.replace(/\/$/, "")}/${QUORUM_HOST}`,
    create: declareOnRabbitmq,
    records: recordsOnRabbitmq,
  },
  "kafka partition": ON_KAFKA,
  "kafka key": ON_KAFKA,
  "artemis": { order: "queue" },
  // Its receiver queue holds as many messages as the worker has handlers, which are ten at most beside a long job.
  "pulsar shared": { order: "none", keepsAhead: 10, create: subscribeOnPulsar },
  "pulsar key": { order: "key", assignsKeys: true, create: subscribeOnPulsar },
  "sqs standard": { ...ON_SQS, order: "none" },
  "sqs fifo": { ...ON_SQS, order: "key", suffix: ".fifo", outage: outlastPolls },
  "sqs lambda": { ...ON_SQS, order: "none", countsNoCrash: true },
  "service-bus plain": { ...ON_SERVICE_BUS, order: "none", keepsAhead: 10 },
  "service-bus sessions": { ...ON_SERVICE_BUS, order: "key", countsNoCrash: true },
};

/** Returns false where an operator must end the loop of a killer. The companion counts for a classic queue. */
export function countsCrashes({ setUp, feature }: Trial): boolean {
  return !SET_UP_BY_NAME[setUp].countsNoCrash ||
    (setUp === "rabbitmq classic" && feature === COMPANION);
}
