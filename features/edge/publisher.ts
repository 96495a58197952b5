/**
 * A publish-only client, which keeps the worker's code out of the bundle.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { DEFAULT_LIMITS } from "../../core/limits.ts";
import { Deadlines } from "../../internal/util/deadlines.ts";
import {
  callable,
  checkOptions,
  duration,
  plainName,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import { sleep } from "../../internal/util/timeouts.ts";
import { EventHub } from "../../runtime/api/events.ts";
import type { MessageDefinition } from "../../runtime/api/message.ts";
import type { BabelQueueOptions } from "../../runtime/api/options.ts";
import { isBuiltInObserver, MARK_ROLE, type Plugin, toPlugin } from "../../runtime/api/plugin.ts";
import { type AddedPlugins, registerPlugin } from "../../runtime/api/repeated_plugins.ts";
import type {
  PublishItem,
  PublishOptions,
  SendOptions,
} from "../../runtime/api/publish_options.ts";
import { Connection } from "../../runtime/connection/connection.ts";
import { assertTransport } from "../../runtime/connection/transport_argument.ts";
import { Publisher } from "../../runtime/publish/publisher.ts";
import type { Transport } from "../../transports/kit/transport.ts";

/** Options of {@linkcode BabelPublisher}. Their meanings and defaults are as in `BabelQueue`. */
export type BabelPublisherOptions = Pick<
  BabelQueueOptions,
  "queue" | "onEvent" | "shutdownTimeoutMs"
>;

const CHECKS = { queue: plainName, onEvent: callable, shutdownTimeoutMs: duration(0) };

/**
 * A client that publishes like `BabelQueue`, with typed messages and plugins, on any transport. It
 * has no worker and no companion (the store that adds delays, schedules and jobs to a broker).
 *
 * Publishes that start in the same event-loop turn share requests to the broker, so await them
 * together with `Promise.all`.
 *
 * On Cloudflare Workers, create a client for each request. Requests can share a plugin if its
 * store's client can be shared. To respond before the broker confirms a publish, pass the promise
 * to `ctx.waitUntil`, and close the client when it settles. Your caller then does not learn of a
 * failure.
 *
 * @example Publish two messages
 * ```ts
 * import { memory } from "@bq/core";
 * import { BabelPublisher } from "@bq/core/edge";
 * import assert from "node:assert/strict";
 *
 * const publisher = new BabelPublisher(memory(), { queue: "orders" });
 * const message = "urn:babel:orders:created";
 * const ids = await publisher.publishMany([1042, 1043].map((id) => ({ message, data: { id } })));
 * await publisher.close();
 * assert.equal(ids.length, 2);
 * ```
 */
export class BabelPublisher implements AsyncDisposable {
  readonly #transportName: string;
  readonly #hub: EventHub;
  readonly #connection: Connection;
  readonly #deadlines: Deadlines = new Deadlines(systemClock);
  readonly #plugins: AddedPlugins = new Map();
  readonly #publisher: Publisher;
  readonly #shutdownTimeoutMs: number;
  #closing: Promise<void> | undefined;

  /**
   * Creates a publish-only client, which connects on the first publish. Without a companion, it
   * supports only the broker's native delays.
   *
   * @param transport The broker. `close` disconnects it.
   * @param options The default queue, the event listener and the shutdown timeout.
   * @throws {BabelQueueError} `invalid_option` for an invalid option.
   */
  constructor(transport: Transport, options: BabelPublisherOptions = {}) {
    assertTransport(transport);
    const { queue = "default", onEvent, shutdownTimeoutMs = 30_000 } = checkOptions(
      options,
      CHECKS,
    );
    this.#shutdownTimeoutMs = shutdownTimeoutMs;
    this.#transportName = transport.name;
    this.#hub = new EventHub(onEvent);
    this.#connection = new Connection(transport, systemClock, systemRandom, this.#hub);
    this.#publisher = new Publisher({
      transport,
      connection: this.#connection,
      clock: systemClock,
      deadlines: this.#deadlines,
      queue,
      hub: this.#hub,
      limits: DEFAULT_LIMITS,
      companion: undefined,
    });
  }

  /**
   * Publishes one message and waits for the broker's confirmation.
   *
   * @param message The URN, or a definition whose schema the data must satisfy.
   * @param data The payload, a JSON object.
   * @param options As for `BabelQueue.publish`.
   * @returns The message's `meta.id`.
   * @throws {BabelQueueError} as `BabelQueue.publish` does.
   */
  publish<Input = object>(
    message: string | MessageDefinition<Input, unknown>,
    data: NoInfer<Input>,
    options?: PublishOptions,
  ): Promise<string> {
    return this.#publisher.publish(message as MessageDefinition<unknown, unknown>, data, options);
  }

  /**
   * Publishes several messages. If one of them is invalid, none is sent.
   *
   * @param items Each message's URN or definition, with its payload.
   * @param options Timeout and signal for the whole call.
   * @returns The `meta.id` of each message.
   * @throws {PublishManyError} if some messages were not confirmed; `results` has each outcome.
   */
  publishMany<Input = object>(
    items: readonly PublishItem<Input>[],
    options?: SendOptions,
  ): Promise<string[]> {
    return this.#publisher.publishMany(items as readonly PublishItem<unknown>[], options);
  }

  /**
   * Adds a plugin. The plugin that is added first is the outermost.
   *
   * @param plugin A plugin with a `check`, `publish` or `event` hook. Handler hooks are ignored.
   * @returns This client.
   * @throws {BabelQueueError} `invalid_option` for a plugin that would have no effect here.
   */
  use(plugin: Plugin): this {
    const hooks = toPlugin(plugin);
    if (!hooks.check && !hooks.publish && !hooks.event && !(MARK_ROLE in hooks)) {
      refuseOption("plugin", hooks.name, "a plugin with a 'check', 'publish' or 'event' hook");
    }
    hooks.attach?.({ transport: this.#transportName, emit: (event) => this.#hub.emit(event) });
    // Adding a built-in plugin twice can do harm. The watcher is a plugin that detects it.
    const watcher = registerPlugin(hooks, this.#plugins, (event) => this.#hub.emit(event));
    if (watcher !== undefined) this.#publisher.use(watcher);
    if (hooks.event) {
      this.#hub.observe((event) => hooks.event!(event), isBuiltInObserver(hooks.event));
    }
    this.#publisher.use(hooks);
    return this;
  }

  /**
   * Waits up to five seconds for pending publishes and then disconnects, all within
   * `shutdownTimeoutMs`. Later calls wait for the first one.
   */
  close(): Promise<void> {
    return this.#closing ??= this.#close();
  }

  /** Calls `close`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #close(): Promise<void> {
    const deadlineMs = systemClock.elapsed() + this.#shutdownTimeoutMs;
    const pendingPublishes = this.#publisher.finish(this.#shutdownTimeoutMs);
    if (pendingPublishes) await pendingPublishes;
    const remainingMs = Math.max(0, deadlineMs - systemClock.elapsed());
    const closeController = new AbortController();
    const disconnection = this.#connection.close(closeController.signal, remainingMs);
    const closedInTime = await sleep(systemClock, remainingMs, disconnection);
    closeController.abort();
    this.#publisher.close();
    this.#deadlines.close();
    if (!closedInTime) this.#hub.emit({ level: "error", type: "shutdownTimedOut", unfinished: 0 });
    this.#hub.close();
    if (closedInTime) await disconnection; // Rethrows any failure, which `sleep` has ignored.
  }
}
