/**
 * An outgoing message with its AMQP address, and the state that `Publisher` keeps while sending it.
 *
 * @module
 */

import { type TraceScope, traceScope } from "@bq/core/transport";
import type { PublishTarget } from "./queues.ts";
import type { RabbitProperties } from "../client.ts";
import { delayQueueOf, roundUpDelay } from "./delays.ts";

/** A message with the queue and delay that the caller wants, but no AMQP address yet. */
export interface Draft {
  readonly place: PublishTarget;
  readonly body: Uint8Array;
  readonly properties: RabbitProperties;
}

/**
 * An addressed message. It goes through the default exchange with its queue's name as the routing
 * key or, if delayed, to a delay queue or the delay exchange. Contract: Q3, Q5, G47.
 */
export class Publication implements Draft {
  readonly place: PublishTarget;
  readonly body: Uint8Array;
  readonly properties: RabbitProperties;
  /**
   * True if the headers come from a received message. If they cannot be encoded, the message is
   * then published with fewer headers rather than not at all.
   */
  readonly inheritsHeaders: boolean;
  readonly exchange: string = "";
  readonly routingKey: string;
  /** Set when OpenTelemetry is in use. */
  readonly traceScope: TraceScope | undefined = traceScope();
  /** The routing key used, or `""` until sent. For a delay, the delay queue that was chosen. */
  target = "";
  /** The broker's reason, if it returned the message as unroutable. */
  unroutedReason: string | undefined;
  /** How often the connection was lost while the message's queue was being prepared. */
  failedPreparations = 0;
  /** True once the message was queued again, after a closed channel or an unroutable return. */
  isSecondTry = false;
  /** True if the message was refused by what may be a new quorum queue that has no leader yet. */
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
      this.place = { ...place, delayMs: roundUpDelay(delayMs) };
      this.routingKey = delayQueueOf(queue, roundUpDelay(delayMs));
    } else {
      const headers = { ...properties.headers, "x-delay": Math.ceil(delayMs) };
      this.properties = { ...properties, headers };
      this.exchange = delayExchange;
    }
  }
}
