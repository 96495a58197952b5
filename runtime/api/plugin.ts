/**
 * The plugin interface, and the code that runs plugins around a publish or a handler.
 *
 * Each plugin's hook is a _layer_ that wraps the next. The plugin added first is the outermost.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import type { JsonObject } from "../../core/envelope.ts";
import type { HandlerContext } from "./context.ts";
import type { BabelQueueEvent } from "./events.ts";
import type { Subscription } from "../../transports/kit/transport.ts";

/** A message that is being published. It has passed its schema, and has not been sent yet. */
export interface PublishContext {
  /** The message's type, as a URN. */
  readonly urn: string;
  /** The `meta.id` that the message will have. */
  readonly messageId: string;
  /** Queue to publish to. */
  readonly queue: string;
  /**
   * A validated JSON copy of the caller's payload, in which a `Date` has become a string. To change
   * the payload, pass new data to `next`. Changes to this copy are published too.
   */
  readonly data: JsonObject;
  /** The `trace_id` that the message will have. */
  readonly traceId: string;
  /** Extension fields of `meta`. */
  readonly meta: Readonly<Record<string, unknown>>;
  /** The message's headers. */
  readonly headers: Readonly<Record<string, string>>;
  /** The key, as in the publish options; undefined when there is none. */
  readonly key: string | Uint8Array | null | undefined;
  /** Delay before the first delivery, in milliseconds. */
  readonly delayMs: number;
  /**
   * True after `next()` if the message is a job that already exists, or a schedule's occurrence
   * (tick) that another instance has stored. Such a publish has sent nothing, but has not failed.
   */
  readonly unsent?: boolean;
  /** Aborted when the publish times out or is cancelled. Nothing may be sent after that. */
  readonly signal: AbortSignal;
}

/** The parts of a message that a plugin may change in a publish. */
export type PublishChange = Partial<
  Pick<PublishContext, "queue" | "data" | "traceId" | "meta" | "headers" | "key" | "delayMs">
>;

/**
 * A plugin wraps publishes, handlers or both. An omitted hook costs nothing.
 *
 * `use` never rejects or replaces a duplicate. Two `gdpr` plugins work if they mark different
 * fields, two `idempotent` plugins if they have separate stores, and two `otel` plugins if they
 * have separate tracers and meters or different `contract` options. A second `schema` plugin only
 * repeats the check.
 *
 * The hooks run in this order:
 *
 * - A publish runs the definition's schema, the codec, every `check`, and then every `publish`.
 * - A delivery runs the codec, every `handle`, every `check`, the definition's schema, and then
 *   the handler.
 */
// This order encrypts a payload after it is validated, and decrypts it before. Contract: C269.
export interface Plugin {
  /** Name of the plugin in error messages. */
  readonly name: string;
  /**
   * Checks a payload while it is unencrypted: before all plugins on a publish, and after all of
   * them on a delivery. An error fails the publish or the delivery.
   *
   * @param urn The message's type.
   * @param data The unencrypted payload.
   */
  check?(urn: string, data: unknown): void | Promise<void>;
  /**
   * Wraps every publish, including `publishMany` and `ctx.publish`, but not `publishRaw`. An error
   * fails the publish. If the hook throws before it calls `next`, nothing is sent, not even the
   * other messages of a `publishMany`. If it returns without calling `next`, the publish resolves
   * with the hook's result. The hook counts towards the publish timeout.
   *
   * @param message The message, as the outer plugins have changed it.
   * @param next Continues with the given changes, and resolves with `meta.id` when the broker has
   *   confirmed the message.
   * @returns `meta.id`, as `next` returned it.
   */
  publish?(
    message: PublishContext,
    next: (changed?: PublishChange) => Promise<string>,
  ): Promise<string>;
  /**
   * Wraps every handler and its schema. An error fails the delivery. So does an error of `next()`
   * that the hook neither awaits nor catches. If the hook passes other data to `next`, then
   * `ctx.envelope`, retries and dead letters keep the original payload.
   *
   * @param ctx The context; its `data` comes from the outer plugins.
   * @param next Continues, with different data if you pass any. It resolves when the handler
   *   returns, and rejects with the handler's error.
   */
  handle?(ctx: HandlerContext, next: (data?: unknown) => Promise<void>): unknown;
  /**
   * Decides whether to trust a delivery's replay marker, the header by which an operator asks the
   * handler to skip `ctx.effect`. It runs before every `handle`, and only for a delivery with a
   * marker. An error fails the delivery.
   *
   * @param ctx The context, with the marker in its headers.
   * @param client The client's clock, and the function that emits an event on it.
   * @returns False to hide the marker from the plugins and the handler, so that effects run.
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
   * @param queue The name of the subscribed queue.
   * @returns A wrapper that calls `subscription` in the same tick and with the same deliveries. Its
   *   `receive` must wait before it returns `[]`, because the worker calls it again immediately.
   *   If it has no `extend`, the worker uses that of `subscription`.
   */
  subscription?(subscription: Subscription, queue: string): Subscription;
  /**
   * Receives every event of the client. Errors that it throws are ignored.
   *
   * @param event The event that the client has emitted.
   */
  event?(event: BabelQueueEvent): void;
  /**
   * Called before each publish and each handler. Return false to skip `publish` and `handle`. A
   * plugin with this method may have a hook without a `next` parameter, as for a dry run.
   */
  active?(): boolean;
  /**
   * Called by `use`, once for each client that the plugin is added to.
   *
   * @param client The name of the client's transport, and a function that emits its events.
   */
  attach?(client: { readonly transport: string; emit(event: BabelQueueEvent): void }): void;
}

