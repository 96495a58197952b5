/**
 * A client that only publishes, so that a bundle carries no worker.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { Deadlines } from "../../internal/util/deadlines.ts";
import {
  callable,
  checkOptions,
  duration,
  plainName,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import { sleep } from "../../internal/util/time_outs.ts";
import { EventHub } from "../../runtime/api/events.ts";
import type { MessageDefinition } from "../../runtime/api/message.ts";
import type { BabelQueueOptions } from "../../runtime/api/options.ts";
import { attachPlugin, isOwnObserver, type Plugin, pluginOf } from "../../runtime/api/plugin.ts";
import { type AddedPlugins, watcherFor } from "../../runtime/api/repeated_plugins.ts";
import type {
  PublishItem,
  PublishOptions,
  SendOptions,
} from "../../runtime/api/publish_options.ts";
import { Connection } from "../../runtime/connection/connection.ts";
import { assertTransport } from "../../runtime/connection/transport_argument.ts";
import { Publisher } from "../../runtime/publish/publisher.ts";
import type { Transport } from "../../transports/kit/transport.ts";

/** The options of a {@linkcode BabelPublisher}. They have the same meaning and defaults as for `BabelQueue`. */
export type BabelPublisherOptions = Pick<
  BabelQueueOptions,
  "queue" | "onEvent" | "shutdownTimeoutMs"
>;

const CHECKS = { queue: plainName, onEvent: callable, shutdownTimeoutMs: duration(0) };

/**
 * Publishes as `BabelQueue` does, with typed messages and plugins, on any transport. It has no worker and no companion.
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
   * Creates a client that only publishes, for a small bundle. It connects at the first publish. It
   * has no companion, so it offers only the delays of the broker.
   *
   * @param transport The broker. `close` disconnects it.
   * @param options The options that differ from the defaults.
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
      companion: undefined,
    });
  }

  /**
   * Publishes one message and waits for the broker's confirmation.
   *
   * @param message The URN, or a definition whose schema the data must satisfy.
   * @param data The payload, a JSON object.
   * @param options As for `BabelQueue.publish`.
   * @returns `meta.id` of the message.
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
   * @param items The messages.
   * @param options Timeout and signal for the whole call.
   * @returns `meta.id` of each.
   * @throws {PublishManyError} when some were not confirmed; `results` has the result of each
   *   message.
   */
  publishMany<Input = object>(
    items: readonly PublishItem<Input>[],
    options?: SendOptions,
  ): Promise<string[]> {
    return this.#publisher.publishMany(items as readonly PublishItem<unknown>[], options);
  }

  /**
   * Adds a plugin. The first one is the outermost.
   *
   * @param plugin A plugin with `check`, `publish` or `event`. Its hooks for handlers are not used.
   * @returns This client.
   * @throws {BabelQueueError} `invalid_option` for a plugin that would have no effect here.
   */
  use(plugin: Plugin): this {
    const added = pluginOf(plugin);
    if (!added.check && !added.publish && !added.event) {
      refuseOption("plugin", added.name, "one with 'check', 'publish' or 'event'");
    }
    attachPlugin(added, { transport: this.#transportName, emit: (event) => this.#hub.emit(event) });
    const watcher = watcherFor(added, this.#plugins, (event) => this.#hub.emit(event));
    if (watcher !== undefined) this.#publisher.use(watcher);
    if (added.event) this.#hub.observe((event) => added.event!(event), isOwnObserver(added.event));
    this.#publisher.use(added);
    return this;
  }

  /** Gives the publishes under way up to five seconds, and disconnects, within `shutdownTimeoutMs`. Further calls wait for the first. */
  close(): Promise<void> {
    return this.#closing ??= this.#close();
  }

  /** Calls `close`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #close(): Promise<void> {
    const endsAtMs = systemClock.elapsed() + this.#shutdownTimeoutMs;
    const finishing = this.#publisher.finish(this.#shutdownTimeoutMs);
    if (finishing) await finishing;
    const ms = Math.max(0, endsAtMs - systemClock.elapsed());
    const abort = new AbortController();
    const closing = this.#connection.close(abort.signal, ms);
    const inTime = await sleep(systemClock, ms, closing);
    abort.abort();
    this.#publisher.close();
    this.#deadlines.close();
    if (!inTime) this.#hub.emit({ level: "error", type: "shutdownTimedOut", unfinished: 0 });
    this.#hub.close();
    if (inTime) await closing;
  }
}
