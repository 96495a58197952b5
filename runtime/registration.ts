/**
 * Adds handlers and plugins to a client, for `handle`, `handleBatch` and `use`. It passes each to
 * the parts that need it, and warns of mistakes that would otherwise go unnoticed.
 *
 * @module
 */

import { closedError } from "../transports/kit/rules.ts";
import type { ClientInternals } from "./api/internals.ts";
import { isDefinition, queueOf } from "./api/message.ts";
import { watchMiddlewareForMissingNext, watchPublishForMissingNext } from "./api/missing_next.ts";
import { isBuiltInObserver, type Middleware, type Plugin, toPlugin } from "./api/plugin.ts";
import { type AddedPlugins, registerPlugin } from "./api/repeated_plugins.ts";
import { warnIfDataReplaced } from "./api/replaced_data.ts";
import type { Router } from "./api/router.ts";
import type { ClientParts } from "./client_parts.ts";
import { addPlugin } from "./delivery/handler.ts";
import type { Lifecycle } from "./lifecycle.ts";

export class Registration {
  readonly #parts: ClientParts;
  readonly #lifecycle: Lifecycle;
  /** Records the plugins that should be added only once, in order to warn about duplicates. */
  readonly #addedPlugins: AddedPlugins = new Map();

  constructor(parts: ClientParts, lifecycle: Lifecycle) {
    this.#parts = parts;
    this.#lifecycle = lifecycle;
  }

  /** Registers a handler, and warns if its retry delay gets capped or its queue is not consumed. */
  addHandler(...args: Parameters<Router["add"]>): void {
    if (this.#lifecycle.isCloseRequested) {
      throw closedError("add a handler", "the client is closed");
    }
    const { router, pool, hub } = this.#parts;
    const [handled, , options] = args;
    const definition = isDefinition(handled) ? handled : undefined;
    // The router refuses a message that is neither a URN nor a definition.
    const handledUrn = definition?.urn ?? handled as string;
    pool.assertCanAdd({ urn: handledUrn, definition, queue: options?.queue });
    const { urn, retry: { baseMs = 0, maxMs: handlerMaxMs } = {} } = router.add(...args);
    const { maxMs: clientMaxMs } = this.#parts.options.retry;
    if (handlerMaxMs === undefined && clientMaxMs > 0 && baseMs > clientMaxMs) {
      const message = `the handler for '${urn}' has a retry.baseMs of ${baseMs}, but the ` +
        `client's retry.maxMs caps its delays at ${clientMaxMs} ms. To allow longer delays, ` +
        "give the handler its own retry.maxMs (0 means no cap)";
      hub.emit({ level: "warn", type: "warning", code: "delayCut", message });
    }
    // If the options or the definition name a queue, a `run` that is already in progress might not
    // be consuming that queue.
    if ((options.queue ?? queueOf(handled)) !== undefined) pool.warnOfUnreadQueues();
  }

  /** Adds a plugin or a middleware function as the innermost layer. */
  addPlugin(plugin: Plugin | Middleware, internals: ClientInternals): void {
    const { transport, runner, hub, publisher } = this.#parts;
    const { emit } = internals;
    let normalized = toPlugin(plugin);
    if (typeof plugin === "function") {
      // `watchMiddlewareForMissingNext` reports a forgotten `next()`. It inspects the parameters of
      // the user's function, so it must be the inner wrapper.
      const watched = watchMiddlewareForMissingNext(normalized, plugin);
      // `warnIfDataReplaced` reports a value that is passed to `next`.
      normalized = toPlugin(warnIfDataReplaced(watched, plugin.name, emit));
    }
    normalized.attach?.({ transport: transport.name, emit });
    // Adding a built-in plugin twice can do harm, as when `gdpr` encrypts a field twice. A repeated
    // plugin therefore gets an extra plugin in front of it, which detects the harm.
    const duplicateWatcher = registerPlugin(normalized, this.#addedPlugins, emit);
    if (duplicateWatcher !== undefined) this.addPlugin(duplicateWatcher, internals);
    addPlugin(runner, normalized, internals);
    if (normalized.event) {
      hub.observe((event) => normalized.event!(event), isBuiltInObserver(normalized.event));
    }
    publisher.use(watchPublishForMissingNext(normalized));
  }
}
