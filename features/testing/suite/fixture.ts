/**
 * The queue, clients and workers of one test of the transport suite.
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
import { withCheckedAnswers } from "./answers.ts";
import { check, equal } from "./assert.ts";
import type { HarnessTransportOptions, ResolvedFeatures, TransportHarness } from "./harness.ts";
import { settleOne } from "../settle_one.ts";

/** Maximum wait for what has to happen; nothing here measures speed. */
export const TIMEOUT_MS = 30_000;

/** The context of a transport that is opened without a client. */
export const CONTEXT: TransportContext = {
  clock: systemClock,
  random: systemRandom,
  bytes: (length) => crypto.getRandomValues(new Uint8Array(length)),
  emit: () => {},
};

/** Simulates the work of a handler, so that handlers overlap. Nothing has to happen within it. */
export function simulateWork(ms: number): Promise<void> {
  return systemClock.sleep(ms);
}

/** A client, and the events that it emitted. */
export interface Client {
  readonly bq: BabelQueue;
  readonly seen: Recorder;
}

/** A worker at work. */
export interface Work {
  /** Ends it and waits for its end. */
  stop(): Promise<void>;
  /** Its end. */
  readonly ended: Promise<void>;
}

/** A subscription without a client. */
export interface Reader {
  readonly subscription: Subscription;
  readonly receiving: AbortController;
  /** Receives that many messages, and fails when they do not come. */
  take(count: number): Promise<Delivery[]>;
}

/** Everything that one test uses; whatever is made here is closed at its end. */
export class Fixture {
  readonly harness: TransportHarness;
  readonly features: ResolvedFeatures;
  readonly queue: string;
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy;
  readonly #closing: (() => unknown)[] = [];
  /** The first expectation that an answer broke; a worker catches the error and goes on. */
  #wrongAnswer: string | undefined;

  constructor(harness: TransportHarness, features: ResolvedFeatures, queue: string) {
    this.harness = harness;
    this.features = features;
    this.queue = queue;
    const probe = this.transport();
    this.capabilities = probe.capabilities;
    this.policy = probe.policy;
  }

  /** The dead-letter queue of the test's queue. */
  get deadLetterQueue(): string {
    return this.policy.deadLetterQueue(this.queue);
  }

  /** Deliveries that a failing message gets; one where the broker cannot retry at all. */
  attempts(wanted: number): number {
    return this.policy.retry === "possible" ? wanted : 1;
  }

  /** A delay that the broker's clock does not round away, in milliseconds. */
  get delayMs(): number {
    return Math.ceil(2.5 * this.features.clockMs);
  }

  /** A transport, not yet open. */
  transport(options?: HarnessTransportOptions): Transport {
    const transport = withCheckedAnswers(this.harness.transport(options), (holds, expectation) => {
      if (!holds) this.#wrongAnswer ??= expectation;
      check(holds, expectation);
    });
    this.#closing.push(() => transport.close());
    return transport;
  }

  /** An open transport. */
  async open(options?: HarnessTransportOptions): Promise<Transport> {
    const transport = this.transport(options);
    await transport.open(CONTEXT);
    return transport;
  }

  /** A client on a transport of its own; the test's queue is its default one. */
  client(options: BabelQueueOptions = {}, transport: Transport = this.transport()): Client {
    const seen = recorder();
    const bq = new BabelQueue(transport, {
      queue: this.queue,
      pollTimeoutMs: 200,
      onEvent: seen,
      ...options,
    });
    this.#closing.push(() => bq.close());
    return { bq, seen };
  }

  /** Lets a client work until it is stopped. */
  work({ bq }: Client, options: RunOptions = {}): Work {
    const stopping = new AbortController();
    const ended = bq.run({ signal: stopping.signal, ...options });
    // The rejection is for the caller that waits for the end; until then it must not end the process.
    ended.catch(() => {});
    const stop = (): Promise<void> => {
      stopping.abort();
      return ended;
    };
    this.#closing.push(stop);
    return { stop, ended };
  }

