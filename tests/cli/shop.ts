/**
 * A shop in memory, with dead letters, for commands that run in this process.
 *
 * @module
 */

import type { Config } from "@bq/cli";
import { BabelQueue, type JsonObject, memory, MemoryStore } from "@bq/core";
import { folderWithConfig, type Ran, runBq, type Surroundings, valuesIn } from "./command.ts";

export const ORDER = "urn:babel:orders:created";

/** The queues `orders` and `orders.dlq`, and a folder whose config leads to them. */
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

  /** Runs a command. A text is split at its spaces. */
  bq(args: string | readonly string[], given: Surroundings = {}): Promise<Ran> {
    return runBq(typeof args === "string" ? args.split(" ") : args, { cwd: this.cwd, ...given });
  }

  /** Publishes orders, and lets everything in `orders` fail with the text of its `fault`. */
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

  /** The bodies in a queue. */
  async bodies(queue: string): Promise<string[]> {
    const client = new BabelQueue(memory({ store: this.store }));
    const found = await Array.fromAsync(client.peek(queue, { max: 100_000 }));
    await client.close();
    return found.map(({ body }) => new TextDecoder().decode(body));
  }

  /** The data in a queue, as it is stored. */
  async data(queue: string): Promise<JsonObject[]> {
    return valuesIn({ stdout: (await this.bodies(queue)).join("\n") }).map(({ data }) => data);
  }
}

/** Orders of the shops 1 to `count`. */
export function orders(count: number): { shop: number }[] {
  return Array.from({ length: count }, (_, at) => ({ shop: at + 1 }));
}
