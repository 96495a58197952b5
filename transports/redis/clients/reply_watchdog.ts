/**
 * Detects a frozen Redis server or network: commands are pending, but no bytes arrive.
 *
 * The watchdog checks at fixed intervals, and times out after a number of silent checks in a row.
 * So commands need no timers of their own, and a blocked event loop counts as only one interval.
 *
 * An upload gets extra time at a rate of 40 KB/s, so on a slower link a large publish can time out.
 *
 * @module
 */

import { type Clock, ConnectionError } from "@bq/core/transport";
import type { RedisArgument } from "../client.ts";

/** How long a connection with pending commands may stay silent. */
const REPLY_TIMEOUT_MS = 10_000;
const CHECKS_PER_TIMEOUT = 4;
const CHECK_INTERVAL_MS = REPLY_TIMEOUT_MS / CHECKS_PER_TIMEOUT;
/** An upload looks like silence, so a command is allowed one extra check per this many bytes. */
const BYTES_PER_EXTRA_CHECK = 100_000;
/**
 * If a client does not count received bytes, a large reply looks like silence and may time out on
 * every attempt. So for such a client, each timeout within this period doubles the silence allowed.
 */
const TIMEOUT_MEMORY_MS = 600_000;

/** Watches one connection. For each command, call `recordSent` and later `recordAnswer`. */
export class ReplyWatchdog {
  readonly #clock: Clock;
  readonly #onSilence: (cause: Error) => void;
  readonly #stopSignal: AbortSignal;
  readonly #getBytesRead: () => number | undefined;
  /** The number of extra checks for each large pending command, oldest first. */
  readonly #extraChecksByCommand: Map<readonly RedisArgument[], number> = new Map();
  /** When the recent timeouts occurred. Recorded only if the client does not count its bytes. */
  #timeoutsAtMs: number[] = [];
  #pendingCount = 0;
  #answerCount = 0;
  #isWatching = false;

  /**
   * @param onSilence Called when the connection has been silent for too long.
   * @param bytesRead See `RedisClient.bytesRead`. Without it, only complete replies are progress.
   */
  constructor(
    clock: Clock,
    stopSignal: AbortSignal,
    onSilence: (cause: Error) => void,
    bytesRead: () => number | undefined = () => undefined,
  ) {
    this.#clock = clock;
    this.#stopSignal = stopSignal;
    this.#onSilence = onSilence;
    this.#getBytesRead = bytesRead;
  }

  /** Records that a command was sent, and starts the checks if they are not running. */
  recordSent(args: readonly RedisArgument[] = []): void {
    let bytes = 0;
    for (const argument of args) bytes += argument.length;
    if (bytes >= BYTES_PER_EXTRA_CHECK) {
      this.#extraChecksByCommand.set(args, Math.floor(bytes / BYTES_PER_EXTRA_CHECK));
    }
    this.#pendingCount++;
    if (!this.#isWatching) void this.#watchWhilePending();
  }

  /** Records that a command resolved or rejected. Pass the same array as to `recordSent`. */
  recordAnswer(args?: readonly RedisArgument[]): void {
    if (this.#extraChecksByCommand.size > 0 && args) this.#extraChecksByCommand.delete(args);
    this.#pendingCount--;
    this.#answerCount++;
  }

  async #watchWhilePending(): Promise<void> {
    const signal = this.#stopSignal;
    this.#isWatching = true;
    let silentChecks = 0;
    while (this.#pendingCount > 0 && !signal.aborted) {
      const [answersBefore, bytesBefore] = [this.#answerCount, this.#getBytesRead()];
      await this.#clock.sleep(CHECK_INTERVAL_MS, signal);
      const isSilent = answersBefore === this.#answerCount && bytesBefore === this.#getBytesRead();
      silentChecks = isSilent && this.#pendingCount > 0 ? silentChecks + 1 : 0;
      const nowMs = this.#clock.elapsed();
      this.#timeoutsAtMs = this.#timeoutsAtMs.filter((atMs) => nowMs - atMs < TIMEOUT_MEMORY_MS);
      // Only the oldest large command counts. Redis answers in order, so later commands cannot
      // delay the next reply.
      const maxSilentChecks = CHECKS_PER_TIMEOUT * 2 ** this.#timeoutsAtMs.length +
        (this.#extraChecksByCommand.values().next().value ?? 0);
      if (silentChecks < maxSilentChecks || signal.aborted) continue;
      silentChecks = 0;
      if (bytesBefore === undefined) this.#timeoutsAtMs.push(nowMs);
      const reason = `no answer within ${maxSilentChecks * CHECK_INTERVAL_MS} ms`;
      this.#onSilence(new ConnectionError(`Cannot reach Redis: ${reason}`));
    }
    this.#isWatching = false;
  }
}
