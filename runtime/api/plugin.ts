/**
 * Plugins wrap publishes and handlers. The first plugin is the outermost.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import type { JsonObject } from "../../core/envelope.ts";
import type { HandlerContext } from "./context.ts";
import type { BabelQueueEvent } from "./events.ts";
import type { MessageDefinition } from "./message.ts";
import type { Subscription } from "../../transports/kit/transport.ts";

/** A message that is being published. The schema has accepted it, and nothing is sent yet. */
export interface PublishContext {
  /** The URN. */
  readonly urn: string;
  /** `meta.id` that the message will have. */
  readonly messageId: string;
  /** Queue to publish to. */
  readonly queue: string;
  /** The payload: a copy of the caller's data. To change it, pass new data to `next`. */
  readonly data: JsonObject;
  /** The trace id. */
  readonly traceId: string;
  /** Extension fields of `meta`. */
  readonly meta: Readonly<Record<string, unknown>>;
  /** The headers of the message. */
  readonly headers: Readonly<Record<string, string>>;
  /** The key, as in the publish options; undefined when there is none. */
  readonly key: string | Uint8Array | null | undefined;
  /** Wait before the first delivery, in milliseconds. */
  readonly delayMs: number;
  /** True after `next()` for the tick of a schedule that another instance has stored. It is neither a send nor an error. */
  readonly unsent?: boolean;
  /** Aborted when the publish has timed out or was cancelled, so that nothing more may be sent. */
  readonly signal: AbortSignal;
}

/** The definition that a message is published or handled with, and all plugins of its client. */
export interface PublishOrigin {
  readonly definition: MessageDefinition<unknown, unknown>;
  readonly plugins: readonly Plugin[];
}

/** The parts of a message that a plugin may change in a publish. */
export type PublishChange = Partial<
  Pick<PublishContext, "queue" | "data" | "traceId" | "meta" | "headers" | "key" | "delayMs">
>;

/**
 * A plugin wraps publishes, handlers or both. An omitted hook costs nothing.
 *
 * The order for a publish: the definition's schema, the codec, every `check`, every `publish`. The
 * order for a delivery: the codec, every `handle`, every `check`, the definition's schema, the
 * handler.
 */
// Contract: C269.
export interface Plugin {
  /** Name of the plugin in error messages. */
  readonly name: string;
  /**
   * Checks a payload while it is unencrypted: before all plugins on a publish, and after all of
   * them on a delivery. An error fails the publish or the delivery.
   *
   * @param urn The URN.
   * @param data The payload.
   */
  check?(urn: string, data: unknown): void | Promise<void>;
  /**
   * Wraps every publish, including `publishMany` and `ctx.publish`, but not `publishRaw`. An error
   * fails the publish.
   *
   * @param message The message, after the outer plugins.
   * @param next Continues with the given changes; resolves with `meta.id` when the broker has
   *   confirmed.
   * @returns `meta.id`, as `next` returned it.
   */
  publish?(
    message: PublishContext,
    next: (changed?: PublishChange) => Promise<string>,
  ): Promise<string>;
  /**
   * Wraps every handler and its schema. An error fails the delivery.
   *
   * @param ctx The context; its `data` comes from the outer plugins.
   * @param next Continues, with other data if you pass some. It resolves when the handler returns,
   *   and rejects with the handler's error.
   */
  handle?(ctx: HandlerContext, next: (data?: unknown) => Promise<void>): unknown;
  /**
   * Decides if the replay marker of a delivery is trusted. It runs before every `handle`, and only
   * for a delivery with a marker. An error fails the delivery.
   *
   * @param ctx The context, with the marker in its headers.
   * @param client Clock and events of the client.
   * @returns False hides the marker from plugins and handler, so that effects run.
   */
  replay?(
    ctx: HandlerContext,
    client: { readonly clock: Clock; emit(event: BabelQueueEvent): void },
  ): boolean | Promise<boolean>;
  /**
   * Wraps the subscription of a queue, and so every receive and every settlement. Called once for
   * each subscription, when the worker subscribes.
   *
   * @param subscription The transport's subscription, wrapped by the inner plugins.
   * @param queue The queue.
   * @returns A subscription that calls that one, in the same tick and with the same deliveries.
   *   Its `receive` must wait before it returns `[]`, because the worker calls it again at once.
   */
  subscription?(subscription: Subscription, queue: string): Subscription;
  /**
   * Receives every event of the client. Its errors are ignored.
   *
   * @param event The event.
   */
  event?(event: BabelQueueEvent): void;
  /**
   * Called before each publish and each handler. `false` skips the plugin's `publish` and `handle`.
   */
  active?(): boolean;
  /**
   * Called by `use`, once for each client that gets the plugin.
   *
   * @param client The name of its transport, and the function that emits an event on it.
   */
  attach?(client: { readonly transport: string; emit(event: BabelQueueEvent): void }): void;
}

/** The `check` of a plugin. */
export type PayloadCheck = NonNullable<Plugin["check"]>;

/** A function that wraps every handler: a plugin with only `handle`. */
export type Middleware = NonNullable<Plugin["handle"]>;

/**
 * Checks what is given to `use`. A function is a plugin with `handle` alone.
 *
 * @param given A plugin or a function.
 * @returns The plugin.
 * @throws {BabelQueueError} `invalid_option` when it is neither.
 */
export function pluginOf(given: Plugin | Middleware): Plugin {
  if (typeof given === "function") return { name: given.name || "function", handle: given };
  if (isPlugin(given)) return given;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use a plugin: it must be a function, or an object with a name and 'check', 'publish', 'handle', 'replay', 'subscription' or 'event'",
  );
}

