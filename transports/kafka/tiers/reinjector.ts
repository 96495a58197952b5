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
  messageOf,
  type OptionCheck,
  refuseOption,
  systemClock,
  type TransportEvent,
  unlessAborted,
} from "@bq/core/transport";
import { adapted, withConnection } from "../connection.ts";
import { connectionError } from "../errors.ts";
import {
  CHECKS,
  type KafkaOptions,
  resolveBroker,
  type ResolvedBroker,
  writeOptions,
} from "../options.ts";
import { Publisher } from "../publisher.ts";
import { Reinjection, type ReinjectionSetup } from "./reinjection.ts";
import { relatedTopic, retryTopic, topicOf } from "./tiers.ts";

/**
 * Options of a {@linkcode RetryReinjector}: those of `kafka()`, so that one object serves both. `retryTiersMs`
 * is needed. `groupId` and `reinject` concern workers alone; the group here is `reinjectGroupId`.
 */
export interface ReinjectorOptions extends KafkaOptions {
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

const REINJECTOR_CHECKS: { readonly [K in keyof Required<ReinjectorOptions>]: OptionCheck } = {
  ...CHECKS,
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
   * @param options Brokers, tiers and queues.
   * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
   */
  constructor(options: ReinjectorOptions) {
    this.#options = checkOptions(options, REINJECTOR_CHECKS);
    REINJECTOR_CHECKS.queues("queues", this.#options.queues);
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
    const broker = this.#broker;
    const { queues, clock = systemClock, onEvent } = this.#options;
    const emit = (event: TransportEvent): void => {
      try {
        onEvent?.(event);
      } catch {
        // A listener that throws must not end the work.
      }
    };
    await withConnection(broker, async (connection, context) => {
      const publisher = new Publisher(connection.client, clock, writeOptions(broker));
      try {
        await new Reinjection({ broker, queues, connection, publisher, context }).run(signal);
      } finally {
        publisher.end();
      }
    }, { clock, emit });
  }
}

interface Running {
  users: number;
  readonly stopping: AbortController;
  readonly ended: Promise<void>;
}

/** Runs a re-injector for each queue that a transport works on, or checks that one runs elsewhere. */
export class Reinjections {
  readonly #setup: Omit<ReinjectionSetup, "queues">;
  readonly #runsHere: boolean;
  readonly #running: Map<string, Running> = new Map();
  readonly #ending: Set<Promise<void>> = new Set();

  /**
   * @param setup Options, connection and publisher.
   * @param runsHere The option `reinject`.
   */
  constructor(setup: Omit<ReinjectionSetup, "queues">, runsHere: boolean) {
    this.#setup = setup;
    this.#runsHere = runsHere;
  }

  /** A queue is worked on. */
  acquire(queue: string): void {
    const running = this.#running.get(queue);
    if (running !== undefined) return void running.users++;
    const stopping = new AbortController();
    const work = this.#runsHere
      ? new Reinjection({ ...this.#setup, queues: [queue] }).run(stopping.signal)
      : this.#check(queue, stopping.signal);
    const ended = work.catch((error) =>
      this.#setup.context.emit({ type: "warning", code: "reinject", message: messageOf(error) })
    );
    this.#running.set(queue, { users: 1, stopping, ended });
  }

  /** Warns once each time that the re-injector of a queue is missing. */
  async #check(queue: string, signal: AbortSignal): Promise<void> {
    const { broker, context } = this.#setup;
    const message = `no re-injector is seen on the retry tiers of '${queue}' in the group ` +
      `'${broker.reinjectGroupId}': retried and delayed messages wait until one runs; ` +
      "start a RetryReinjector, or leave out 'reinject: false'";
    for (let wasServed = true;;) {
      // The first wait gives a re-injector that starts with the worker time to join.
      await context.clock.sleep(broker.sessionTimeoutMs, signal);
      if (signal.aborted) return;
      const served = await unlessAborted(this.#isServed(queue), signal, () => undefined);
      if (wasServed && served === false) {
        context.emit({ type: "warning", code: "noReinjector", message });
      }
      wasServed = served ?? wasServed;
    }
  }

  /** Returns true when each tier has a member; undefined during a rebalance or an outage. */
  async #isServed(queue: string): Promise<boolean | undefined> {
    const { broker: { prefix, reinjectGroupId, tiersMs }, connection: { client } } = this.#setup;
    try {
      const members = await client.members?.(reinjectGroupId) ?? [];
      if (members.some((topics) => topics.length === 0)) return undefined;
      const served = new Set(members.flat());
      return tiersMs.every((_, index) => served.has(retryTopic(prefix + queue, index + 1)));
    } catch (error) {
      // A worker that may not describe the group never sees a re-injector.
      return connectionError("describe a group", error).fatal ? false : undefined;
    }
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
