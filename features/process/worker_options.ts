/**
 * The options of `runWorker`, and the checks that refuse a mistake before anything starts.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import {
  checkOptions,
  integer,
  type OptionCheck,
  refuseOption,
  text,
} from "../../internal/util/option_checks.ts";
import { RUN_CHECKS, type RunOptions } from "../../runtime/api/run_options.ts";
import type { ClientSummary } from "../../runtime/api/summary.ts";
import { MONITOR_CHECKS } from "../watch/monitor.ts";

/** Something that runs alongside the worker, such as an `OutboxRelay` or an HTTP server. */
export interface WorkerService {
  /**
   * Runs until `signal` aborts, then finishes its work and resolves. `forceSignal` asks it to stop
   * immediately. If it rejects, or resolves before a stop, the whole worker stops with an error.
   */
  run(signals: { signal: AbortSignal; forceSignal: AbortSignal }): PromiseLike<unknown>;
  /** `/ready` fails, and shows the reasons, while this is not `ok`. */
  health?(): { readonly ok: boolean; readonly reasons: readonly string[] };
}

/** Options of `runWorker`: those of `run`, and what runs alongside the handlers. */
export interface RunWorkerOptions extends RunOptions {
  /**
   * The queue to consume. To consume several, use `queues` instead.
   *
   * @default {see queues}
   */
  readonly queue?: string;
  /**
   * The queues to consume: their names, or an object that maps each name to its concurrency, or to
   * its own `concurrency`, `rateLimit` and `circuitBreaker`.
   *
   * @default {the queues in priority, or each handler's queue, else its definition's, else the client's}
   */
  readonly queues?: NonNullable<RunOptions["queues"]>;
  /**
   * Stops the worker gracefully. If you pass it, `runWorker` leaves the process alone: it adds no
   * listener, sets no exit code and never exits.
   *
   * @default {the first SIGTERM or Ctrl-C}
   */
  readonly signal?: AbortSignal;
  /**
   * Aborts running handlers, and requeues their messages.
   *
   * @default {the second SIGTERM or Ctrl-C, unless you pass signal}
   */
  readonly forceSignal?: AbortSignal;
  /**
   * Serves `/live`, `/ready` and `/metrics`. They have no authentication, so keep the port inside
   * your network.
   *
   * @default {undefined}
   */
  readonly probes?: {
    /** The port. With 0, the system chooses a free one. */
    readonly port: number;
    /** The address to listen on. The default is all addresses. */
    readonly host?: string | undefined;
    /** The queues whose depth `/metrics` reports. The default is those that are consumed. */
    readonly queues?: readonly string[] | undefined;
    /** `/live` fails when all handler slots have been busy for this long while messages wait. */
    readonly maxStallMs?: number | undefined;
  } | undefined;
  /**
   * Started with the worker, and stopped one after another once its handlers have finished.
   *
   * @default {[]}
   */
  readonly services?: readonly WorkerService[] | undefined;
  /**
   * Runs the handlers on several threads. Each thread runs the whole module, with its own client.
   * The probes and the services stay on the main thread. On Redis, RabbitMQ and Artemis, threads
   * cannot keep a key's messages in order, so a queue with `perKey: 1` is refused.
   *
   * After a stop, a thread has `shutdownTimeoutMs` plus 5 s to exit, or 2 s after a second signal,
   * even during its cleanup. A thread whose top level does not await the worker is terminated 2 s
   * after the worker finishes. A handler that calls `close()` stops all threads with an error.
   *
   * @default {undefined}
   */
  readonly threads?: {
    /**
     * The module that calls `runWorker`: usually `import.meta.url`, or `pathToFileURL(__filename)`
     * in CommonJS.
     */
    readonly module: URL | string;
    /** The number of threads. The default is the number of cores. */
    readonly count?: number | undefined;
  } | undefined;
}

const MAX_PORT = 65_535;

const checkPort: OptionCheck = (name, value) => {
  if (Number.isInteger(value) && (value as number) >= 0 && (value as number) <= MAX_PORT) return;
  const hint = typeof value === "string" ? ", not a string" : "";
  refuseOption(name, value, `an integer from 0 to ${MAX_PORT}${hint}`);
};

const checkModule: OptionCheck = (name, value) => {
  if (URL.canParse(String(value))) return;
  const examples = "import.meta.url, or pathToFileURL(__filename) in CommonJS";
  refuseOption(name, value, `a URL, such as ${examples}`);
};

const checkProbes: OptionCheck = (name, value) => {
  const { queues, maxStallMs } = MONITOR_CHECKS;
  const checks = { port: checkPort, host: text, queues, maxStallMs };
  checkPort(`${name}.port`, checkOptions(value as { port?: unknown }, checks, `${name}.`).port);
};

const checkThreads: OptionCheck = (name, value) => {
  const checks = { module: checkModule, count: integer(1) };
  const { module } = checkOptions(value as { module?: unknown }, checks, `${name}.`);
  checkModule(`${name}.module`, module);
};

const checkServices: OptionCheck = (name, value) => {
  if (!Array.isArray(value)) refuseOption(name, value, "an array");
  for (const [index, service] of value.entries()) {
    if (typeof service?.run !== "function") {
      refuseOption(`${name}[${index}]`, service, "an object with a run() method, such as a relay");
    }
    if (typeof (service.health ?? service.run) !== "function") {
      refuseOption(`${name}[${index}].health`, service.health, "a function");
    }
  }
};

/**
 * Validates the options, and returns a copy without those that are undefined.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function checkWorkerOptions(options: RunWorkerOptions): RunWorkerOptions {
  const ownChecks = { probes: checkProbes, services: checkServices, threads: checkThreads };
  return checkOptions(options, { ...RUN_CHECKS, ...ownChecks });
}

/**
 * Refuses a worker that would do nothing, or that would drop a queue's messages as unknown URNs.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function assertHasWork(options: RunWorkerOptions, summary: ClientSummary): void {
  const { queue, priority = [], queues = priority, services = [], threads } = options;
  const listed = (Array.isArray(queues) ? queues : Object.keys(queues)).concat(queue ?? []);
  const unserved = listed.find((name) =>
    !summary.servesEveryQueue && !summary.queues.includes(name)
  );
  if (unserved !== undefined) refuseToRun(`no handler serves the queue '${unserved}'`);
  if (summary.queues.length > 0) return;
  if (threads !== undefined) refuseToRun("the client has no handlers to run on 'threads'");
  if (services.length === 0) {
    refuseToRun("the client has no handlers; call handle() first, or pass 'services'");
  }
}

export function refuseToRun(reason: string): never {
  throw new BabelQueueError("invalid_option", `Cannot run the worker: ${reason}`);
}