/** Returns true for an object with a name and at least one hook. */
export function isPlugin(given: unknown): boolean {
  const { name, check, publish, handle, replay, subscription, event, active } =
    (given ?? {}) as Partial<
      Plugin
    >;
  const sides = [check, publish, handle, replay, subscription, event].filter((side) =>
    side !== undefined
  );
  const works = sides.length > 0 &&
    [...sides, active ?? pluginOf].every(isFunction);
  return typeof name === "string" && name !== "" && works;
}

function isFunction(value: unknown): boolean {
  return typeof value === "function";
}

/**
 * Leaves out the plugins that say that they have nothing to do.
 *
 * @param plugins Plugins, or parts of them.
 * @returns The others.
 */
export function activeOf<Part extends Pick<Plugin, "active">>(
  plugins: readonly Part[],
): readonly Part[] {
  if (plugins.length === 0) return plugins;
  const idle = plugins.some((plugin) => plugin.active?.() === false);
  return idle ? plugins.filter((plugin) => plugin.active?.() !== false) : plugins;
}

/** One layer. It gets the value of the outer layers and calls `next` once. */
export type Layer<Context, Changed, Result> = (
  context: Context,
  next: (...changed: [changed?: Changed]) => Promise<Result>,
) => unknown;

/**
 * Runs `last` inside layers, the first one outermost. A layer fails if it calls `next` twice or
 * after it has returned. The result waits for every layer that has started. An error from inside
 * counts unless the layer has awaited or chained the promise of `next`.
 *
 * @param layers The layers.
 * @param context What the first one is given.
 * @param derive Makes the context of what is inside from what a layer hands on.
 * @param last The innermost work.
 * @param builtInCount The number of outer layers that are known to await `next`.
 * @returns What the first layer returned.
 */
export function runLayers<Context, Changed, Result>(
  layers: readonly Layer<Context, Changed, Result>[],
  context: Context,
  derive: (context: Context, changed: Changed) => Context,
  last: (context: Context) => Promise<Result>,
  builtInCount: number = 0,
): Promise<unknown> {
  const step = async (index: number, outer: Context, changed: [Changed?]): Promise<unknown> => {
    const at = changed.length === 0 ? outer : derive(outer, changed[0]!);
    const layer = layers[index];
    if (layer === undefined) return await last(at);
    let inner: Promise<unknown> | undefined;
    let open = false;
    let ended = false;
    let misused: Error | undefined;
    let result: unknown;
    try {
      result = await layer(at, (...handed) => {
        if (inner || ended) {
          const when = inner ? "twice by one plugin" : "after its plugin had ended";
          misused = new Error(`next() was called ${when}`);
          return quiet(Promise.reject(misused));
        }
        open = true;
        inner = step(index + 1, at, handed);
        const close = (): boolean => open = false;
        inner.then(close, close);
        if (index >= builtInCount) WatchedPromise.watch(inner);
        return inner as Promise<Result>;
      });
    } finally {
      // From here on the message is on its way back, and nothing inside may see it any more.
      ended = true;
      // The message is not done with before all that was started for it has ended.
      if (open) await inner;
    }
    if (misused) throw misused;
    if (inner instanceof WatchedPromise && !inner.isSeen) await inner;
    return result;
  };
  return step(0, context, []);
}

/** Notes whether anybody waits for it. `await` bypasses `then`, but both read `constructor`. */
class WatchedPromise extends Promise<unknown> {
  declare isSeen?: boolean;

  /** Changes the promise in place, because a second one would settle a tick later. */
  static watch(promise: Promise<unknown>): void {
    // An application may have replaced the global class.
    if (promise instanceof Promise) Object.setPrototypeOf(promise, WatchedPromise.prototype);
  }

  override get ["constructor"](): PromiseConstructor {
    this.isSeen = true;
    return Promise;
  }
}

const OWN: unique symbol = /* @__PURE__ */ Symbol();

/** Marks a middleware of this library, which does not mind more than `concurrency` messages at a time. */
export function ownMiddleware(handle: Middleware): Middleware {
  return Object.assign(handle, { [OWN]: true });
}

/** Returns true for a result of {@linkcode ownMiddleware}. A wrapper around one is the user's. */
export function isBuiltInMiddleware(handle: Middleware): boolean {
  return OWN in handle;
}

/** A rejection that has no listener must not end the process. */
function quiet<T>(promise: Promise<T>): Promise<T> {
  promise.catch(() => {});
  return promise;
}

/**
 * Calls the hook `attach`. A plugin may use that name for a member of its own: a field, or a method that fails
 * because it asks its argument for something that a client does not have.
 */
export function attachPlugin(
  plugin: Plugin,
  client: Parameters<NonNullable<Plugin["attach"]>>[0],
): void {
  if (typeof plugin.attach !== "function") return;
  let missing: string | undefined;
  const watched = new Proxy(client, {
    get(target, name): unknown {
      if (!(name in target)) missing = String(name);
      return Reflect.get(target, name);
    },
  });
  const failed = (error: unknown): void => {
    if (missing === undefined || !(error instanceof TypeError)) throw error;
    const message = `use() calls 'attach' of the plugin '${plugin.name}' with a client, ` +
      `which has no '${missing}': rename the method if it is not that hook`;
    console.warn(`BabelQueue: ${message}`);
  };
  try {
    Promise.resolve(plugin.attach(watched)).catch(failed);
  } catch (error) {
    failed(error);
  }
}

/** Marks the `event` of a plugin of this library that only counts, and so gets each failed publish at once. */
export function ownObserver(event: NonNullable<Plugin["event"]>): NonNullable<Plugin["event"]> {
  return Object.assign(event, { [OWN]: true });
}

/** Returns true for a function that {@linkcode ownObserver} has marked. */
export function isOwnObserver(event: NonNullable<Plugin["event"]>): boolean {
  return OWN in event;
}
