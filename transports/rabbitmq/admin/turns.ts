/**
 * A per-queue lock for operator tools. AMQP cannot browse, so a tool has to receive messages, and
 * may republish them at the end of the queue. Two concurrent tools would then read some messages
 * twice and miss others, and no AMQP count would reveal that.
 *
 * The lock, called a _turn_, is the exclusive queue `<queue>.turn`. Only one connection can own it,
 * and the broker deletes it when that connection closes.
 *
 * Operations on the same connection wait for each other in this process. But an operation may run
 * inside another one's loop, and would then wait in vain. So if the holder has been idle for
 * `MAX_IDLE_MS`, the two share the lock, with a warning.
 *
 * A tool waits up to a minute for the lock. After that, a `redrive()` of all messages goes ahead
 * with a warning, and other operations fail.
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
const MAX_IDLE_MS = 5_000;

/** A lock that this connection is acquiring, holding or releasing. */
interface Lock {
  holderCount: number;
  /**
   * When a holder last used the queue, by `Clock.elapsed`. It is `Infinity` while the lock queue is
   * being declared or deleted, so that no other operation joins in the meantime.
   */
  activeAtMs: number;
  isDeclared: boolean;
  hasWarnedOfSharing: boolean;
}

/** Acquires and releases the locks of one connection. */
export class QueueLocks {
  readonly #broker: BrokerConnection;
  readonly #context: TransportContext;
  readonly #locksByQueue: Map<string, Lock> = new Map();
  readonly #warnedQueues: Once = new Once();

  constructor(broker: BrokerConnection, context: TransportContext) {
    this.#broker = broker;
    this.#context = context;
  }

  /** Waits for the lock, and returns the function that releases it. */
  async take(queue: string, signal: AbortSignal): Promise<() => Promise<void>> {
    const { clock } = this.#context;
    const deadlineMs = clock.elapsed() + LOCK_WAIT_MS;
    while (this.#isBusy(queue)) {
      if (clock.elapsed() >= deadlineMs) throw timeoutError(queue);
      await sleep(clock, LOCK_RETRY_MS, signal);
      signal.throwIfAborted();
    }
    const lock = this.#locksByQueue.get(queue) ??
      { holderCount: 0, activeAtMs: Infinity, isDeclared: false, hasWarnedOfSharing: false };
    this.#locksByQueue.set(queue, lock);
    const earlierActiveAtMs = lock.activeAtMs;
    lock.activeAtMs = Infinity;
    lock.holderCount++;
    if (lock.holderCount > 1) this.#warnOfSharing(queue, lock);
    const release = async (): Promise<void> => {
      lock.holderCount--;
      // Forget a nested operation's activity, so that the next one in the same loop need not wait.
      lock.activeAtMs = Math.min(earlierActiveAtMs, clock.elapsed());
      if (lock.holderCount === 0) await this.#delete(queue, lock);
    };
    try {
      if (await this.#acquire(queue, deadlineMs, signal)) lock.isDeclared = true;
      lock.activeAtMs = clock.elapsed();
      return release;
    } catch (error) {
      await release();
      throw error;
    }
  }

  /** Records that a tool is still working on the queue, so that other operations keep waiting. */
  recordActivity(queue: string): void {
    const lock = this.#locksByQueue.get(queue);
    if (lock) lock.activeAtMs = Math.max(lock.activeAtMs, this.#context.clock.elapsed());
  }

  /** Returns true if another operation on this connection has the lock, and is not idle. */
  #isBusy(queue: string): boolean {
    const lock = this.#locksByQueue.get(queue);
    return lock !== undefined && this.#context.clock.elapsed() - lock.activeAtMs < MAX_IDLE_MS;
  }

  async #delete(queue: string, lock: Lock): Promise<void> {
    lock.activeAtMs = Infinity;
    // If the delete gets no reply, the connection is lost, and the broker drops the queue anyway.
    if (lock.isDeclared) {
      await this.#withChannel(async (channel) => await channel.deleteQueue?.(lockNameOf(queue)))
        .catch(() => {});
    }
    this.#locksByQueue.delete(queue);
  }

  /** Waits until it owns the lock queue. If it may not declare one, it warns and returns false. */
  async #acquire(queue: string, deadlineMs: number, signal: AbortSignal): Promise<boolean> {
    const lockName = lockNameOf(queue);
    if (utf8ByteLength(lockName) > MAX_NAME_BYTES) {
      return this.#warnUnlocked(queue, "its name is too long");
    }
    const { clock } = this.#context;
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
    throw timeoutError(queue);
  }

  #warnOfSharing(queue: string, lock: Lock): void {
    if (lock.hasWarnedOfSharing) return;
    lock.hasWarnedOfSharing = true;
    const message = `two operations of this client are sharing the lock on '${queue}', because ` +
      `the first has read nothing for ${MAX_IDLE_MS} ms. Both may miss or repeat messages; to ` +
      "avoid that, finish one operation before you start the next";
    this.#context.emit({ type: "warning", code: "transport", message });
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

function lockNameOf(queue: string): string {
  return `${queue}.turn`;
}

function timeoutError(queue: string): BabelQueueError {
  return new BabelQueueError(
    "lease_lost",
    `Cannot browse '${queue}': timed out after ${LOCK_WAIT_MS} ms waiting for the lock ` +
      `'${lockNameOf(queue)}', which another operator holds, or another operation of this ` +
      "program, such as a redrive; try again when that work has finished",
  );
}
