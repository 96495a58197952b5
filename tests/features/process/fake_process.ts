/**
 * Replaces what `features/process/platform.ts` looks up at run time: the timers, the signals,
 * `process` and its worker threads. A test can then cause faults that a real process cannot produce
 * on demand, and pass a deadline without waiting for it. It works only on Deno.
 *
 * @module
 */

import { EventEmitter } from "node:events";
import { format } from "node:util";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import type { FromThread, Report, ToThread } from "../../../features/process/thread_messages.ts";
import type { Health, QueueHealth } from "../../../runtime/mod.ts";

/** One end of the channel between a thread and its parent. The test plays the other end. */
export class FakePort<In, Out> extends EventEmitter {
  /** The messages that the code under test has posted. */
  readonly posted: Out[] = [];

  postMessage(message: Out): void {
    // Like a real port, this throws for a value that cannot be sent to another thread.
    this.posted.push(structuredClone(message));
  }

  /** Delivers messages to the code under test. */
  deliver(...messages: In[]): void {
    for (const message of messages) this.emit("message", message);
  }

  unref(): void {}
}

/** A `Worker` of `node:worker_threads` that runs no code. */
export class FakeWorker extends FakePort<FromThread, ToThread> {
  isTerminated = false;

  /** Like a real thread, it exits after it has sent `failed`. To prevent that, use `emit`. */
  override deliver(...messages: FromThread[]): void {
    super.deliver(...messages);
    if (messages.some(({ is }) => is === "failed")) this.emit("exit", 1);
  }

  terminate(): Promise<void> {
    this.isTerminated = true;
    return Promise.resolve();
  }
}

/** The fake `process`, with a record of what the code under test has done to it. */
export class FakeProcess {
  /** Drives `setTimeout` and `performance.now`. */
  readonly clock: FakeClock = fakeClock();
  /** Every worker thread that was created, oldest first. */
  readonly workers: FakeWorker[] = [];
  /** The lines of `console.warn` and `console.error`. */
  readonly printed: string[] = [];
  /** Emit a signal's name here to send that signal. */
  readonly signals: EventEmitter = new EventEmitter();
  /** The built-in modules, by name. */
  readonly modules: Record<string, unknown>;
  readonly argv: readonly string[] = [];
  os = "linux";
  exitCode: number | undefined;
  hasExited = false;

  constructor() {
    const { workers } = this;
    class Worker extends FakeWorker {
      constructor() {
        super();
        workers.push(this);
      }
    }
    this.modules = { "node:worker_threads": { Worker, isMainThread: true } };
  }

  getBuiltinModule(name: string): unknown {
    return this.modules[name];
  }

  exit(code: number | undefined = this.exitCode): void {
    this.exitCode = code;
    this.hasExited = true;
  }

  /** Claims that the application handles uncaught errors, so that `runWorker` adds no listener. */
  listenerCount(): number {
    return 1;
  }
}

/** A longer delay overflows, and `setTimeout` then fires after 1 ms. */
const MAX_DELAY_MS = 2 ** 31 - 1;

class FakeTimer extends AbortController {
  constructor(clock: FakeClock, delayMs: number, callback: () => void) {
    super();
    void clock.sleep(delayMs > MAX_DELAY_MS ? 1 : delayMs, this.signal).then(() => {
      if (!this.signal.aborted) callback();
    });
  }

  unref(): void {}
}

/** Runs `work` with a fake process. Timers that are still pending afterwards never fire. */
export async function withFakeProcess(work: (process: FakeProcess) => unknown): Promise<void> {
  const process = new FakeProcess();
  const { clock, printed, signals } = process;
  const realClearTimeout = clearTimeout;
  const print = (...args: unknown[]): void => void printed.push(format(...args));
  const deno = Object.create(Deno, {
    build: { get: () => ({ os: process.os }) },
    addSignalListener: { value: signals.on.bind(signals) },
    removeSignalListener: { value: signals.off.bind(signals) },
  });
  const setFakeTimeout = (callback: () => void, delayMs: number): FakeTimer =>
    new FakeTimer(clock, delayMs, callback);
  const clearAnyTimeout = (timer: FakeTimer | number): void =>
    timer instanceof FakeTimer ? timer.abort() : realClearTimeout(timer);
  const restorers = [
    replace(globalThis, "process", process),
    replace(globalThis, "Deno", deno),
    replace(globalThis, "setTimeout", setFakeTimeout),
    replace(globalThis, "clearTimeout", clearAnyTimeout),
    replace(performance, "now", clock.elapsed),
    replace(console, "warn", print),
    replace(console, "error", print),
  ];
  try {
    await work(process);
  } finally {
    for (const restore of restorers) restore();
  }
}

/** Replaces a property, and returns a function that restores it. */
function replace(target: object, name: string, value: unknown): () => void {
  const original = Object.getOwnPropertyDescriptor(target, name);
  Object.defineProperty(target, name, { value, configurable: true });
  return () => {
    if (original) Object.defineProperty(target, name, original);
    else Reflect.deleteProperty(target, name);
  };
}

const MAX_TURNS = 1_000;

/**
 * Runs the event loop, without moving the clock, until `check` is true. A real client needs a
 * varying number of turns, and `eventually` would wait forever for its fake timer.
 */
export async function runUntil(clock: FakeClock, check: () => boolean): Promise<void> {
  for (let turn = 0; !check(); turn++) {
    if (turn === MAX_TURNS) throw new Error(`Cannot see this become true: ${check}`);
    await clock.advance(0);
  }
}

/** The state of a promise, so that a test can check it without the risk of waiting forever. */
export interface Outcome {
  state: "pending" | "resolved" | "rejected";
  error?: Error;
}

/** Returns an object that changes when `promise` settles. */
export function outcomeOf(promise: Promise<unknown>): Outcome {
  const outcome: Outcome = { state: "pending" };
  promise.then(
    () => outcome.state = "resolved",
    (error) => Object.assign(outcome, { state: "rejected", error }),
  );
  return outcome;
}

/** Returns the report of a thread whose one client works on "orders", with the given changes. */
export function reportWith(
  client: Partial<Health> = {},
  queue: Partial<QueueHealth> = {},
): Report {
  const orders = {
    queue: "orders",
    state: "working",
    lastPollAtMs: null,
    lastError: null,
    window: 1,
    inFlight: 0,
    delayedLocally: 0,
    held: 0,
    settling: 0,
    lateResults: 0,
    ...queue,
  } as const;
  const health: Health = {
    ok: true,
    reasons: [],
    alive: true,
    state: "working",
    connected: true,
    queues: [orders],
    ...client,
  };
  return {
    is: "report",
    healths: [health],
    events: [],
    starts: [],
    deadLetterQueues: {},
    stallAfterMs: [],
  };
}
