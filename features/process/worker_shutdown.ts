/**
 * Collects the reasons for which `runWorker` stops: a signal, the end of its workers, or an error.
 *
 * @module
 */

import { listenForAbort } from "../../internal/util/timeouts.ts";

/** The stop request of one `runWorker`, and its first error. A forced stop is also a stop. */
export class WorkerShutdown {
  /** The first error, wrapped because a thrown value can be undefined. */
  failure: { readonly error: unknown; readonly wasStopping: boolean } | undefined;
  readonly #stop: AbortController = new AbortController();
  readonly #force: AbortController = new AbortController();
  readonly #listenerRemovers: (() => void)[] = [];
  readonly stop: AbortSignal = this.#stop.signal;
  readonly force: AbortSignal = this.#force.signal;
  /** Resolves when `stop` aborts. */
  readonly requested: Promise<unknown> = new Promise((resolve) =>
    this.stop.addEventListener("abort", resolve)
  );

  /** Stops when one of these signals aborts, until `end` is called. */
  follow(stop: AbortSignal | undefined, force: AbortSignal | undefined): void {
    this.#listenerRemovers.push(
      listenForAbort([stop, force], () => this.#stop.abort()),
      listenForAbort([force], () => this.#force.abort()),
    );
  }

  request(): void {
    this.#stop.abort();
  }

  /** Requests a graceful stop because of an error. */
  fail(error: unknown): void {
    this.failure ??= { error, wasStopping: this.stop.aborted };
    this.request();
  }

  /** Removes the listeners from the signals that were passed to `follow`. */
  end(): void {
    for (const removeListeners of this.#listenerRemovers) removeListeners();
  }
}
