/**
 * Creates the parts behind a `BabelQueue` client, and wires them together:
 *
 * - `Connection` opens the _transport_, the adapter for one broker, on first use.
 * - `Publisher` validates, encodes and sends messages.
 * - `Router` maps each _URN_, the name of a message type, to its handler.
 * - `WorkerPool` starts and stops the workers, one for each queue that is consumed.
 * - `EventHub` delivers events to the application and to plugins.
 * - The optional _companion_ is a Redis or SQL store for features that the broker does not have,
 *   such as schedules and cancelable messages. The client reaches it through a `CompanionLink`.
 *
 * @module
 */

import { Deadlines } from "../internal/util/deadlines.ts";
import type { Transport } from "../transports/kit/transport.ts";
import { type BabelQueueEvent, EventHub } from "./api/events.ts";
import { obstacleToFairness } from "./api/flow_options.ts";
import type { ResolvedOptions } from "./api/options.ts";
import { Router } from "./api/router.ts";
import type { ScheduleTarget } from "./api/summary.ts";
import { Connection } from "./connection/connection.ts";
import { type CompanionSlot, companionSlot, LINK_VERSION } from "./delivery/companion_link.ts";
import type { HandlerRunner } from "./delivery/handler.ts";
import { countQueue, type InspectionDeps } from "./inspect.ts";
import { Publisher } from "./publish/publisher.ts";
import { WorkerPool } from "./worker/worker_pool.ts";

export interface ClientParts extends InspectionDeps {
  readonly options: ResolvedOptions;
  readonly hub: EventHub;
  /** Runs the timeouts of all publishes on a single timer. */
  readonly deadlines: Deadlines;
  readonly publisher: Publisher;
  readonly router: Router;
  /** The plugins and settings that every handler runs with. `use` adds to it. */
  readonly runner: HandlerRunner;
  readonly pool: WorkerPool;
  /** Holds the companion link, which loads asynchronously. Undefined without a companion. */
  readonly companion: CompanionSlot | undefined;
  /** The schedules that this client has declared, by name. */
  readonly schedules: Map<string, ScheduleTarget>;
  readonly emit: (event: BabelQueueEvent) => void;
  /** Returns the topic or address that feeds a queue, if it has one. */
  readonly sourceOf: (queue: string) => string | undefined;
}

/** Creates a client's parts. It does not connect to the broker. */
export function createClientParts(transport: Transport, options: ResolvedOptions): ClientParts {
  const { clock, random, onEvent, queue, limits, maxAttempts } = options;
  const hub = new EventHub(onEvent, clock);
  const emit = (event: BabelQueueEvent): void => hub.emit(event);
  const sourceOf = (name: string): string | undefined => transport.forCompanion?.sourceOf?.(name);
  const router = new Router(options.retry);
  const deadlines = new Deadlines(clock);
  const connection = new Connection(transport, clock, random, hub);
  const companion = options.companion
    ? companionSlot(options.companion, {
      linkVersion: LINK_VERSION,
      transport,
      clock,
      closing: connection.closing,
      storesCauses: options.deadLetterStack,
      emit,
      connect: (signal) => connection.ready(signal),
    })
    : undefined;
  const shared = { transport, connection, clock, companion, hub, router };
  const publisher = new Publisher({ ...shared, deadlines, queue, limits });
  const runner: HandlerRunner = {
    maxAttempts,
    plugins: [],
    layers: [],
    checks: [],
    replayChecks: [],
    subscriptions: [],
    publish: publisher.publish.bind(publisher),
    emit,
    limits,
    copyFor: (name) => transport.forCompanion?.copyFor?.(name),
  };
  // A link that is still loading uses the store of the transport itself.
  const transportName = companion?.link?.leavesProcess ? undefined : transport.name;
  const pool = new WorkerPool({
    ...shared,
    // With a companion, workers subscribe through its link, for features such as fair queues.
    transport: companion === undefined ? transport : {
      policy: transport.policy,
      subscribe: async (name, subscribeOptions) =>
        await (await companion.ready).subscribe(name, subscribeOptions),
    },
    options,
    warned: new Set(),
    staysInPlace: (name) => transport.forCompanion?.staysInPlace?.(name) === true,
    sourceOf,
    countWaiting: async (name) => (await countQueue(shared, name)).ready,
    supportsFairOption: (name) => obstacleToFairness(transport, name) === undefined,
    runner,
  }, transportName);
  const schedules = new Map<string, ScheduleTarget>();
  return {
    ...shared,
    options,
    deadlines,
    publisher,
    runner,
    pool,
    schedules,
    emit,
    sourceOf,
  };
}
