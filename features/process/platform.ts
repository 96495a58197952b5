/**
 * The parts of Deno, Bun and Node that this folder uses. None is imported, so that it loads everywhere.
 *
 * @module
 */

type Listen = (signal: string, listener: () => void) => void;

/** The signals of the process. */
export interface ProcessSignals {
  /** Names of the two requests to stop; Deno on Windows has no SIGTERM. */
  readonly names: readonly string[];
  readonly add: Listen;
  readonly remove: Listen;
}

/** One end of the line between a thread and its parent. */
export interface Port<In, Out> {
  postMessage(message: Out): void;
  on(event: "message", listener: (message: In) => void): unknown;
  unref(): void;
}

/** A thread, as its parent has it. */
export type NativeThread<In, Out> = Port<In, Out> & {
  on(event: "error", listener: (error: unknown) => void): unknown;
  on(event: "exit", listener: (code: number) => void): unknown;
  terminate(): Promise<unknown>;
};

/** The part of `node:worker_threads` that is used. */
export interface WorkerThreads {
  readonly isMainThread: boolean;
  readonly workerData: unknown;
  readonly parentPort: Port<never, unknown> | null;
  readonly Worker: new (code: string, options: object) => NativeThread<never, unknown>;
}

interface Globals {
  readonly Deno?: {
    readonly build: { readonly os: string };
    addSignalListener: Listen;
    removeSignalListener: Listen;
  };
  readonly process?: {
    readonly argv: readonly string[];
    readonly execArgv?: readonly string[];
    on: Listen;
    off: Listen;
    getBuiltinModule?(name: string): unknown;
  };
}

/** Returns the global `process`, where there is one. */
export function processOf(): Globals["process"] {
  return (globalThis as Globals).process;
}

/** Returns `node:worker_threads`, where there is one. */
export function workerThreads(): WorkerThreads | undefined {
  return processOf()?.getBuiltinModule?.("node:worker_threads") as WorkerThreads | undefined;
}

/**
 * Returns the signals of the process.
 *
 * @throws {Error} where there are none.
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
  // In a thread `process` is there, and no signal ever comes.
  if (process?.on && workerThreads()?.isMainThread !== false) {
    return {
      names: ["SIGINT", "SIGTERM"],
      add: (signal, listener) => process.on(signal, listener),
      remove: (signal, listener) => process.off(signal, listener),
    };
  }
  const cure = workerThreads()?.isMainThread === false
    ? "; start this thread with runThreads() of '@bq/core/process', which passes them on"
    : "";
  throw new Error(`Cannot listen for process signals: there are none here${cure}`);
}

/** Calls a function later, on a timer that keeps nothing alive. Returns the function that calls it off. */
export function later(ms: number, call: () => void): () => void {
  const timer: unknown = setTimeout(call, ms);
  const { Deno: deno } = globalThis as { readonly Deno?: { unrefTimer(id: number): void } };
  if (typeof timer === "number") deno?.unrefTimer(timer);
  else (timer as { unref(): void }).unref();
  return () => clearTimeout(timer as number);
}
