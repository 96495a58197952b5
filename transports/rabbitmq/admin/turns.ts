/**
 * Lets the tools of several operators take turns on a queue. Each writes what it has read to the end of the queue,
 * so two at once would read some messages twice and others never, and AMQP has no count that shows it.
 *
 * @module
 */

import { BabelQueueError, Once, sleep, type TransportContext } from "@bq/core/transport";
import type { RabbitChannel } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { codeOf, connectionError } from "../errors.ts";
import { bytesOf, MAX_NAME } from "../message.ts";

/** The reply code for an exclusive queue of another connection. */
const RESOURCE_LOCKED = 405;
const ACCESS_REFUSED = 403;
const RETRY_MS = 100;
/** Longest wait for a turn, in milliseconds. */
const TURN_TIMEOUT_MS = 60_000;

/** The turns of one connection. A turn is the exclusive queue `<queue>.turn`, which ends with its connection. */
export class Turns {
  readonly #broker: BrokerConnection;
  readonly #context: TransportContext;
  /** The number of operations that share each turn. One of them may run inside the loop of another. */
  readonly #users: Map<string, number> = new Map();
  readonly #warned: Once = new Once();

  constructor(broker: BrokerConnection, context: TransportContext) {
    this.#broker = broker;
    this.#context = context;
  }

  /** Waits for the turn, and returns the function that ends it. */
  async take(queue: string, signal: AbortSignal): Promise<() => Promise<void>> {
    const name = `${queue}.turn`;
    this.#users.set(name, (this.#users.get(name) ?? 0) + 1);
    let declared = false;
    const end = async (): Promise<void> => {
      const others = this.#users.get(name)! - 1;
      if (others > 0) return void this.#users.set(name, others);
      this.#users.delete(name);
      // Without an answer the connection is lost, and the queue with it.
      if (declared) {
        await this.#on(async (channel) => await channel.deleteQueue?.(name)).catch(() => {});
      }
    };
    try {
      declared = await this.#declare(queue, name, signal);
      return end;
    } catch (error) {
      await end();
      throw error;
    }
  }

  /** Returns false where the broker allows no such queue. */
  async #declare(queue: string, name: string, signal: AbortSignal): Promise<boolean> {
    if (bytesOf(name) > MAX_NAME) return this.#warn(queue, "its name is too long");
    const { clock } = this.#context;
    const endMs = clock.elapsed() + TURN_TIMEOUT_MS;
    const options = { exclusive: true, durable: false, arguments: { "x-queue-type": "classic" } };
    while (clock.elapsed() < endMs) {
      signal.throwIfAborted();
      try {
        await this.#on((channel) => channel.assertQueue(name, options));
        return true;
      } catch (error) {
        const code = codeOf(error);
        if (code === ACCESS_REFUSED) return this.#warn(queue, `the user may not declare '${name}'`);
        if (code !== RESOURCE_LOCKED) {
          throw connectionError(`browse '${queue}'`, this.#broker.explain(error));
        }
      }
      await sleep(clock, RETRY_MS, signal);
    }
    throw new BabelQueueError(
      "lease_lost",
      `Cannot browse '${queue}': another operator has worked on it for ${TURN_TIMEOUT_MS} ms, ` +
        `and holds '${name}'; try again when that run has ended`,
    );
  }

  #warn(queue: string, why: string): false {
    if (!this.#warned.first(queue)) return false;
    const message = `'${queue}' cannot be locked against other operators, because ${why}; if ` +
      "another one works on it at the same time, this run can miss messages without noticing it";
    this.#context.emit({ type: "warning", code: "transport", message });
    return false;
  }

  /** A refusal closes its channel, so each question has its own. */
  async #on(use: (channel: RabbitChannel) => Promise<unknown>): Promise<void> {
    await this.#broker.open();
    const { connection } = this.#broker;
    if (connection === undefined) throw this.#broker.outageError;
    const channel = await connection.createChannel();
    // The call itself rejects with the error.
    channel.on("error", () => {});
    await use(channel);
    await channel.close();
  }
}
