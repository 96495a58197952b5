/**
 * A per-queue lock for operator tools. AMQP cannot browse, so a tool has to receive messages, and
 * may republish them at the end of the queue. Two concurrent tools would then read some messages
 * twice and miss others, and no AMQP count would reveal that.
 *
 * The lock, called a _turn_, is the exclusive queue `<queue>.turn`. Only one connection can own it,
 * and the broker deletes it when that connection closes.
 *
 * @module
 */

import { BabelQueueError, Once, sleep, type TransportContext } from "@bq/core/transport";
import type { RabbitChannel } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { connectionError, replyCodeOf } from "../errors.ts";
import { MAX_NAME_BYTES, utf8ByteLength } from "../message.ts";

// AMQP reply codes. `RESOURCE_LOCKED` means that another connection owns the exclusive queue.
const RESOURCE_LOCKED = 405;
const ACCESS_REFUSED = 403;
const LOCK_RETRY_MS = 100;
const LOCK_WAIT_MS = 60_000;

/** Acquires and releases the locks of one connection. */
export class QueueLocks {
  readonly #broker: BrokerConnection;
  readonly #context: TransportContext;
  /** How many operations share each lock. Locks are reentrant, because operations may be nested. */
  readonly #holderCounts: Map<string, number> = new Map();
  readonly #warnedQueues: Once = new Once();

  constructor(broker: BrokerConnection, context: TransportContext) {
    this.#broker = broker;
    this.#context = context;
  }

  /** Waits for the lock, and returns the function that releases it. */
  async take(queue: string, signal: AbortSignal): Promise<() => Promise<void>> {
    const lockName = `${queue}.turn`;
    this.#holderCounts.set(lockName, (this.#holderCounts.get(lockName) ?? 0) + 1);
    let isDeclared = false;
    const release = async (): Promise<void> => {
      const otherHolders = this.#holderCounts.get(lockName)! - 1;
      if (otherHolders > 0) {
        this.#holderCounts.set(lockName, otherHolders);
        return;
      }
      this.#holderCounts.delete(lockName);
      // If the delete gets no reply, the connection is lost, and the broker drops the queue anyway.
      if (isDeclared) {
        await this.#withChannel(async (channel) => await channel.deleteQueue?.(lockName)).catch(
          () => {},
        );
      }
    };
    try {
      isDeclared = await this.#acquire(queue, lockName, signal);
      return release;
    } catch (error) {
      await release();
      throw error;
    }
  }

  /** Waits until it owns the lock queue. If it may not declare one, it warns and returns false. */
  async #acquire(queue: string, lockName: string, signal: AbortSignal): Promise<boolean> {
    if (utf8ByteLength(lockName) > MAX_NAME_BYTES) {
      return this.#warnUnlocked(queue, "its name is too long");
    }
    const { clock } = this.#context;
    const deadlineMs = clock.elapsed() + LOCK_WAIT_MS;
    const options = { exclusive: true, durable: false, arguments: { "x-queue-type": "classic" } };
    while (clock.elapsed() < deadlineMs) {
      signal.throwIfAborted();
      try {
        await this.#withChannel((channel) => channel.assertQueue(lockName, options));
        return true;
      } catch (error) {
        const code = replyCodeOf(error);
        if (code === ACCESS_REFUSED) {
          return this.#warnUnlocked(queue, `the user is not allowed to declare '${lockName}'`);
        }
        if (code !== RESOURCE_LOCKED) {
          throw connectionError(`browse '${queue}'`, this.#broker.resolveRootCause(error));
        }
      }
      await sleep(clock, LOCK_RETRY_MS, signal);
    }
    throw new BabelQueueError(
      "lease_lost",
      `Cannot browse '${queue}': timed out after ${LOCK_WAIT_MS} ms waiting for the lock ` +
        `'${lockName}', which another operator holds; try again when that operator has finished`,
    );
  }

  #warnUnlocked(queue: string, reason: string): false {
    if (!this.#warnedQueues.first(queue)) return false;
    const message = `'${queue}' cannot be locked against other operators, because ${reason}; if ` +
      "another operator works on the queue at the same time, this run may silently miss messages";
    this.#context.emit({ type: "warning", code: "transport", message });
    return false;
  }

  /** Runs a request on its own channel, because the broker closes the channel on a refusal. */
  async #withChannel(request: (channel: RabbitChannel) => Promise<unknown>): Promise<void> {
    await this.#broker.open();
    const { connection } = this.#broker;
    if (connection === undefined) throw this.#broker.outageError;
    const channel = await connection.createChannel();
    // The listener only prevents an unhandled event; the request rejects with the same error.
    channel.on("error", () => {});
    await request(channel);
    await channel.close();
  }
}
