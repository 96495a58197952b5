/**
 * Runs a whole worker process in one call. It connects `shutdownSignal`, `monitor`, `logEvents`,
 * `runThreads` and the client's `run`, and decides the order in which they start and stop.
 *
 * With the option `threads`, the user's module runs again in each thread, and so calls `runWorker`
 * there too. Such a call only consumes, and leaves everything else to the main thread.
 *
 * @module
 */

import { codeOf } from "../../core/thrown.ts";
import { withTimeout } from "../../internal/util/timeouts.ts";
import type { RunOptions } from "../../runtime/api/run_options.ts";
import { announceRun } from "../../runtime/api/stop_signal.ts";
import type { ClientSummary } from "../../runtime/api/summary.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import { locationOf } from "../operations/model/location.ts";
import { logEvents } from "../watch/mod.ts";
import { createMonitor } from "../watch/monitor.ts";
import { starterOfThread } from "./in_thread.ts";
import { setUnrefTimeout } from "./platform.ts";
import { ProbeServer } from "./probe_server.ts";
import { guardProcess } from "./safety_nets.ts";
import { Services } from "./services.ts";
import { DUPLICATE_SIGNAL_MS, shutdownSignal, type ShutdownSignals } from "./shutdown_signal.ts";
import { startThreads, type Threads } from "./threads.ts";
import {
  assertHasWork,
  checkWorkerOptions,
  refuseToRun,
  type RunWorkerOptions,
} from "./worker_options.ts";
import { WorkerShutdown } from "./worker_shutdown.ts";

/** After `shutdownTimeoutMs`, a thread has this long for its cleanup before it is terminated. */
const THREAD_CLEANUP_MS = 5_000;
/** `connect` gives up after 30 s, so it is aborted after this time, and called again. */
const CONNECT_ROUND_MS = 25_000;

/**
 * Runs a production worker on Deno, Bun or Node until SIGTERM or Ctrl-C. It consumes the queues of
 * the client's handlers, waits out a broker's outage, and logs to the console unless the client has
 * `onEvent`.
 *
 * After the first signal, `/ready` fails, the handlers finish, the services stop in order, and the
 * client and the probes close. A second signal requeues the running messages.
 *
 * Close your own resources in `finally`. Unless you pass `signal`, the process exits if it is still
 * running 5 s later, if the shutdown hangs, or on an uncaught error. Under `bun --watch`, an
 * uncaught error is only printed, and a failed worker leaves the watcher running.
 *
 * Nothing answers the probes before this call. If the companion is down, an earlier `await
 * bq.schedule()` rejects only after about 30 s. A relay on `redisHttp`, `sqsFetch` or
 * `serviceBusRest` has no connection to check, so wrong credentials show only at its first row.
 *
 * The log starts with the broker and the probes' address. For a cron task, use `consume` instead.
 *
 * @param bq The client, with its handlers. It is closed when the call ends.
 * @param options The options of `run`, and the probes, services and threads.
 * @throws {BabelQueueError} `invalid_option` for an invalid option, a port in use, or a client with
 *   nothing to run.
 * @throws {Error} a fatal error of the broker, a service or a thread, after the same shutdown. Unless
 *   you pass `signal`, any error also sets the exit code to 1.
 *
 * @example A worker with probes
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { runWorker } from "@bq/core/process";
 *
 * const bq = new BabelQueue(memory());
 * bq.handle("urn:babel:mail:send", ({ to }) => console.log(`Mail to ${to}`));
 * await bq.publish("urn:babel:mail:send", { to: "ada@example.com" });
 * // A service omits `signal`, and passes `probes: { port: 9464 }`.
 * await runWorker(bq, { concurrency: 10, signal: AbortSignal.timeout(100) });
 * ```
 */
export async function runWorker(bq: BabelQueue, options: RunWorkerOptions = {}): Promise<void> {
  if (typeof bq?.run !== "function") refuseToRun("its first argument is not a BabelQueue");
  const summary = bq.internals.summary();
  const shutdown = new WorkerShutdown();
  // The parent of a thread handles its errors, and terminates it if it does not stop.
  const isInCharge = options?.signal === undefined && starterOfThread() === undefined;
  const endGuard = guardProcess(shutdown, summary.shutdownTimeoutMs, isInCharge);
  const worker = new WorkerProcess(bq, summary, shutdown);
  await worker.run(options).catch((error) => shutdown.fail(error));
  await worker.close();
  endGuard();
  if (shutdown.failure) throw shutdown.failure.error;
}