export type PayloadCheck = NonNullable<Plugin["check"]>;

/** A function that wraps every handler: a plugin with only `handle`. */
export type Middleware = NonNullable<Plugin["handle"]>;

/**
 * The key of a plugin's `MarkRole` (`marks.ts`). It is a global symbol, because the plugin can come
 * from another copy of this library.
 */
export const MARK_ROLE: unique symbol = /* @__PURE__ */ Symbol.for("@bq/core/marks");

const HOOKS = ["check", "publish", "handle", "replay", "subscription", "event"] as const;

/**
 * Validates the argument of `use`. A function becomes a plugin with only `handle`.
 *
 * @throws {BabelQueueError} `invalid_option` when it is neither a plugin nor a function.
 */
export function toPlugin(candidate: Plugin | Middleware): Plugin {
  if (typeof candidate === "function") {
    return { name: candidate.name || "function", handle: candidate };
  }
  if (isPlugin(candidate)) return candidate;
  const invalidMember = findInvalidMember(candidate ?? {});
  if (invalidMember !== undefined) {
    const reason = `its member '${invalidMember}' must be a function, or have another name`;
    throw new BabelQueueError("invalid_option", `Cannot use a plugin: ${reason}`);
  }
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use a plugin: it must be a function, or an object with a name and at least one hook " +
      "('check', 'publish', 'handle', 'replay', 'subscription' or 'event')",
  );
}

/** Returns true for an object with a name, and at least one hook or a role for marks. */
export function isPlugin(value: unknown): boolean {
  const plugin = (value ?? {}) as Partial<Plugin>;
  return typeof plugin.name === "string" && plugin.name !== "" &&
    (HOOKS.some((hook) => plugin[hook] !== undefined) || MARK_ROLE in plugin) &&
    findInvalidMember(plugin) === undefined;
}

/** Returns the name of a member that the client would call, but that is not a function. */
function findInvalidMember(plugin: Partial<Plugin>): string | undefined {
  return [...HOOKS, "active", "attach"].find((member) =>
    !["function", "undefined"].includes(typeof plugin[member as keyof Plugin])
  );
}

/** Filters out the plugins whose `active` returns false. It copies the array only if any does. */
export function activePlugins<Part extends Pick<Plugin, "active">>(
  plugins: readonly Part[],
): readonly Part[] {
  if (plugins.length === 0) return plugins;
  const hasInactive = plugins.some((plugin) => plugin.active?.() === false);
  return hasInactive ? plugins.filter((plugin) => plugin.active?.() !== false) : plugins;
}

/** A hook that wraps some work. It calls `next` once, optionally with a change to the context. */
export type Layer<Context, Changed, Result> = (
  context: Context,
  next: (...changed: [changed?: Changed]) => Promise<Result>,
) => unknown;

/**
 * Runs `innermost` inside `layers`, of which the first is the outermost. It guards against layers
 * that misuse `next`:
 *
 * - A layer fails if it calls `next` twice, or after it has returned.
 * - If a layer returns early, the result still waits for the inner layers that have started.
 * - If a layer neither awaits nor chains the promise of `next`, an inner error is still thrown.
 *
 * @param context The context for the first layer.
 * @param deriveContext Creates the inner context when a layer passes a change to `next`.
 * @param builtInCount How many of the outermost layers belong to this library. They are known to
 *   await `next`, so their promises need no watching.
 * @returns The first layer's result.
 */
