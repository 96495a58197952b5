/**
 * Process support for Deno, Bun and Node: a whole worker in one call, shutdown signals, and
 * workers on several threads.
 *
 * @module
 */

export { runWorker } from "./run_worker.ts";
export type { RunWorkerOptions, WorkerService } from "./worker_options.ts";
export { shutdownSignal, type ShutdownSignals } from "./shutdown_signal.ts";
export { runThreads, type Threads, type ThreadsOptions } from "./threads.ts";
