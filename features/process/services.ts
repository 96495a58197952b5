/**
 * Starts and stops the `services` of `runWorker`, and reports their health to its probes.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import { clientsByRelay } from "../../internal/util/relay_clients.ts";
import type { MonitorOptions } from "../watch/mod.ts";
import type { WorkerShutdown } from "./worker_shutdown.ts";
import type { WorkerService } from "./worker_options.ts";

/** The services of one `runWorker`. Their failures go to the shutdown, so no method rejects. */
export class Services {
  readonly #services: readonly WorkerService[];
  readonly #shutdown: WorkerShutdown;
  readonly #runs: { readonly stop: AbortController; readonly ended: Promise<void> }[] = [];

  constructor(services: readonly WorkerService[], shutdown: WorkerShutdown) {
    this.#services = services;
    this.#shutdown = shutdown;
  }

  /** The outbox relays, whose health and metrics `monitor` reports itself. */
  get relays(): NonNullable<MonitorOptions["relays"]> {
    return this.#services.filter(isRelay);
  }

  /** Returns true if every service is an outbox relay that publishes through `bq`. */
  areAllRelaysOf(bq: object): boolean {
    return this.#services.every((service) => clientsByRelay.get(service) === bq);
  }

  /** Returns why any service other than a relay is not ready. */
  notReadyReasons(): string[] {
    return this.#services.flatMap((service, index) => {
      const health = isRelay(service) ? undefined : service.health?.();
      if (health === undefined || health.ok) return [];
      return health.reasons?.length > 0 ? health.reasons : `services[${index}] is not ready`;
    });
  }

  start(): void {
    for (const [index, service] of this.#services.entries()) {
      const stop = new AbortController();
      this.#runs.push({ stop, ended: this.#run(service, index, stop.signal) });
    }
  }

  /** Stops one service at a time, so that each can still use those that are listed after it. */
  async stop(): Promise<void> {
    for (const { stop, ended } of this.#runs) {
      stop.abort();
      await ended;
    }
  }

  async #run(service: WorkerService, index: number, signal: AbortSignal): Promise<void> {
    const { stop, force } = this.#shutdown;
    try {
      await service.run({ signal, forceSignal: force });
      // A service may return before its own `signal` aborts, as a relay does on `forceSignal`.
      if (stop.aborted) return;
      throw new Error(
        `Cannot keep the worker running: services[${index}] returned before it was stopped; ` +
          "its run() must wait for the signal",
      );
    } catch (error) {
      // A function that is given a signal usually ends by throwing an `AbortError`.
      const isAbort = orUndefined(() => (error as Error).name) === "AbortError";
      if (!(isAbort && (signal.aborted || force.aborted))) this.#shutdown.fail(error);
    }
  }
}

function isRelay(service: WorkerService): service is Required<WorkerService> {
  return clientsByRelay.has(service);
}
