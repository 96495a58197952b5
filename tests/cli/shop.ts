/**
 * A fixture for commands that run in this process: an in-memory broker with a queue of orders,
 * which a test can turn into dead letters.
 *
 * @module
 */

import type { Config } from "@bq/cli";
import { BabelQueue, type JsonObject, memory, MemoryStore } from "@bq/core";
import { folderWithConfig, type Ran, runBq, type Surroundings, valuesIn } from "./command.ts";

export const ORDER = "urn:babel:orders:created";

/** The queues `orders` and `orders.dlq`, and a folder whose config points to them. */
export class Shop {
  readonly store: MemoryStore = new MemoryStore();
  readonly cwd: string;

  constructor(config: Config = {}) {
    const transport = () => memory({ store: this.store });
    this.cwd = folderWithConfig({ transport, options: { queue: "orders" }, ...config });
  }

  /** A shop whose broker, like every broker but Redis, cannot be its own companion. */
  static withoutCompanion(): Shop {
    const transport = () => Object.defineProperty(memory(), "forCompanion", { value: undefined });
    return new Shop({ transport });
  }

  /** Runs a command. A string is split at its spaces. */
  bq(args: string | readonly string[], surroundings: Surroundings = {}): Promise<Ran> {
    return runBq(typeof args === "string" ? args.split(" ") : args, {
      cwd: this.cwd,
      ...surroundings,
    });
  }

  /**
   * Publishes the orders, and then dead-letters every message in the queue `orders`. The error is
   * the order's `fault`, or by default "timeout after <shop> ms".
   */
  async fail(...orders: readonly object[]): Promise<this> {
    const options = { queue: "orders", maxAttempts: 1, deadLetter: true, onEvent: () => {} };
    const worker = new BabelQueue(memory({ store: this.store }), options);
    worker.handle(ORDER, (order) => {
      throw new Error(String(order.fault ?? `timeout after ${order.shop} ms`));
    });
    for (const order of orders) await worker.publish(ORDER, order);
    await worker.consume({ waitMs: 0 });
    await worker.close();
    return this;
  }

  /** Returns the bodies of a queue's messages, without consuming them. */
  async bodies(queue: string): Promise<string[]> {
    const client = new BabelQueue(memory({ store: this.store }));
    const found = await Array.fromAsync(client.peek(queue, { max: 100_000 }));
    await client.close();
    return found.map(({ body }) => new TextDecoder().decode(body));
  }

  /** Returns the stored `data` of a queue's messages, without masking or decrypting it. */
  async data(queue: string): Promise<JsonObject[]> {
    return valuesIn({ stdout: (await this.bodies(queue)).join("\n") }).map(({ data }) => data);
  }
}

/** Creates one order for each of the shops 1 to `count`. */
export function orders(count: number): { shop: number }[] {
  return Array.from({ length: count }, (_, index) => ({ shop: index + 1 }));
}
