/**
 * Runs the worker of one NestJS application, and ends the process if it fails for good.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import type { Logger } from "@nestjs/common";
import process from "node:process";
import { refuse } from "./errors.ts";
import { type BabelQueueModuleOptions, createLogger } from "./options.ts";

/** An application enables its shutdown hooks around its startup, so they are checked this late. */
const HOOKS_CHECK_MS = 5_000;
/** After a fatal error, the time for the application's shutdown, in addition to the client's. */
const SHUTDOWN_MARGIN_MS = 10_000;

const START = "start the worker of BabelQueueModule";

/** The worker of an application. It does nothing unless the option `worker` is set. */
export class NestWorker {
  readonly #bq: BabelQueue;
  readonly #options: BabelQueueModuleOptions;
  readonly #logger: Logger = createLogger();
  #hooksCheck: ReturnType<typeof setTimeout> | undefined;
  #isStopping = false;
  /** True once a fatal error has begun a shutdown, which must end with the exit code 1. */
  #mustExit = false;

  constructor(bq: BabelQueue, options: BabelQueueModuleOptions) {
    this.#bq = bq;
    this.#options = options;
  }

  /**
   * Starts consuming, and resolves without waiting for the broker.
   *
   * @throws {BabelQueueError} `invalid_option`, before anything is consumed.
   */
  async start(): Promise<void> {
    // After a signal during the startup, providers close while the startup hooks still run.
    if (this.#isStopping) return;
    const { worker = false } = this.#options;
    if (worker === false) {
      return this.#logger.log("No messages are consumed, because the option 'worker' is off");
    }
    const runOptions = worker === true ? {} : worker;
    const { queue, priority, queues = priority } = runOptions;
    const summary = this.#bq.internals.summary();
    // A worker drops the messages that it has no handler for.
    if (summary.queues.length === 0) refuse(START, "no provider has a method with @Handle");
    const listed = (Array.isArray(queues) ? queues : Object.keys(queues ?? {})).concat(queue ?? []);
    const unserved = listed.find((name) => !summary.queues.includes(name));
    if (unserved !== undefined && !summary.servesEveryQueue) {
      refuse(START, `no handler serves the queue '${unserved}'`);
    }
    const hasDefaultQueues = queue === undefined && queues === undefined;
    // With `queue` or `queues`, a schedule's queue may be left to another worker on purpose.
    if ((queue ?? runOptions.queues) === undefined) {
      summary.scheduleWarnings(priority).forEach(this.#bq.internals.emit);
    }

    const running = this.#bq.run({
      ...runOptions,
      ...(hasDefaultQueues && { queues: summary.queues }),
    });
    // `run` has already rejected if an option is invalid, and that must fail the startup.
    await Promise.race([running, Promise.resolve()]);
    running.catch((error) => this.#onFatalError(error, summary.shutdownTimeoutMs));
    this.#hooksCheck = setUnrefTimeout(HOOKS_CHECK_MS, () => this.#warnUnlessHooksAreEnabled());
  }

  /** Waits for the running handlers. The client can still publish afterwards. */
  async drain(): Promise<void> {
    this.#isStopping = true;
    clearTimeout(this.#hooksCheck);
    await this.#bq.stop();
  }

  /** Closes the client, and exits if a fatal error has caused the shutdown. */
  async close(): Promise<void> {
    try {
      await this.#bq.close();
    } finally {
      // Nest would next kill the process with the signal, which a supervisor may count as success.
      if (this.#mustExit) process.exit(1);
    }
  }

  #warnUnlessHooksAreEnabled(): void {
    if (process.listenerCount("SIGTERM") > 0) return;
    this.#logger.warn(
      "Nothing listens for SIGTERM, so a deploy will kill the running handlers. " +
        "Call app.enableShutdownHooks()",
    );
  }

  async #onFatalError(error: unknown, shutdownTimeoutMs: number): Promise<void> {
    // The error's other properties may contain the broker's password.
    const { message = String(error), stack } = Object(error) as Partial<Error>;
    this.#logger.error(`The worker has stopped: ${message}`, stack);
    const { onFatalError } = this.#options;
    if (onFatalError !== undefined) return void await onFatalError(error);
    if (this.#isStopping) return;
    this.#mustExit = true;
    // Another listener for SIGTERM may exit first, with the code 0.
    process.on("exit", () => process.exitCode = 1);
    if (process.listenerCount("SIGTERM") === 0) return await this.close();
    // The listener need not be Nest's, and a hook may hang.
    const deadlineMs = Math.min(shutdownTimeoutMs + SHUTDOWN_MARGIN_MS, 2 ** 31 - 1);
    setUnrefTimeout(deadlineMs, () => process.exit(1));
    process.emit("SIGTERM", "SIGTERM");
  }
}

function setUnrefTimeout(delayMs: number, callback: () => void): ReturnType<typeof setTimeout> {
  return setTimeout(callback, delayMs).unref();
}
