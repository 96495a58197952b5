/**
 * Runs the re-injection: as a program of its own, or beside the subscriptions of a worker.
 *
 * @module
 */

import {
  BabelQueueError,
  callable,
  checkOptions,
  type Clock,
  type OptionCheck,
  refuseOption,
  systemClock,
  type TransportEvent,
  unlessAborted,
  within,
} from "@bq/core/transport";
import type { KafkaClient } from "../client.ts";
import { ownClient } from "../clients/own.ts";
import { acquire, adapted, release } from "../connection.ts";
import {
  BROKER_CHECKS,
  type BrokerOptions,
  resolveBroker,
  type ResolvedBroker,
  writeOptions,
} from "../options.ts";
import { Publisher } from "../publisher.ts";
import { Reinjection } from "./reinjection.ts";
import { relatedTopic, retryTopic, topicOf } from "./tiers.ts";

/** Longest time for disconnecting, in milliseconds. */
const CLOSE_TIMEOUT_MS = 5_000;

/** Options of a {@linkcode RetryReinjector}: `retryTiersMs` is needed. */
export interface ReinjectorOptions extends BrokerOptions {
  /** Names of the queues whose tiers are served. */
  readonly queues: readonly string[];
  /**
   * Receives the events of the connection, and of every record that cannot be forwarded.
   *
   * @default {undefined}
   */
  readonly onEvent?: (event: TransportEvent) => void;
  /**
   * Time.
   *
   * @default {systemClock}
   */
  readonly clock?: Clock;
}

const CHECKS: { readonly [K in keyof Required<ReinjectorOptions>]: OptionCheck } = {
  ...BROKER_CHECKS,
  queues(name, value) {
    const names = Array.isArray(value) ? value : [];
    if (names.length === 0 || names.some((one) => typeof one !== "string" || one === "")) {
      refuseOption(name, value, "a list of names of queues, not empty");
    }
  },
  onEvent: callable,
  clock(name, value) {
    if (typeof value !== "object" || value === null) refuseOption(name, value, "a clock");
  },
};

/**
 * Ends the waits on retry tiers: what was long enough on `<topic>.retry.<n>` returns to its work
 * topic, byte for byte. Without one running somewhere, a retried or delayed record waits for ever. Any
 * number of them share the work, with those of the other SDKs, as long as their group is the same.
 * Contract: K40–K46.
 *
 * @example A process of its own
 * ```ts ignore
 * const reinjector = new RetryReinjector({
 *   url: "kafka://localhost:9092",
 *   queues: ["orders"],
 *   retryTiersMs: DEFAULT_RETRY_TIERS_MS,
 * });
 * const { stop } = shutdownSignal();
 * await reinjector.run({ signal: stop });
 * ```
 */
export class RetryReinjector {
  readonly #options: ReinjectorOptions;
  readonly #broker: ResolvedBroker;
  #running = false;

  /**
   * Checks the options; connects to nothing yet.
   *
   * @param options Where, and which queues.
   * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
   */
  constructor(options: ReinjectorOptions) {
    this.#options = checkOptions(options, CHECKS);
    this.#broker = resolveBroker(this.#options);
    const { client, prefix, tiersMs } = this.#broker;
    if (client !== undefined) adapted(client);
    for (const queue of this.#options.queues) {
      relatedTopic(queue, retryTopic(topicOf(prefix, queue), tiersMs.length));
    }
    if (this.#broker.tiersMs.length === 0) {
      refuseOption("retryTiersMs", options.retryTiersMs, "a list of at least one tier");
    }
  }

  /**
   * Serves the tiers until stopped. Trouble with the connection is an event, and tried again.
   *
   * @param options `signal`: ends it.
   * @throws {ConnectionError} with `fatal: true` when trying again cannot help.
   */
  async run(options: { readonly signal: AbortSignal }): Promise<void> {
    if (this.#running) {
      throw new BabelQueueError("invalid_option", "Cannot run the re-injector: it runs already");
    }
    this.#running = true;
    try {
      await this.#run(options.signal);
    } finally {
      this.#running = false;
    }
  }

  async #run(signal: AbortSignal): Promise<void> {
    const { client: given, clientOptions } = this.#broker;
    const client = acquire(given === undefined ? await ownClient(clientOptions) : adapted(given));
    // A client that was closed before works again; what comes next meets and reports its trouble.
    client.connect().catch(() => {});
    const { queues, clock = systemClock, onEvent = () => {} } = this.#options;
    const publisher = new Publisher(client, clock, writeOptions(this.#broker));
    const reinjection = new Reinjection({
      broker: this.#broker,
      queues,
      client,
      publisher,
      clock,
      emit: onEvent,
    });
    try {
      await reinjection.run(signal);
    } finally {
      publisher.end();
      await closed(client, clock);
    }
  }
}

/** A broker that does not answer may not keep it from ending. */
async function closed(client: KafkaClient, clock: Clock): Promise<void> {
  const close = (over: AbortSignal) =>
    unlessAborted(release(client, { signal: over }), over, () => {});
  await within(CLOSE_TIMEOUT_MS, clock, undefined, close);
}

/** The parts of the re-injections inside a worker's process. */
export interface ReinjectionsSetup {
  readonly broker: ResolvedBroker;
  readonly client: KafkaClient;
  readonly publisher: Publisher;
  readonly clock: Clock;
  emit(event: TransportEvent): void;
}

interface Running {
  users: number;
  readonly stopping: AbortController;
  readonly ended: Promise<void>;
}

/** The re-injectors that run beside a transport's subscriptions: one a queue, while it is worked on. */
export class Reinjections {
  readonly #setup: ReinjectionsSetup;
  readonly #running: Map<string, Running> = new Map();
  readonly #ending: Set<Promise<void>> = new Set();

  /** @param setup What they work with. */
  constructor(setup: ReinjectionsSetup) {
    this.#setup = setup;
  }

  /** A queue is worked on. */
  acquire(queue: string): void {
    const running = this.#running.get(queue);
    if (running !== undefined) return void running.users++;
    const stopping = new AbortController();
    const { emit } = this.#setup;
    const ended = new Reinjection({ ...this.#setup, queues: [queue] }).run(stopping.signal).catch(
      (error) => emit({ type: "warning", code: "reinject", message: (error as Error).message }),
    );
    this.#running.set(queue, { users: 1, stopping, ended });
  }

  /** A subscription of the queue has ended; resolves when its re-injector, if it was the last, has too. */
  async release(queue: string): Promise<void> {
    const running = this.#running.get(queue);
    if (running === undefined || --running.users > 0) return;
    this.#running.delete(queue);
    running.stopping.abort();
    const ending = running.ended.finally(() => this.#ending.delete(ending));
    this.#ending.add(ending);
    await ending;
  }

  /** Ends all of them; `signal` waits no longer. */
  async close(signal: AbortSignal | undefined): Promise<void> {
    for (const running of this.#running.values()) running.users = 1;
    for (const queue of [...this.#running.keys()]) void this.release(queue);
    await unlessAborted(Promise.all([...this.#ending]), signal, () => {});
  }
}
