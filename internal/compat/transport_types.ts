/**
 * The deprecated form of the transport interfaces, which `@bq/core` exports. A transport of the
 * current form also satisfies this `Transport`. `transport.ts` adapts between the two forms.
 *
 * @module
 */

import type {
  RetryDelay as CurrentRetryDelay,
  SettlementPolicy as CurrentSettlementPolicy,
  WriteFailedRule,
} from "../../transports/kit/policy.ts";
import type {
  Delivery,
  Settlement,
  SettleResult,
  SignalOptions,
  SubscribeOptions as CurrentSubscribeOptions,
  Subscription as CurrentSubscription,
  Transport as CurrentTransport,
  TransportContext as CurrentTransportContext,
  TransportEvent as CurrentTransportEvent,
} from "../../transports/kit/transport.ts";

/**
 * What a transport should do with a delivery, such as acknowledge or retry it.
 *
 * @deprecated Use `Settlement` of `@bq/core/transport`.
 * @internal
 */
export type Verdict = Settlement;

/**
 * How a transport delays a retry.
 *
 * @deprecated Use `RetryDelay` of `@bq/core/transport`, where `held` is `local`.
 * @internal
 */
export type RetryDelay = CurrentRetryDelay | { readonly kind: "held" };

/**
 * The settlement rules of one transport instance.
 *
 * @deprecated Use `SettlementPolicy` of `@bq/core/transport`.
 * @internal
 */
export interface SettlementPolicy
  extends Omit<CurrentSettlementPolicy, "retryDelay" | "writeFailed" | "brokerCount"> {
  /** How the transport delays a retry or a release. `held` means that the worker does the wait. */
  readonly retryDelay: RetryDelay;
  /**
   * What to do if a write that must precede the acknowledgement fails. `holdMs` is the deprecated
   * name of `localDelayMs`.
   */
  readonly writeFailed:
    | WriteFailedRule
    | { readonly kind: "return" | "leave"; readonly holdMs: number };
  /**
   * Where the broker counts deliveries that are never settled: nowhere, in metadata beside the
   * body, or in the body itself.
   *
   * @default {"none"}
   */
  readonly brokerCount?: "none" | "beside" | "body";
}

/**
 * An event that a transport reports. In this form, a warning may have any code.
 *
 * @deprecated Use `TransportEvent` of `@bq/core/transport`.
 * @internal
 */
export type TransportEvent =
  | Exclude<CurrentTransportEvent, { readonly type: "warning" }>
  | { readonly type: "warning"; readonly code: string; readonly message: string };

/**
 * The services that the runtime provides to a transport.
 *
 * @deprecated Use `TransportContext` of `@bq/core/transport`.
 * @internal
 */
export interface TransportContext extends CurrentTransportContext {
  /** Reports an event, such as a change in the connection's state. */
  emit(event: TransportEvent): void;
}

/**
 * The options that the runtime passes to `subscribe`.
 *
 * @deprecated Use `SubscribeOptions` of `@bq/core/transport`.
 * @internal
 */
export interface SubscribeOptions extends CurrentSubscribeOptions {
  /** Aborts when the subscription should stop receiving. It is the same signal as `receiving`. */
  readonly intake: AbortSignal;
}

/**
 * A stream of deliveries from one queue, which are settled one per call.
 *
 * @deprecated Use `Subscription` of `@bq/core/transport`.
 * @internal
 */
export interface Subscription extends Pick<CurrentSubscription, "receive" | "extend" | "close"> {
  /** Maximum number of concurrent `receive` calls. */
  readonly lanes: number;
  /**
   * Settles a delivery.
   *
   * @throws {SettleWriteError} if a write that must precede the acknowledgement failed.
   */
  settle(delivery: Delivery, verdict: Verdict): Promise<SettleResult>;
}

/**
 * A transport that implements either the deprecated or the current interface.
 *
 * @deprecated Use `Transport` of `@bq/core/transport`.
 * @internal
 */
export interface Transport extends Omit<CurrentTransport, "policy" | "open" | "subscribe"> {
  /** The transport's settlement policy. */
  readonly policy: SettlementPolicy;
  /** Connects to the broker, and checks that the connection works. */
  open(context: TransportContext, options?: SignalOptions): Promise<void>;
  /** Subscribes to a queue, and resolves once messages can be received. */
  subscribe(queue: string, options: SubscribeOptions): Promise<Subscription | CurrentSubscription>;
}
