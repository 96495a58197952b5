/**
 * Sets up a client on the memory transport with a fake clock, for the contract's test vectors that
 * need a worker.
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

/** The client under test, and what it has done so far. */
export interface Fixture {
  readonly bq: BabelQueue;
  readonly transport: MemoryTransport;
  /** The events that the client has emitted. */
  readonly seen: Recorder;
  /** The data and the attempt number of every handler call. */
  readonly calls: (readonly [data: JsonObject | null, attempt: number])[];
}

/** The dead-letter queue of {@linkcode QUEUE}. */
export const DLQ: string = `${QUEUE}.dlq`;

/**
 * Runs `work` with a client on {@linkcode QUEUE}, and then closes the client. Unless `handler` is
 * null, it is registered for `SAMPLE_URN`, and its calls are recorded.
 */
export async function withFixture(
  options: BabelQueueOptions,
  handler: Handler<JsonObject> | null,
  work: (fixture: Fixture) => Promise<void>,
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

/** Returns the bodies on a queue, oldest first. */
export async function queuedBodies(transport: MemoryTransport, queue: string): Promise<string[]> {
  const found: Peeked[] = [];
  for await (const message of transport.peek(queue)) found.push(message);
  return found.map(({ body }) => text(body));
}

/** Returns a memory transport whose settlements fail, with no effect, if `fault` gives an error. */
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

/** Returns a memory transport that imitates another broker's delivery fields and policy. */
export function memoryWithTraits(
  extra: Partial<Pick<Delivery, "schemaVersion" | "route">>,
  policy?: SettlementPolicy,
  transport: MemoryTransport = memory(),
): MemoryTransport {
  const subscribe = transport.subscribe.bind(transport);
  transport.subscribe = async (queue, options) => {
    const subscription = await subscribe(queue, options);
    const receive = subscription.receive.bind(subscription);
    // Modify the deliveries in place, because the transport recognizes them by object identity.
    subscription.receive = async (max, waitMs) =>
      (await receive(max, waitMs)).map((delivery) => Object.assign(delivery, extra));
    return subscription;
  };
  return Object.assign(transport, policy === undefined ? {} : { policy });
}

/** Consumes until the queue is empty. */
export const UNTIL_EMPTY: ConsumeOptions = { waitMs: 0 };
/** Consumes at most one delivery. */
export const ONE_DELIVERY: ConsumeOptions = { waitMs: 0, maxMessages: 1 };
