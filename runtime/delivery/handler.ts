/**
 * Runs a handler inside its plugins. One such pass of a delivery is a _run_.
 *
 * Each plugin's middleware is a _layer_ that wraps the next. From the outside in, a run passes the
 * layers, the plugins' payload checks, the schema, and then the handler. Meanwhile it occupies one
 * of the worker's `concurrency` handler _slots_.
 *
 * A middleware is either _built in_ (part of this library) or the user's. That matters in three
 * ways:
 *
 * - Built-in middleware may free the slot early, unless user code is still running around it,
 *   because user code must see at most `concurrency` messages.
 * - Built-in middleware may end the run, for example to skip a duplicate. A rate limit can
 *   therefore postpone charging the run until it reaches user code.
 * - When a handler's transaction is rolled back after a conflict, an error asks the worker for a
 *   _rerun_, which uses no attempt. User code may swallow that error, so the error is thrown again
 *   when user code returns.
 *
 * @module
 */

import type { ActiveDelivery } from "./active_delivery.ts";
import type { BatchOwner, Reread } from "./batch_call.ts";
import { type ContextParts, type Handler, MessageContext, type Slot } from "../api/context.ts";
import { type Dispatch, envelopeFor } from "./examine.ts";
import { validateFittingIntegers } from "./fit_integers.ts";
import { metaForHandler, readForHandler } from "./long_integers.ts";
import type { ClientInternals, FinalFailureListener, PlainHandlerCheck } from "../api/internals.ts";
import { checkRegistryDelivery } from "../api/marks.ts";
import { type MessageDefinition, validate } from "../api/message.ts";
import { watchMiddlewareForMissingNext } from "../api/missing_next.ts";
import {
  activePlugins,
  isBuiltInMiddleware,
  type Middleware,
  type PayloadCheck,
  type Plugin,
  runLayers,
} from "../api/plugin.ts";
import type { Router } from "../api/router.ts";
import type { Mode } from "./mode.ts";
import type { Run } from "./run.ts";
import type { ChargePoint } from "./waits.ts";
import type { Subscription } from "../../transports/kit/transport.ts";

/** One plugin's middleware, which wraps every handler. */
interface HandlerLayer extends Pick<Plugin, "active"> {
  readonly handle: Middleware;
  /**
   * Set only for a built-in middleware with no user middleware around it. The value is the unbound
   * `handle`, by which the middleware identifies itself when it asks `isOutermost`.
   */
  readonly outerBuiltIn: Middleware | undefined;
}

/**
 * The plugins and settings that every handler of a client runs with. `addPlugin` appends to
 * `plugins`, but replaces the other arrays with copies, so that a run in progress is not affected.
 */
export interface HandlerRunner {
  /** All plugins, in the order in which they were added. */
  readonly plugins: Plugin[];
  /** The middleware around every handler, outermost first. */
  layers: readonly HandlerLayer[];
  /** The plugins' payload checks, which run after the layers. */
  checks: readonly PayloadCheck[];
  /** The plugins' wrappers for every subscription, outermost first. */
  subscriptions: readonly NonNullable<Plugin["subscription"]>[];
  /**
   * A header marks a message as a _replay_, one that an operator has sent again. The handler sees
   * `ctx.replay` only if all these checks accept it.
   */
  replayChecks: readonly ((ctx: MessageContext) => boolean | Promise<boolean>)[];
  /** Called before a message is dead-lettered or dropped, to store its failure first. */
  beforeEnd?: FinalFailureListener;
  /** Fails the attempt of a job whose handler does not track jobs. */
  beforePlainHandler?: PlainHandlerCheck;
  readonly publish: ContextParts["publish"];
  readonly emit: ContextParts["emit"];
  /** The client's `maxAttempts`, which a handler may override. */
  readonly maxAttempts: number;
  readonly limits: ContextParts["limits"];
  readonly copyFor: ContextParts["copyFor"];
}

interface RunEnvironment {
  readonly runner: HandlerRunner;
  readonly router: Router;
  readonly transportName?: string | undefined;
  readonly mode?: Pick<Mode, "isPushed">;
}

