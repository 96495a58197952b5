/**
 * Makes a new subscription start at the earliest message on Pulsar 3.
 *
 * Before Pulsar 4, the WebSocket service ignores `subscriptionInitialPosition`, so a subscription
 * that a consumer creates skips every stored message. On such a broker, a missing subscription is
 * created through the admin API before the consumer opens.
 *
 * @module
 */

import { type Clock, withTimeout } from "@bq/core/transport";
import type { ConsumerSetup } from "../client.ts";
import type { Admin } from "./admin_api.ts";

/** How long a consumer waits for the broker's version. */
const VERSION_TIMEOUT_MS = 2_000;
/** The first major version whose WebSocket service obeys `subscriptionInitialPosition`. */
const FIRST_OBEYING_VERSION = 4;

/** Prepares the subscriptions of one transport's WebSocket consumers. */
export class InitialPosition {
  readonly #admin: Admin;
  readonly #clock: Clock;
  /**
   * An older version is not remembered. Asking again notices an upgrade, and limits the wait if the
   * admin API has stopped responding.
   */
  #isObeyed = false;

  constructor(admin: Admin, clock: Clock) {
    this.#admin = admin;
    this.#clock = clock;
  }

  /** Creates the consumer's subscription if the service would misplace it. Never rejects. */
  async prepare(
    { topic, subscription, initialPosition }: ConsumerSetup,
    signal: AbortSignal,
  ): Promise<void> {
    if (initialPosition !== "earliest" || this.#isObeyed) return;
    const admin = this.#admin;
    try {
      const version = await withTimeout(
        VERSION_TIMEOUT_MS,
        this.#clock,
        signal,
        (deadline) => admin.majorVersion(deadline),
      );
      this.#isObeyed = version >= FIRST_OBEYING_VERSION;
      if (this.#isObeyed || Number.isNaN(version)) return;
      const existing = await admin.subscriptions(topic, signal);
      // A missing topic has no messages to skip, and the request would create it.
      if (existing === undefined || existing.includes(subscription)) return;
      await admin.createSubscription(topic, subscription, signal);
    } catch {
      // A worker must run without the admin API. The handshake reports a missing permission.
    }
  }
}
