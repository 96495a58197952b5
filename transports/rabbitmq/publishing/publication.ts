/**
 * A message on its way to RabbitMQ: its address, and what has happened to it so far.
 *
 * @module
 */

import { type TraceScope, traceScope } from "@bq/core/transport";
import type { Place } from "./queues.ts";
import type { RabbitProperties } from "../client.ts";
import { delayFor, delayQueueOf } from "./delays.ts";

/** A message, its queue and its delay. */
export interface Draft {
  readonly place: Place;
  readonly body: Uint8Array;
  readonly properties: RabbitProperties;
}

/** A message that is addressed to its queue, or to its delay queue or exchange. Contract: Q3, Q5, G47. */
export class Publication implements Draft {
  readonly place: Place;
  readonly body: Uint8Array;
  readonly properties: RabbitProperties;
  /** True when its headers came with a delivery, so that it is published without them rather than not at all. */
  readonly inheritsHeaders: boolean;
  readonly exchange: string = "";
  readonly routingKey: string;
  /** Set when OpenTelemetry is in use. */
  readonly traceScope: TraceScope | undefined = traceScope();
  /** The routing key that it was sent with. For a delay it names the delay queue that was chosen. */
  target = "";
  /** Why the broker returned it, when no queue took it. */
  unroutedReason: string | undefined;
  /** Failed preparations of its queue. */
  failedPreparations = 0;
  /** True when it was put in line a second time. */
  isSecondTry = false;
  /** True when a queue that may be starting has refused it. */
  wasRefusedAtStart = false;

  constructor(draft: Draft, inheritsHeaders: boolean, delayExchange: string | undefined) {
    const { place, body, properties, place: { queue, delayMs = 0 } } = draft;
    this.place = place;
    this.body = body;
    this.properties = properties;
    this.inheritsHeaders = inheritsHeaders;
    this.routingKey = queue;
    if (delayMs <= 0) return;
    if (delayExchange === undefined) {
      this.place = { ...place, delayMs: delayFor(delayMs) };
      this.routingKey = delayQueueOf(queue, delayFor(delayMs));
    } else {
      const headers = { ...properties.headers, "x-delay": Math.ceil(delayMs) };
      this.properties = { ...properties, headers };
      this.exchange = delayExchange;
    }
  }
}