  /** A subscription without a client. */
  async read(
    queue: string = this.queue,
    options: Partial<SubscribeOptions> & { readonly transport?: Transport } = {},
  ): Promise<Reader> {
    const { transport = await this.open(), ...rest } = options;
    const receiving = new AbortController();
    const subscription = await transport.subscribe(queue, {
      prefetch: 10,
      receiving: receiving.signal,
      lost: () => {},
      ...rest,
    });
    this.#closing.push(() => subscription.close(), () => receiving.abort());
    const take = async (count: number): Promise<Delivery[]> => {
      const taken: Delivery[] = [];
      let endMs = systemClock.elapsed() + TIMEOUT_MS;
      while (taken.length < count) {
        const came = await subscription.receive(count - taken.length, 500);
        taken.push(...came);
        if (came.length > 0) endMs = systemClock.elapsed() + TIMEOUT_MS;
        check(
          systemClock.elapsed() < endMs,
          `${count} messages come from '${queue}' within ${TIMEOUT_MS} ms; ${taken.length} came`,
        );
      }
      return taken;
    };
    return { subscription, receiving, take };
  }

  /** Takes that many messages off a queue, as they stand there. */
  async takeOff(queue: string, count: number): Promise<Delivery[]> {
    const { subscription, take } = await this.read(queue);
    const taken: Delivery[] = [];
    while (taken.length < count) {
      const [delivery] = await take(1);
      // As they come: where order is kept, the next one of an ordering unit comes only then.
      await settleOne(subscription, delivery!, { kind: "ack" });
      taken.push(delivery!);
    }
    await subscription.close();
    return taken;
  }

  /** Fails when a message comes from the queue. */
  async expectEmpty(queue: string = this.queue): Promise<void> {
    const { subscription } = await this.read(queue);
    const came = await subscription.receive(1, this.features.quietMs);
    equal(came.map(({ body }) => new TextDecoder().decode(body)), [], `what is on '${queue}'`);
    await subscription.close();
  }

  /** Closes everything that was made here, the last first. */
  async close(): Promise<void> {
    const errors: unknown[] = [];
    const attempt = async (close: () => unknown): Promise<void> => {
      try {
        await close();
      } catch (error) {
        errors.push(error);
      }
    };
    for (const close of this.#closing.reverse()) await attempt(close);
    await attempt(() => this.harness.close?.());
    if (errors.length > 0) throw errors[0];
  }

  /** Fails when an answer of a transport broke its interface. */
  checkAnswers(): void {
    if (this.#wrongAnswer !== undefined) check(false, this.#wrongAnswer);
  }
}

/** Waits until the check holds. */
export async function eventually(
  expectation: string,
  holds: () => boolean | Promise<boolean>,
  timeoutMs: number = TIMEOUT_MS,
): Promise<void> {
  const endMs = systemClock.elapsed() + timeoutMs;
  for (let waitMs = 5; !await holds(); waitMs = Math.min(2 * waitMs, 200)) {
    check(systemClock.elapsed() < endMs, `${expectation} within ${timeoutMs} ms`);
    await systemClock.sleep(waitMs);
  }
}

/** Waits until a count has risen to `wanted`. It fails only when the count stands still, so a slow machine passes. */
export async function reaches(
  what: string,
  wanted: number,
  count: () => number | Promise<number>,
): Promise<void> {
  for (let now = await count(); now < wanted;) {
    const before = now;
    const expectation = `more than ${before} of ${wanted} ${what}`;
    await eventually(expectation, async () => (now = await count()) > before);
  }
}

/** Waits for a promise, but not forever. */
export async function within<T>(
  promise: Promise<T>,
  what: string,
  timeoutMs: number = TIMEOUT_MS,
): Promise<T> {
  const done = new AbortController();
  const late = systemClock.sleep(timeoutMs, done.signal).then(() => {
    check(done.signal.aborted, `${what} ends within ${timeoutMs} ms`);
  });
  try {
    await Promise.race([promise, late]);
    return await promise;
  } finally {
    done.abort();
  }
}