/** Adds a plugin to `runner`. Running handlers and open subscriptions keep their old plugins. */
export function addPlugin(runner: HandlerRunner, plugin: Plugin, client: ClientInternals): void {
  const { active: isActive, check, handle, replay: replayCheck, subscription } = plugin;
  runner.plugins.push(plugin);
  if (handle) {
    const isOuterBuiltIn = isBuiltInMiddleware(handle) &&
      runner.layers.every(({ outerBuiltIn }) => outerBuiltIn);
    const layer = {
      handle: isBuiltInMiddleware(handle)
        ? handle.bind(plugin)
        : guardUserMiddleware(watchMiddlewareForMissingNext(plugin, handle)),
      outerBuiltIn: isOuterBuiltIn ? handle : undefined,
      ...(isActive && { active: isActive.bind(plugin) }),
    };
    runner.layers = [...runner.layers, layer];
  }
  if (check) runner.checks = [...runner.checks, check.bind(plugin)];
  if (replayCheck) {
    runner.replayChecks = [...runner.replayChecks, (ctx) => replayCheck.call(plugin, ctx, client)];
  }
  if (subscription) runner.subscriptions = [...runner.subscriptions, subscription.bind(plugin)];
}

/**
 * Wraps a user's middleware, so that it neither leaks decrypted data in an error nor hides a rerun.
 */
function guardUserMiddleware(handle: Middleware): Middleware {
  return async (ctx, next) => {
    const run = (ctx as MessageContext)["~run"];
    run.outermostMiddleware ??= handle;
    try {
      return await handle(ctx, next);
    } catch (error) {
      // Errors, such as a failed commit's, must not quote values that the `gdpr` plugin has
      // decrypted. Redacting copies the error, so it is done only in the outermost user middleware,
      // where no user code can catch the error any more.
      throw run.outermostMiddleware === handle ? (ctx as MessageContext).redactError(error) : error;
    } finally {
      // The middleware may have swallowed a rerun request. Outer layers must not see a success.
      run.throwIfRerunRequested();
    }
  };
}

/** Wraps a transport's subscription in the plugins, and returns the one that the worker uses. */
export function wrapSubscription(
  { subscriptions }: HandlerRunner,
  subscription: Subscription,
  queue: string,
): Subscription {
  return subscriptions.reduceRight(
    (inner, wrap) => withInnerExtend(wrap(inner, queue), inner),
    subscription,
  );
}

/**
 * Gives a wrapper that lacks the optional `extend` the inner one, so that leases are still renewed.
 * The wrapper may be frozen or have private fields, so it is neither changed nor inherited from.
 */
function withInnerExtend(wrapper: Subscription, inner: Subscription): Subscription {
  if (wrapper.extend !== undefined || inner.extend === undefined) return wrapper;
  return {
    ...wrapper,
    maxConcurrentReceives: wrapper.maxConcurrentReceives,
    get receiveBatchSize() {
      return wrapper.receiveBatchSize;
    },
    receive: (max, waitMs) => wrapper.receive(max, waitMs),
    settle: (batch) => wrapper.settle(batch),
    extend: (delivery) => inner.extend!(delivery),
    close: (options) => wrapper.close(options),
  };
}

export function createContext(
  { runner, router, mode }: RunEnvironment,
  active: ActiveDelivery,
  run: Run,
  { route, body }: Pick<Dispatch, "route" | "body">,
  slot?: ContextParts["slot"],
): MessageContext {
  const { message, delivery } = active;
  const definition = route.definition ?? router.definitionOf(route.urn, delivery.queue);
  const parts: ContextParts = {
    message,
    delivery,
    // `placement` holds the keys that were computed when the message arrived. `ctx.key` is the
    // broker's key, unless the user's key function has computed another.
    computedKey: active.placement.hasComputedKey ? active.placement : undefined,
    // Warns if a key function has read a field that was still encrypted.
    checkKeys: active.placement.checkKeys,
    // A canonical body (laid out as this library writes it) has every field.
    traceIdIsNew: !message.canonical && body.missing.includes("trace_id"),
    attempt: active.eventFields().attempt,
    maxAttempts: message.maxAttempts ?? runner.maxAttempts,
    headers: delivery.headers,
    readEnvelope: () =>
      envelopeFor(body, message, metaForHandler(delivery.body, route.bigint, body)),
    data: body.data,
    extendedMeta: body.canonical ? undefined : body.meta,
    isPushed: mode?.isPushed,
    bigint: route.bigint,
    limits: runner.limits,
    copyFor: runner.copyFor,
    emit: runner.emit,
    errorRedactors: [],
    run,
    origin: { definition, plugins: runner.plugins },
    publish: runner.publish,
    slot,
    beforeMark: undefined,
    checkOutput: undefined,
  };
  // The copy lets the payload die young; see `renew_map.ts`.
  return new MessageContext({ ...parts });
}

