/**
 * A worker on the memory transport, its clock standing still, for the worked cases that need one.
 *
 * @module
 */

import {
  BabelQueue,
  type BabelQueueOptions,
  type ConsumeOptions,
  type Handler,
  memory,
} from "@bq/core";
import type { JsonObject } from "@bq/core/codec";
import type { MemoryTransport } from "@bq/core/types";
import {
  type Delivery,
  type Peeked,
  settleEach,
  type Settlement,
  type SettlementPolicy,
} from "@bq/core/transport";
import { fakeClock, type Recorder, recorder } from "@bq/core/testing";
import { text } from "../fixtures/bytes.ts";
import { NOW_MS, RECEIVED_FROM as QUEUE } from "./decisions.ts";
import { SAMPLE_URN } from "./vectors.ts";

export { QUEUE };

/** A worker under test. */
export interface Fixture {
  readonly bq: BabelQueue;
  readonly transport: MemoryTransport;
  readonly seen: Recorder;
  /** Data and attempt of every handler call. */
  readonly calls: (readonly [data: JsonObject | null, attempt: number])[];
}

/** The dead-letter queue of {@linkcode QUEUE}. */
export const DLQ: string = `${QUEUE}.dlq`;

/** Runs a worker's test on {@linkcode QUEUE}, its handler for U recording and then doing `handler`. */
export async function withFixture(
  options: BabelQueueOptions,
  handler: Handler<JsonObject> | null,
  work: (bench: Fixture) => Promise<void>,
  transport: MemoryTransport = memory(),
): Promise<void> {
  const seen = recorder();
  const clock = fakeClock(NOW_MS);
  const bq = new BabelQueue(transport, { queue: QUEUE, onEvent: seen, clock, ...options });
  const calls: [JsonObject | null, number][] = [];
  if (handler !== null) {
    bq.handle(SAMPLE_URN, (data, ctx) => {
      calls.push([data, ctx.attempt]);
      return handler(data, ctx);
    });
  }
  try {
    await work({ bq, transport, seen, calls });
  } finally {
    await bq.close();
  }
}

/** A handler that succeeds. */
export const succeedingHandler: Handler<JsonObject> = () => {};
/** A handler that fails. */
export const failingHandler: Handler<JsonObject> = () => {
  throw new Error("boom");
};

/** The bodies on a queue, oldest first. */
export async function queuedBodies(transport: MemoryTransport, queue: string): Promise<string[]> {
  const found: Peeked[] = [];
  for await (const message of transport.peek(queue)) found.push(message);
  return found.map(({ body }) => text(body));
}

/** The memory transport with settles that can be made to fail before they do anything. */
export function memoryWithFailingSettles(
  fault: (settlement: Settlement) => Error | undefined,
): MemoryTransport {
  const transport = memory();
  const subscribe = transport.subscribe.bind(transport);
  transport.subscribe = async (queue, options) => {
    const subscription = await subscribe(queue, options);
    const settle = subscription.settle.bind(subscription);
    subscription.settle = (batch) =>
      settleEach(batch, (delivery, settlement) => {
        const error = fault(settlement);
        return error === undefined ? settle([{ delivery, settlement }])[0]! : Promise.reject(error);
      });
    return subscription;
  };
  return transport;
}

/** The memory transport with what other brokers add to a delivery, and with their rules. */
export function memoryWithTraits(
  extra: Partial<Pick<Delivery, "schemaVersion" | "route">>,
  policy?: SettlementPolicy,
): MemoryTransport {
  const transport = memory();
  const subscribe = transport.subscribe.bind(transport);
  transport.subscribe = async (queue, options) => {
    const subscription = await subscribe(queue, options);
    const receive = subscription.receive.bind(subscription);
    // The same objects: a transport knows a delivery by its identity.
    subscription.receive = async (max, waitMs) =>
      (await receive(max, waitMs)).map((delivery) => Object.assign(delivery, extra));
    return subscription;
  };
  return Object.assign(transport, policy === undefined ? {} : { policy });
}

/** Works off what is there. */
export const UNTIL_EMPTY: ConsumeOptions = { waitMs: 0 };
/** One delivery only. */
export const ONE_DELIVERY: ConsumeOptions = { waitMs: 0, maxMessages: 1 };