export function runLayers<Context, Changed, Result>(
  layers: readonly Layer<Context, Changed, Result>[],
  context: Context,
  deriveContext: (context: Context, changed: Changed) => Context,
  innermost: (context: Context) => Promise<Result>,
  builtInCount: number = 0,
): Promise<unknown> {
  const runFromLayer = async (
    index: number,
    outerContext: Context,
    outerNextArgs: [Changed?],
  ): Promise<unknown> => {
    const layerContext = outerNextArgs.length === 0
      ? outerContext
      : deriveContext(outerContext, outerNextArgs[0]!);
    const layer = layers[index];
    if (layer === undefined) return await innermost(layerContext);
    let innerWork: Promise<unknown> | undefined;
    let isInnerPending = false;
    let hasLayerFinished = false;
    let misuseError: Error | undefined;
    let result: unknown;
    try {
      result = await layer(layerContext, (...nextArgs) => {
        if (innerWork || hasLayerFinished) {
          const misuse = innerWork ? "twice by one plugin" : "after its plugin had ended";
          misuseError = new Error(`next() was called ${misuse}`);
          return markHandled(Promise.reject(misuseError));
        }
        isInnerPending = true;
        innerWork = runFromLayer(index + 1, layerContext, nextArgs);
        const markSettled = (): boolean => isInnerPending = false;
        innerWork.then(markSettled, markSettled);
        if (index >= builtInCount) WatchedPromise.watch(innerWork);
        return innerWork as Promise<Result>;
      });
    } finally {
      // The layer has returned or thrown, so a late `next` must not start the inner layers.
      hasLayerFinished = true;
      // The message is not finished until all the work that was started for it has finished.
      if (isInnerPending) await innerWork;
    }
    if (misuseError) throw misuseError;
    // The layer ignored the promise of `next`, so it cannot have handled an error from inside.
    if (innerWork instanceof WatchedPromise && !innerWork.isSeen) await innerWork;
    return result;
  };
  return runFromLayer(0, context, []);
}

/**
 * A promise that records whether anything awaits or chains it. Overriding `then` would not do,
 * because `await` bypasses that method. But both `await` and `then` read `constructor`.
 */
class WatchedPromise extends Promise<unknown> {
  /** True once the promise has been awaited or chained. */
  declare isSeen?: boolean;

  /** Swaps the promise's prototype, because a wrapping promise would settle a tick later. */
  static watch(promise: Promise<unknown>): void {
    // If the application has replaced the global `Promise`, an async function's promise is not an
    // instance of it, and stays unwatched.
    if (promise instanceof Promise) Object.setPrototypeOf(promise, WatchedPromise.prototype);
  }

  override get ["constructor"](): PromiseConstructor {
    this.isSeen = true;
    return Promise;
  }
}

const BUILT_IN_TAG: unique symbol = /* @__PURE__ */ Symbol();

/**
 * Marks a middleware as part of this library. A built-in middleware can cope with more than
 * `concurrency` messages at a time, which the user's code may not.
 */
export function markBuiltInMiddleware(handle: Middleware): Middleware {
  return Object.assign(handle, { [BUILT_IN_TAG]: true });
}

/** Returns true if {@linkcode markBuiltInMiddleware} marked `handle`. A wrapper counts as the user's. */
export function isBuiltInMiddleware(handle: Middleware): boolean {
  return BUILT_IN_TAG in handle;
}

/** Keeps a rejection that nobody handles from crashing the process. */
function markHandled<T>(promise: Promise<T>): Promise<T> {
  promise.catch(() => {});
  return promise;
}

/**
 * Marks the `event` hook of a built-in plugin that only counts events. It receives each
 * `publishFailed` immediately, whereas that event is throttled for other listeners.
 */
export function markBuiltInObserver(
  hook: NonNullable<Plugin["event"]>,
): NonNullable<Plugin["event"]> {
  return Object.assign(hook, { [BUILT_IN_TAG]: true });
}

/** Returns true for a function that {@linkcode markBuiltInObserver} has marked. */
export function isBuiltInObserver(hook: NonNullable<Plugin["event"]>): boolean {
  return BUILT_IN_TAG in hook;
}
