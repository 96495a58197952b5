/**
 * The setup for the transport suite. Each test gets a `Fixture`, which has an unused queue and
 * creates transports, clients and workers on the broker under test. This file also has the helpers
 * that wait for a result with a timeout.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../../core/clock.ts";
import { BabelQueue, type RunOptions } from "../../../runtime/mod.ts";
import type { BabelQueueOptions } from "../../../runtime/api/options.ts";
import type { SettlementPolicy } from "../../../transports/kit/policy.ts";
import type {
  Capabilities,
  Delivery,
  SubscribeOptions,
  Subscription,
  Transport,
  TransportContext,
} from "../../../transports/kit/transport.ts";
import { type Recorder, recorder } from "../recorder.ts";
import { withConformanceChecks } from "./checked_transport.ts";
import { check, equal } from "./assert.ts";
import type { HarnessTransportOptions, ResolvedFeatures, TransportHarness } from "./harness.ts";
import { settleOne } from "../settle_one.ts";

/** Maximum wait for an expected result. It is generous, because no test measures speed. */
export const TIMEOUT_MS = 30_000;

/** The context with which to open a transport that has no client. */
export const TRANSPORT_CONTEXT: TransportContext = {
  clock: systemClock,
  random: systemRandom,
  bytes: (length) => crypto.getRandomValues(new Uint8Array(length)),
  emit: () => {},
};

/** Sleeps to simulate a handler's work, or to let other tasks run. `ms` is not a deadline. */
export function simulateWork(ms: number): Promise<void> {
  return systemClock.sleep(ms);
}

export interface Client {
  readonly bq: BabelQueue;
  readonly events: Recorder;
}

export interface RunningWorker {
  /** Stops the worker gracefully, and waits until it has stopped. */
  stop(): Promise<void>;
  /** The promise that `BabelQueue.run` returned. It settles when the worker has stopped. */
  readonly ended: Promise<void>;
}

/** A subscription that a test reads directly, without a client. */
export interface Reader {
  readonly subscription: Subscription;
  /** Abort this to make the subscription stop receiving. */
  readonly receiving: AbortController;
  /** Receives `count` messages without settling them. Fails if none arrives for `TIMEOUT_MS`. */
  take(count: number): Promise<Delivery[]>;
}

/** The resources of one test. `close` cleans up everything that the fixture has created. */
export class Fixture {
  readonly harness: TransportHarness;
  readonly features: ResolvedFeatures;
  readonly queue: string;
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy;
  /** Functions that release what the test created, in order of creation. */
  readonly #cleanups: (() => unknown)[] = [];
  /**
   * The first rule of the `Transport` interface that a transport's return value broke. A worker
   * catches the resulting error and continues, so the rule is kept for `assertNoViolation` to report.
   */
  #firstViolation: string | undefined;

  constructor(harness: TransportHarness, features: ResolvedFeatures, queue: string) {
    this.harness = harness;
    this.features = features;
    this.queue = queue;
    const sampleTransport = this.transport();
    this.capabilities = sampleTransport.capabilities;
    this.policy = sampleTransport.policy;
  }

  get deadLetterQueue(): string {
    return this.policy.deadLetterQueue(this.queue);
  }

  /** A delay of 2.5 ticks of the broker's clock, so that rounding cannot reduce it to nothing. */
  get delayMs(): number {
    return Math.ceil(2.5 * this.features.clockMs);
  }

  /** Creates an unopened transport that throws if it returns a value that its interface forbids. */
  transport(options?: HarnessTransportOptions): Transport {
    const transport = withConformanceChecks(
      this.harness.transport(options),
      (isMet, expectation) => {
        if (!isMet) this.#firstViolation ??= expectation;
        check(isMet, expectation);
      },
    );
    this.#cleanups.push(() => transport.close());
    return transport;
  }

  async openTransport(options?: HarnessTransportOptions): Promise<Transport> {
    const transport = this.transport(options);
    await transport.open(TRANSPORT_CONTEXT);
    return transport;
  }

  /**
   * Creates a client for the test's queue, by default on a new transport. The suite tests the
   * transport's own rules, so dead letters and the backoff are off unless a test sets them.
   */
  createClient(options: BabelQueueOptions = {}, transport: Transport = this.transport()): Client {
    const eventRecorder = recorder();
    const bq = new BabelQueue(transport, {
      queue: this.queue,
      pollTimeoutMs: 200,
      onEvent: eventRecorder,
      deadLetter: false,
      ...options,
      retry: { baseMs: 0, ...options.retry },
    });
    this.#cleanups.push(() => bq.close());
    return { bq, events: eventRecorder };
  }

