/**
 * Detects a Redis connection on which no reply arrives.
 *
 * @module
 */

import { type Clock, ConnectionError } from "@bq/core/transport";
import type { RedisArgument } from "../client.ts";

/** Timeout for any byte of a reply while commands are pending, in milliseconds. */
const REPLY_TIMEOUT_MS = 10_000;
/** Number of checks within that time. */
const CHECKS_PER_TIMEOUT = 4;
const CHECK_INTERVAL_MS = REPLY_TIMEOUT_MS / CHECKS_PER_TIMEOUT;
/** A socket does not show how much of a command has arrived, so a command gets one more check for so many bytes. */
const BYTES_PER_CHECK = 100_000;
/** For this long a timeout doubles the next one, where a large reply looks like silence. In milliseconds. */
const PATIENCE_MS = 600_000;

/**
 * Detects a frozen server or network: commands are pending and no byte arrives. It checks at
 * intervals, so a command needs no timer, and a blocked event loop counts as one interval.
 */
export class ReplyWatchdog {
  readonly #clock: Clock;
  readonly #silent: (cause: Error) => void;
  readonly #ended: AbortSignal;
  readonly #bytesRead: () => number | undefined;
  /** The additional checks of each large pending command, oldest first. */
  readonly #large: Map<readonly RedisArgument[], number> = new Map();
  #timeouts: number[] = [];
  #due = 0;
  #answers = 0;
  #watching = false;

  /**
   * @param ended Stops the checks.
   * @param silent Called when the connection counts as broken.
   * @param bytesRead As `RedisClient.bytesRead`. Without it, only a whole reply counts.
   */
  constructor(
    clock: Clock,
    ended: AbortSignal,
    silent: (cause: Error) => void,
    bytesRead: () => number | undefined = () => undefined,
  ) {
    this.#clock = clock;
    this.#ended = ended;
    this.#silent = silent;
    this.#bytesRead = bytesRead;
  }

  /** Counts a sent command. */
  sent(args: readonly RedisArgument[] = []): void {
    let bytes = 0;
    for (const argument of args) bytes += argument.length;
    if (bytes >= BYTES_PER_CHECK) this.#large.set(args, Math.floor(bytes / BYTES_PER_CHECK));
    this.#due++;
    if (!this.#watching) void this.#run();
  }

  /** Counts a command that resolved or rejected. */
  answered(args?: readonly RedisArgument[]): void {
    if (this.#large.size > 0 && args) this.#large.delete(args);
    this.#due--;
    this.#answers++;
  }

  async #run(): Promise<void> {
    const signal = this.#ended;
    this.#watching = true;
    let quiet = 0;
    while (this.#due > 0 && !signal.aborted) {
      const [answers, bytes] = [this.#answers, this.#bytesRead()];
      await this.#clock.sleep(CHECK_INTERVAL_MS, signal);
      const isQuiet = answers === this.#answers && bytes === this.#bytesRead();
      quiet = isQuiet && this.#due > 0 ? quiet + 1 : 0;
      const nowMs = this.#clock.elapsed();
      this.#timeouts = this.#timeouts.filter((atMs) => nowMs - atMs < PATIENCE_MS);
      // Redis answers in order, so later commands cannot delay the next reply.
      const checks = CHECKS_PER_TIMEOUT * 2 ** this.#timeouts.length +
        (this.#large.values().next().value ?? 0);
      if (quiet < checks || signal.aborted) continue;
      quiet = 0;
      if (bytes === undefined) this.#timeouts.push(nowMs);
      const why = `no answer within ${checks * CHECK_INTERVAL_MS} ms`;
      this.#silent(new ConnectionError(`Cannot reach Redis: ${why}`));
    }
    this.#watching = false;
  }
}
