/**
 * The options of `BabelQueueModule`, and the client that they describe.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions, logEvents, type RunOptions } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import { type FactoryProvider, Logger, type ModuleMetadata } from "@nestjs/common";
import { refuse } from "./errors.ts";

/** Options of `BabelQueueModule.forRoot`: those of the client, and these. */
export interface BabelQueueModuleOptions extends BabelQueueOptions {
  /**
   * Creates the transport. It is a function because a transport opens only once, whereas tests start
   * the same module many times.
   */
  readonly transport: () => Transport;
  /**
   * Added to the client with `use`, in this order.
   *
   * @default {[]}
   */
  readonly plugins?: readonly Parameters<BabelQueue["use"]>[0][] | undefined;
  /**
   * Starts a worker once the application has started: `true`, or the options of `run`. By default it
   * consumes each handler's queue, else its definition's, else the client's.
   *
   * @default {false}
   */
  readonly worker?: boolean | Omit<RunOptions, "signal" | "forceSignal"> | undefined;
  /**
   * Called after a fatal error, such as a wrong password, has stopped the worker and was logged.
   *
   * @default {shuts the application down, and exits with code 1}
   */
  readonly onFatalError?: ((error: unknown) => unknown) | undefined;
}

/** Options of `BabelQueueModule.forRootAsync`. */
export interface BabelQueueModuleAsyncOptions {
  /**
   * The modules that export what `inject` lists.
   *
   * @default {[]}
   */
  readonly imports?: ModuleMetadata["imports"];
  /**
   * The providers that `useFactory` receives. None of them may be request-scoped.
   *
   * @default {[]}
   */
  readonly inject?: FactoryProvider["inject"];
  /** Returns the module's options, or a promise of them. */
  readonly useFactory: FactoryProvider<BabelQueueModuleOptions>["useFactory"];
}

export const CONFIGURE = "configure BabelQueueModule";

export function createLogger(): Logger {
  return new Logger("BabelQueue");
}

/**
 * Validates the options, and creates the client with its plugins.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function createClient(options: BabelQueueModuleOptions): BabelQueue {
  if (!isObject(options)) refuse(CONFIGURE, "its options must be an object");
  const { transport, plugins = [], worker = false, onFatalError, ...clientOptions } = options;
  if (typeof transport !== "function") {
    refuse(CONFIGURE, "'transport' must be a function, such as () => redis(url)");
  }
  if (!Array.isArray(plugins)) refuse(CONFIGURE, "'plugins' must be an array");
  if (onFatalError !== undefined && typeof onFatalError !== "function") {
    refuse(CONFIGURE, "'onFatalError' must be a function");
  }
  checkWorker(worker);
  const onEvent = clientOptions.onEvent ?? logEventsToNest();
  const bq = new BabelQueue(transport(), { ...clientOptions, onEvent });
  for (const plugin of plugins) bq.use(plugin);
  return bq;
}

/** `run` checks the remaining options of a worker when it starts. */
function checkWorker(worker: unknown): void {
  if (typeof worker === "boolean") return;
  if (!isObject(worker)) {
    const hint = typeof worker === "string" ? ", not a string" : "";
    refuse(CONFIGURE, `'worker' must be true, false or the options of run()${hint}`);
  }
  if ("signal" in worker || "forceSignal" in worker) {
    refuse(CONFIGURE, "'worker' takes no signals, because it stops with the application");
  }
}

function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Logs each event as one string, with its error's stack and causes. Nest's own logger would print a
 * further argument as an entry of its own, and other loggers, such as nestjs-pino, drop it.
 */
function logEventsToNest(): ReturnType<typeof logEvents> {
  const logger = createLogger();
  const textLogger = {
    // This key makes `logEvents` pass one string, instead of a line and its fields.
    [Symbol.for("@bq/core/textLogger")]: true,
    debug: (text: string) => logger.debug(text),
    info: (text: string) => logger.log(text),
    warn: (text: string) => logger.warn(text),
    error: (text: string) => logger.error(text),
  };
  return logEvents(textLogger);
}
