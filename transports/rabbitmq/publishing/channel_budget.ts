/**
 * Limits the channels that one connection uses to count delay queues and to renew dead-letter
 * queues. Each request needs its own channel, and a broker closes the whole connection
 * if it opens too many.
 *
 * @module
 */

import type { BrokerConnection } from "../connection.ts";
import { channelMaxOf } from "../internals.ts";

/** Enough to count all the delay queues of one work queue concurrently. */
const MAX_CHANNELS = 64;

/** The rest of the connection's `channel_max` is left for publishes and other calls. */
const MAX_SHARE = 1 / 4;

/** Runs requests that each open one channel. Those beyond the limit wait, oldest first. */
export class ChannelBudget {
  readonly #broker: BrokerConnection;
  readonly #waiters: (() => void)[] = [];
  #usedCount = 0;

  constructor(broker: BrokerConnection) {
    this.#broker = broker;
  }

  /** Runs `request` once a channel is free. It must close its channel before it finishes. */
  async run<T>(request: () => Promise<T>): Promise<T> {
    if (this.#usedCount < this.#limit) this.#usedCount++;
    else await new Promise<void>((resolve) => this.#waiters.push(resolve));
    try {
      return await request();
    } finally {
      const startNext = this.#waiters.shift();
      if (startNext === undefined) this.#usedCount--;
      else startNext();
    }
  }

  get #limit(): number {
    const channelMax = channelMaxOf(this.#broker.connection) ?? Infinity;
    return Math.max(1, Math.min(MAX_CHANNELS, Math.floor(channelMax * MAX_SHARE)));
  }
}
