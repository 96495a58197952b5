/**
 * Describes each _setup_ (a broker in one mode): how to create its queue, how to read its dead
 * letters, and which of its behaviours the trials must allow for. A _killer_ is a message that
 * kills its worker.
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

/** The RabbitMQ virtual host whose default queue type is quorum. */
export const QUORUM_HOST = "quorum";

/** A queue on a broker. */
export interface Place {
  readonly trial: Trial;
  readonly url: string;
  readonly queue: string;
}

export interface SetUp {
  /** `key` if the broker orders messages by key, or `queue` if it delivers in publish order. */
  readonly order: "key" | "queue" | "none";
  /** The suffix that the queue's name must have. */
  readonly suffix?: string;
  /** Clients discover the broker's own port, so they would bypass an ordinary proxy. */
  readonly isDirect?: true;
  /** The broker assigns each key to one worker, so an idle worker cannot help a busy one. */
  readonly assignsKeys?: true;
  /** Workers commit in the background, so they also hold messages that they have settled. */
  readonly commitsLater?: true;
  /** A message that was delivered twice is requeued as a copy, to reset the broker's count. */
  readonly requeuesCopies?: true;
  /** How many prefetched messages a busy worker may keep, because it cannot requeue them. */
  readonly keepsAhead?: number;
  /** The server loses its messages when it restarts, so trials cut its connections instead. */
  readonly losesDataOnRestart?: true;
  /** A crash looks the same as a requeue, so an operator must stop a killer's crash loop. */
  readonly countsNoCrash?: true;
  /** The broker itself dead-letters a killer, so no worker emits an event for it. */
  readonly movesKiller?: true;
  /** Returns the URL to connect to, if it differs from `broker.url`. */
  url?(broker: RunningBroker): string;
  create?(place: Place): Promise<void>;
  /** With `losesDataOnRestart`, resolves when the workers may reconnect. */
  outage?(place: Place): Promise<void>;
  /**
   * Returns the workers' and the broker's dead letters. The default is to peek at `<queue>.dlq`.
   */
  records?(place: Place, bq: BabelQueue): Promise<string[]>;
}

/**
 * The broker's delivery limit. It is low, so that it is soon reached if waiting uses deliveries.
 */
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
  return withClient(place, (bq) => {
    bq.handle(URNS[0], () => {});
    return bq.consume({ waitMs: 0 });
  });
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

function sqsDeadLetterQueue(queue: string): string {
  return queue.replace(/(\.fifo)?$/, "-dlq$1");
}

async function recordsOnSqs({ url, queue }: Place, bq: BabelQueue): Promise<string[]> {
  const { Peer } = await import("../transports/sqs/peer.ts");
  const peer = new Peer(url);
  const deadLetterQueue = sqsDeadLetterQueue(queue);
  const records: string[] = [];
  for (let { ready } = await bq.size(deadLetterQueue); ready > 0; ready--) {
    const [message] = await peer.receive(deadLetterQueue, 1);
    await peer.remove(deadLetterQueue, message!);
    records.push(message!.Body);
  }
  return records;
}

/**
 * Waits for the long polls whose connections were cut to expire. ElasticMQ keeps them pending, and
 * the worker retries them with the same `ReceiveRequestAttemptId`. If an old poll wakes after the
 * retry's message was deleted, ElasticMQ empties the queue.
 */
async function outlastPolls({ url, queue }: Place): Promise<void> {
  const { Peer } = await import("../transports/sqs/peer.ts");
  await new Peer(url).receive(sqsDeadLetterQueue(queue), 1, 0, 2);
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
  losesDataOnRestart: true,
  movesKiller: true,
  create: createOnSqs,
  records: recordsOnSqs,
} as const;

const ON_SERVICE_BUS = {
  losesDataOnRestart: true,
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
  // Pulsar's receiver queue holds one message per handler, and trials with a long job have at most
  // ten handlers.
  "pulsar shared": { order: "none", keepsAhead: 10, create: subscribeOnPulsar },
  "pulsar key": { order: "key", assignsKeys: true, create: subscribeOnPulsar },
  "sqs standard": { ...ON_SQS, order: "none" },
  "sqs fifo": { ...ON_SQS, order: "key", suffix: ".fifo", outage: outlastPolls },
  "sqs lambda": { ...ON_SQS, order: "none", countsNoCrash: true },
  "service-bus plain": { ...ON_SERVICE_BUS, order: "none", keepsAhead: 10 },
  "service-bus sessions": { ...ON_SERVICE_BUS, order: "key", countsNoCrash: true },
};

/**
 * Returns false if an operator must stop a killer's crash loop. On a RabbitMQ classic queue,
 * crashes are counted only with a companion.
 */
export function countsCrashes({ setUp, feature }: Trial): boolean {
  return !SET_UP_BY_NAME[setUp].countsNoCrash ||
    (setUp === "rabbitmq classic" && feature === COMPANION);
}