/**
 * The controls that the worker gives to built-in middleware:
 *
 * - `leave` frees the slot before the run ends.
 * - `untimed` awaits a store while the handler's timeout is paused.
 * - `lastWrite` retries a write that follows a successful handler, such as the record that marks
 *   the message as processed.
 * - `turn` yields to the event loop if handlers have blocked it for too long.
 * - `waiting` shows the jobs that will start next.
 */
export type SlotControls = Omit<Slot, "isOutermost" | "hasUserMiddleware">;

/** What a run needs from the worker's `HandlerSlots`. */
export interface RunOwner extends Pick<BatchOwner, "yieldBeforeHandler"> {
  /** Charges a run to the rate limits, if that is due at `point`. Rejects if a limit refuses. */
  chargeRateLimits(active: ActiveDelivery, point: ChargePoint): Promise<void> | undefined;
}

/**
 * Runs the handler of one message inside the plugins, on validated data.
 *
 * @param slot The controls of the run's slot, if built-in middleware may use them.
 * @throws whatever the schema, a plugin or the handler throws.
 */
export function runHandler(
  env: RunEnvironment,
  active: ActiveDelivery,
  run: Run,
  dispatch: Dispatch,
  owner: RunOwner,
  slot: SlotControls | undefined,
): Promise<void> {
  // A route may have its own built-in middleware outside all plugins. A job's stores its result.
  const { definition, handler, around: routeMiddleware } = dispatch.route;
  const { runner, transportName } = env;
  const { checks, replayChecks } = runner;
  // Set for a batch handler: each message passes the layers alone, and then joins one shared call.
  const batchCall = run.call;
  let layers = activePlugins(runner.layers);
  const isRateLimited = active.placement.limitKeys !== undefined;
  if (isRateLimited) {
    layers = withStepBeforeUserCode(
      layers,
      () => run.hasEnded ? undefined : owner.chargeRateLimits(active, "atUserCode"),
    );
  }
  // Every layer from the first user middleware inwards has no `outerBuiltIn`, so the last decides.
  const hasUserMiddleware = layers.length > 0 && layers.at(-1)!.outerBuiltIn === undefined;
  // The payload cannot be recreated under a user middleware, whose changes cannot be repeated.
  const rereadPayload = batchCall && !hasUserMiddleware
    ? createRereader(active, run, dispatch, checks)
    : undefined;
  const ctx = createContext(
    env,
    active,
    run,
    dispatch,
    slot && {
      ...slot,
      hasUserMiddleware,
      // "Outermost" disregards built-in layers: it means that no user code is around it.
      isOutermost: (middleware) =>
        middleware === routeMiddleware ||
        layers.some(({ outerBuiltIn }) => outerBuiltIn === middleware),
    },
  );
  const validateAndHandle = async (innerCtx: MessageContext): Promise<void> => {
    const pendingJobCheck = routeMiddleware ? undefined : runner.beforePlainHandler?.(innerCtx);
    if (pendingJobCheck) await pendingJobCheck;
    for (const check of checks) await check(innerCtx.urn, innerCtx.data);
    const pendingMarkCheck = checks.length > 0 &&
      checkRegistryDelivery(innerCtx.urn, innerCtx.data, runner.plugins, transportName);
    if (pendingMarkCheck) await pendingMarkCheck;
    const data: unknown = definition === undefined
      ? innerCtx.data
      : await applySchema(definition, innerCtx.data, dispatch);
    const pendingOutputCheck = innerCtx["~checkOutput"](data);
    if (pendingOutputCheck) await pendingOutputCheck;
    const pendingCharge = isRateLimited && !run.hasEnded &&
      owner.chargeRateLimits(active, "atHandler");
    if (pendingCharge) await pendingCharge;
    // A plugin, a schema or a rate limit may resume many messages at once. Their handlers would
    // run back to back and starve timers and I/O, so yield to the event loop when that is due.
    const pendingYield = batchCall ? undefined : owner.yieldBeforeHandler(active, run);
    if (pendingYield) await pendingYield;
    // If the run was aborted, for example by a timeout, the message is already settled or lost.
    if (run.reason) throw run.reason;
    try {
      const call = batchCall
        ? batchCall.join(active, data, innerCtx, rereadPayload)
        : (handler as Handler<unknown>)(data, innerCtx);
      run.permits?.holdDuring(call);
      await call;
    } finally {
      run.throwIfRerunRequested();
    }
  };
  const runAll = (outerCtx: MessageContext): Promise<void> => {
    const runPlugins = (): Promise<void> => runThroughLayers(layers, outerCtx, validateAndHandle);
    // The route's middleware is built in, so it needs none of the checks of `runLayers`.
    return routeMiddleware ? routeMiddleware(outerCtx, runPlugins) as Promise<void> : runPlugins();
  };
  if (replayChecks.length === 0 || !ctx.replay) return runAll(ctx);
  return Promise.all(replayChecks.map(async (check) => await check(ctx))).then((verdicts) =>
    runAll(verdicts.every(Boolean) ? ctx : ctx.withoutReplay())
  );
}