/** The parts of one `runWorker`. `close` stops those that `run` got far enough to start. */
class WorkerProcess {
  readonly #bq: BabelQueue;
  readonly #summary: ClientSummary;
  readonly #shutdown: WorkerShutdown;
  #processSignals: ShutdownSignals | undefined;
  #probeServer: ProbeServer | undefined;
  #services: Services | undefined;
  /** True while a worker that only runs relays waits for its first connection. */
  #isConnecting = false;

  constructor(bq: BabelQueue, summary: ClientSummary, shutdown: WorkerShutdown) {
    this.#bq = bq;
    this.#summary = summary;
    this.#shutdown = shutdown;
  }

  /** Starts every part, and resolves when a stop was requested and the handlers have finished. */
  async run(uncheckedOptions: RunWorkerOptions): Promise<void> {
    const options = checkWorkerOptions(uncheckedOptions);
    const { probes, services = [], threads, signal, forceSignal, ...runOptions } = options;
    assertHasWork(options, this.#summary);
    if (!this.#summary.hasListener) this.#logInfoEvents();
    if (threads !== undefined && starterOfThread() === "runWorker") {
      announceRun(this.#followSignals(undefined, undefined), this.#bq);
      return await this.#consume(runOptions);
    }
    if (threads !== undefined) {
      this.#assertCanStartThreads();
      // Without `count`, refuse even on one core, so that the result is the same on every machine.
      if (threads.count !== 1) this.#assertThreadsKeepOrder(runOptions);
    }
    const stopSignal = this.#followSignals(signal, forceSignal);

    this.#probeServer = probes && new ProbeServer();
    const probesUrl = probes && await this.#probeServer!.listen(probes.port, probes.host);
    this.#printLocation(probesUrl);
    // With `queue` or `queues`, a schedule's queue may be left to another worker on purpose.
    if ((options.queue ?? options.queues) === undefined) {
      this.#summary.scheduleWarnings(options.priority).forEach(this.#bq.internals.emit);
    }
    this.#services = new Services(services, this.#shutdown);
    const threadGroup = threads && this.#startThreads(threads);
    const source = threadGroup ?? this.#bq;
    if (probes) this.#serveProbes(source, probes, this.#services);
    // After Ctrl-C, a signal that knows the client prints what is still in flight. A program with
    // `onEvent` has its own log, so the signal that was created here must print nothing.
    const ownsProcessSignal = signal === undefined && starterOfThread() === undefined;
    const mustNotPrint = ownsProcessSignal && this.#summary.hasListener;
    if (!mustNotPrint) announceRun(stopSignal, source);
    const consuming = threadGroup ?? this.#consume(runOptions);
    this.#services.start();
    // A relay connects only when it has a row, so a wrong password would go unnoticed until then.
    // Any other service, such as an API, may be useful without the broker, and must stay ready.
    const hasOnlyRelays = this.#summary.queues.length === 0 &&
      this.#services.areAllRelaysOf(this.#bq);
    if (hasOnlyRelays) void this.#connectUntilStopped();
    await consuming;
  }

  /** Stops the services, the client and the probes, in that order. It never rejects. */
  async close(): Promise<void> {
    this.#shutdown.request();
    await this.#services?.stop();
    await this.#bq.close().catch((error) => this.#shutdown.fail(error));
    await this.#probeServer?.close();
    this.#shutdown.end();
    // A task runner's duplicate of the signal may still arrive, and would cut the cleanup short.
    if (this.#processSignals) setUnrefTimeout(DUPLICATE_SIGNAL_MS, this.#processSignals.dispose);
  }

  /** Makes the caller's signals, or else the process's, stop the worker. Returns the first. */
  #followSignals(signal: AbortSignal | undefined, force: AbortSignal | undefined): AbortSignal {
    this.#shutdown.follow(signal, force);
    if (signal !== undefined) return signal;
    this.#processSignals = shutdownSignal();
    this.#shutdown.follow(this.#processSignals.stop, this.#processSignals.force);
    return this.#processSignals.stop;
  }

  async #consume(options: RunOptions): Promise<void> {
    const { stop: signal, force: forceSignal, requested } = this.#shutdown;
    // Without handlers, `run` would drop every message as an unknown URN.
    if (this.#summary.queues.length === 0) return void await requested;
    await this.#bq.run({ ...this.#withDefaultQueues(options), signal, forceSignal });
  }

  #withDefaultQueues(options: RunOptions): RunOptions {
    if ((options.queue ?? options.priority) !== undefined) return options;
    return { queues: this.#summary.queues, ...options };
  }

  /** Connects, however long an outage lasts. A fatal error stops the worker. It never rejects. */
  async #connectUntilStopped(): Promise<void> {
    const { stop } = this.#shutdown;
    const connectUntil = async (signal: AbortSignal): Promise<void> => {
      try {
        await this.#bq.connect({ signal });
      } catch (error) {
        if (signal.aborted) return;
        // `connect` rejects early only if retrying cannot help. If the application has closed the
        // client, the relay reports that itself, at its next row.
        if (codeOf(error) !== "closed") this.#shutdown.fail(error);
      }
      this.#isConnecting = false;
    };
    this.#isConnecting = true;
    while (this.#isConnecting && !stop.aborted) {
      await withTimeout(CONNECT_ROUND_MS, this.#bq.internals.clock, stop, connectUntil);
    }
  }

  #assertCanStartThreads(): void {
    if (this.#bq.transport.name === "memory") {
      refuseToRun("'threads' needs a broker, because threads cannot share the queues of memory()");
    }
    if (starterOfThread() !== undefined) {
      refuseToRun("this module already runs under runThreads(), so omit 'threads'");
    }
  }

  /**
   * Refuses `perKey: 1` on a broker that orders only whole queues: Redis, RabbitMQ or Artemis. Each
   * thread is a separate consumer, so the broker would spread one key's messages over the threads.
   */
  #assertThreadsKeepOrder(options: RunOptions): void {
    const { capabilities, policy } = this.#bq.transport;
    // RabbitMQ's policy has no look-ahead exactly if the queues declare a single active consumer.
    const hasSingleActiveConsumer = policy.broker === "rabbitmq" &&
      policy.maxLookAhead === undefined;
    if (capabilities.order !== "queue" || hasSingleActiveConsumer) return;
    const [ordered] = this.#summary.queuesOrderedByKey(this.#withDefaultQueues(options));
    if (ordered === undefined) return;
    refuseToRun(
      `the queue '${ordered}' has 'perKey: 1', but each thread consumes on its own, so one ` +
        "key's messages would run out of order. Run that queue without 'threads'. If you need " +
        "only a cap for each key, set 'perKey: 2' or 'shared.perKey' instead",
    );
  }

  #startThreads({ module, count }: NonNullable<RunWorkerOptions["threads"]>): Threads {
    const options = {
      ...(count !== undefined && { threads: count }),
      signal: this.#shutdown.stop,
      forceSignal: this.#shutdown.force,
      stopTimeoutMs: this.#summary.shutdownTimeoutMs + THREAD_CLEANUP_MS,
    };
    const { emit } = this.#bq.internals;
    return startThreads(module, options, {
      emit,
      onFatalError: (error) => this.#shutdown.fail(error),
    });
  }

  #serveProbes(
    source: BabelQueue | Threads,
    { queues, maxStallMs }: NonNullable<RunWorkerOptions["probes"]>,
    services: Services,
  ): void {
    const options = {
      ...(queues !== undefined && { queues }),
      ...(maxStallMs !== undefined && { maxStallMs }),
      relays: services.relays,
    };
    this.#probeServer!.fetch = createMonitor(source, options, () => {
      if (this.#shutdown.stop.aborted) return ["the worker is stopping"];
      // The client itself reports nothing until its first attempt has failed, which can take 30 s.
      if (this.#isConnecting) return ["the worker has not connected to the broker yet"];
      return services.notReadyReasons();
    });
  }

  /** A client without a listener already prints its warnings and errors. */
  #logInfoEvents(): void {
    const log = logEvents(console);
    this.#bq.use({
      name: "runWorker",
      event: (event) => void (event.level === "info" && log(event)),
    });
  }

  #printLocation(probesUrl: string | undefined): void {
    if (this.#summary.hasListener) return;
    const probes = probesUrl === undefined ? "" : `; probes on ${probesUrl}`;
    console.info("%s", `BabelQueue worker: ${locationOf(this.#bq).text}${probes}`);
  }
}