  /** Starts a worker on the client, and returns without waiting for the worker to connect. */
  startWorker({ bq }: Client, options: RunOptions = {}): RunningWorker {
    const stopController = new AbortController();
    const ended = bq.run({ signal: stopController.signal, ...options });
    // A test may await `ended` much later. An unhandled rejection must not crash the process first.
    ended.catch(() => {});
    const stop = (): Promise<void> => {
      stopController.abort();
      return ended;
    };
    this.#cleanups.push(stop);
    return { stop, ended };
  }

  /** Subscribes to a queue without a client, by default on a new transport. */
  async subscribe(
    queue: string = this.queue,
    options: Partial<SubscribeOptions> & { readonly transport?: Transport } = {},
  ): Promise<Reader> {
    const { transport = await this.openTransport(), ...overrides } = options;
    const receiving = new AbortController();
    const subscription = await transport.subscribe(queue, {
      prefetch: 10,
      receiving: receiving.signal,
      lost: () => {},
      ...overrides,
    });
    this.#cleanups.push(() => subscription.close(), () => receiving.abort());
    const take = async (count: number): Promise<Delivery[]> => {
      const received: Delivery[] = [];
      let deadlineMs = systemClock.elapsed() + TIMEOUT_MS;
      while (received.length < count) {
        const deliveries = await subscription.receive(count - received.length, 500);
        received.push(...deliveries);
        if (deliveries.length > 0) deadlineMs = systemClock.elapsed() + TIMEOUT_MS;
        check(
          systemClock.elapsed() < deadlineMs,
          `queue '${queue}' delivers ${count} message(s), but it delivered ${received.length} ` +
            `and then nothing for ${TIMEOUT_MS} ms`,
        );
      }
      return received;
    };
    return { subscription, receiving, take };
  }

  async receiveAndAck(queue: string, count: number): Promise<Delivery[]> {
    const { subscription, take } = await this.subscribe(queue);
    const acknowledged: Delivery[] = [];
    while (acknowledged.length < count) {
      const [delivery] = await take(1);
      // Acknowledge each message immediately, because a broker that preserves order delivers the
      // next message of a key or partition only then.
      await settleOne(subscription, delivery!, { kind: "ack" });
      acknowledged.push(delivery!);
    }
    await subscription.close();
    return acknowledged;
  }

  /** Fails if the queue delivers a message within `quietMs`. */
  async expectEmpty(queue: string = this.queue): Promise<void> {
    const { subscription } = await this.subscribe(queue);
    const deliveries = await subscription.receive(1, this.features.quietMs);
    equal(
      deliveries.map(({ body }) => new TextDecoder().decode(body)),
      [],
      `the messages left on queue '${queue}'`,
    );
    await subscription.close();
  }

  /**
   * Closes everything in reverse order of creation, and then the harness. If a step fails, the
   * remaining steps still run, and the first error is rethrown.
   */
  async close(): Promise<void> {
    const errors: unknown[] = [];
    const tryClose = async (close: () => unknown): Promise<void> => {
      try {
        await close();
      } catch (error) {
        errors.push(error);
      }
    };
    for (const close of this.#cleanups.reverse()) await tryClose(close);
    await tryClose(() => this.harness.close?.());
    if (errors.length > 0) throw errors[0];
  }

  assertNoViolation(): void {
    if (this.#firstViolation !== undefined) check(false, this.#firstViolation);
  }
}

/** Polls with backoff until `condition` returns true. Fails after `timeoutMs`. */
export async function eventually(
  expectation: string,
  condition: () => boolean | Promise<boolean>,
  timeoutMs: number = TIMEOUT_MS,
): Promise<void> {
  const deadlineMs = systemClock.elapsed() + timeoutMs;
  for (let waitMs = 5; !await condition(); waitMs = Math.min(2 * waitMs, 200)) {
    check(systemClock.elapsed() < deadlineMs, `${expectation} within ${timeoutMs} ms`);
    await systemClock.sleep(waitMs);
  }
}

/**
 * Waits until `getCount` reaches `target`. It fails only if the count does not rise for
 * `TIMEOUT_MS`, so that a slow machine still passes.
 */
export async function waitForCount(
  description: string,
  target: number,
  getCount: () => number | Promise<number>,
): Promise<void> {
  for (let count = await getCount(); count < target;) {
    const previousCount = count;
    const expectation = `more than ${previousCount} of ${target} ${description}`;
    await eventually(expectation, async () => {
      count = await getCount();
      return count > previousCount;
    });
  }
}

export async function withTimeout<T>(
  promise: Promise<T>,
  operation: string,
  timeoutMs: number = TIMEOUT_MS,
): Promise<T> {
  const cancelTimeout = new AbortController();
  // An abort resolves the sleep early, so the check fails only if the whole timeout has elapsed.
  const timeout = systemClock.sleep(timeoutMs, cancelTimeout.signal).then(() => {
    check(cancelTimeout.signal.aborted, `${operation} finishes within ${timeoutMs} ms`);
  });
  try {
    await Promise.race([promise, timeout]);
    return await promise;
  } finally {
    cancelTimeout.abort();
  }
}