/** Validates a handler's payload, and returns the schema's output. */
function applySchema(
  definition: MessageDefinition<unknown, unknown>,
  payload: unknown,
  { route, body }: Dispatch,
): Promise<unknown> {
  // A payload that a plugin has replaced, as by decrypting it, may have gained long integers.
  const mayNeedFitting = route.bigint === undefined &&
    (payload !== body.data || body.inexactIntegers);
  return (mayNeedFitting ? validateFittingIntegers : validate)(definition, payload);
}

/**
 * Returns a function that decodes, checks and validates the payload again. If a batch handler
 * changes its data and then throws, an item that is retried alone needs the original. A snapshot
 * taken in advance would slow down every batch.
 */
function createRereader(
  { delivery, message }: ActiveDelivery,
  run: Run,
  dispatch: Dispatch,
  checks: readonly PayloadCheck[],
): Reread {
  const { bigint, definition } = dispatch.route;
  return async () => {
    const payload = run.plaintext ?? readForHandler(delivery.body, bigint).data;
    for (const check of checks) await check(message.urn, payload);
    return {
      payload,
      data: definition ? await applySchema(definition, payload, dispatch) : payload,
    };
  };
}

/** Returns the layers with `step` in front of the first user middleware, if there is one. */
function withStepBeforeUserCode(
  layers: HandlerRunner["layers"],
  step: () => Promise<void> | undefined,
): HandlerRunner["layers"] {
  const firstUserIndex = layers.findIndex(({ outerBuiltIn }) => !outerBuiltIn);
  if (firstUserIndex < 0) return layers;
  const userMiddleware = layers[firstUserIndex]!.handle;
  const handle: Middleware = (ctx, next) =>
    step()?.then(() => userMiddleware(ctx, next)) ?? userMiddleware(ctx, next);
  return layers.with(firstUserIndex, { handle, outerBuiltIn: undefined });
}

/**
 * Calls the layers in order, with `handler` innermost. A layer may pass new data inwards, which
 * creates a new context.
 */
function runThroughLayers(
  layers: HandlerRunner["layers"],
  ctx: MessageContext,
  handler: (ctx: MessageContext) => Promise<void>,
): Promise<void> {
  if (layers.length === 0) return handler(ctx);
  const redactingLayers = layers.map(
    ({ handle }) => (innerCtx: MessageContext, next: () => Promise<void>) =>
      innerCtx.withRedactedErrors(() => handle(innerCtx, next)),
  );
  const redactingHandler = (innerCtx: MessageContext): Promise<void> =>
    innerCtx.withRedactedErrors(() => handler(innerCtx)) as Promise<void>;
  return runLayers(
    redactingLayers,
    ctx,
    (innerCtx, data: unknown) => innerCtx.with(data),
    redactingHandler,
    // The number of outer built-in layers, which are trusted to await `next`.
    layers.findLastIndex(({ outerBuiltIn }) => outerBuiltIn) + 1,
  ) as Promise<void>;
}
