/**
 * Access to the process signals, threads, timers and HTTP server of Deno, Bun and Node. Everything
 * is looked up at run time instead of imported, so that the module loads on any platform.
 *
 * @module
 */

type SignalMethod = (signal: string, listener: () => void) => void;

export interface ProcessSignals {
  /** The two signals that request a stop. Deno on Windows has no SIGTERM, and uses SIGBREAK. */
  readonly names: readonly string[];
  readonly add: SignalMethod;
  readonly remove: SignalMethod;
}

/** One end of the message channel between a thread and its parent. */
export interface Port<In, Out> {
  postMessage(message: Out): void;
  on(event: "message", listener: (message: In) => void): unknown;
  unref(): void;
}

/** The parent's handle to a thread: a `Worker` from `node:worker_threads`. */
export type NativeThread<In, Out> = Port<In, Out> & {
  on(event: "error", listener: (error: unknown) => void): unknown;
  on(event: "exit", listener: (code: number) => void): unknown;
  terminate(): Promise<unknown>;
};

/** The subset of `node:worker_threads` that this folder uses. */
export interface WorkerThreads {
  readonly isMainThread: boolean;
  readonly workerData: unknown;
  readonly parentPort: Port<never, unknown> | null;
  readonly Worker: new (code: string, options: object) => NativeThread<never, unknown>;
}

export interface HttpRequest {
  readonly method: string;
  readonly url: string;
}

export interface HttpResponse {
  writeHead(status: number, headers: Record<string, string>): void;
  end(body: string): void;
}

/** The subset of `node:http` that this folder uses. */
export interface HttpModule {
  createServer(listener: (request: HttpRequest, response: HttpResponse) => void): {
    on(event: "error", listener: (error: unknown) => void): void;
    listen(options: { port: number; host: string | undefined }, onListening: () => void): void;
    address(): { readonly port: number };
    close(onClosed: () => void): void;
    closeAllConnections(): void;
  };
}

interface Globals {
  readonly Deno?: {
    readonly build: { readonly os: string };
    addSignalListener: SignalMethod;
    removeSignalListener: SignalMethod;
  };
  readonly process?: {
    readonly argv: readonly string[];
    readonly execArgv?: readonly string[];
    exitCode?: unknown;
    exit(code?: number): void;
    listenerCount(event: string): number;
    on(event: string, listener: (value: unknown) => void): void;
    off: SignalMethod;
    getBuiltinModule?(name: string): unknown;
  };
}

export function globalProcess(): Globals["process"] {
  return (globalThis as Globals).process;
}

/**
 * Returns true under `bun --watch`. The watcher runs inside the program's process, and keeps it
 * alive after the program has finished, so `exit` ends the watcher too.
 */
export function isUnderBunWatch(): boolean {
  return "Bun" in globalThis && globalProcess()?.execArgv?.includes("--watch") === true;
}

export function workerThreads(): WorkerThreads | undefined {
  return globalProcess()?.getBuiltinModule?.("node:worker_threads") as WorkerThreads | undefined;
}

export function httpModule(): HttpModule {
  return globalProcess()!.getBuiltinModule!("node:http") as HttpModule;
}

/**
 * Returns the platform's API for process signals.
 *
 * @throws {Error} if signals are unavailable, as in a browser or a worker thread of Bun or Node.
 */
export function processSignals(): ProcessSignals {
  const { Deno: deno, process } = globalThis as Globals;
  if (deno?.addSignalListener) {
    return {
      names: ["SIGINT", deno.build.os === "windows" ? "SIGBREAK" : "SIGTERM"],
      add: (signal, listener) => deno.addSignalListener(signal, listener),
      remove: (signal, listener) => deno.removeSignalListener(signal, listener),
    };
  }
  // A worker thread has `process` too, but never receives signals.
  if (process?.on && workerThreads()?.isMainThread !== false) {
    return {
      names: ["SIGINT", "SIGTERM"],
      add: (signal, listener) => process.on(signal, listener),
      remove: (signal, listener) => process.off(signal, listener),
    };
  }
  const advice = workerThreads()?.isMainThread === false
    ? "; start this thread with runThreads() from '@bq/core/process', which forwards signals"
    : "";
  throw new Error(`Cannot listen for process signals: they are not available here${advice}`);
}

/** `setTimeout` fires immediately if its delay is longer than this, which is almost 25 days. */
const MAX_TIMER_MS = 2 ** 31 - 1;

/** Sets a timeout that does not keep the process alive. Returns a function that cancels it. */
export function setUnrefTimeout(delayMs: number, callback: () => void): () => void {
  const timer: unknown = setTimeout(callback, Math.min(delayMs, MAX_TIMER_MS));
  const { Deno: deno } = globalThis as { readonly Deno?: { unrefTimer(id: number): void } };
  if (typeof timer === "number") deno?.unrefTimer(timer);
  else (timer as { unref(): void }).unref();
  return () => clearTimeout(timer as number);
}
