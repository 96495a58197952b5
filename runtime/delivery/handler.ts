/**
 * Runs a handler inside its plug-ins.
 *
 * @module
 */

import type { ActiveDelivery } from "./active_delivery.ts";
import type { BatchOwner } from "./batch_call.ts";
import { type ContextParts, type Handler, MessageContext, type Slot } from "../api/context.ts";
import { type Dispatch, envelopeFor } from "./examine.ts";
import type { ClientInternals, EndListener } from "../api/internals.ts";
import { validate } from "../api/message.ts";
import {
  activeOf,
  isOwnMiddleware,
  type Middleware,
  type PayloadCheck,
  type Plugin,
  runLayers,
} from "../api/plugin.ts";
import type { Run } from "./run.ts";
import type { Payment } from "./waits.ts";
import type { Subscription } from "../../transports/kit/transport.ts";

/** A plug-in around the handlers. */
interface HandlerLayer extends Pick<Plugin, "active"> {
  readonly handle: Middleware;
  /** The middleware as it was given, if it and all those outside it are this library's. */
  readonly own: Middleware | undefined;
}

/** The settings that every handler of a client runs with. */
export interface HandlerRunner {
  /** The plug-ins around every handler. Replaced as a whole when one is added. */
  layers: readonly HandlerLayer[];
  /** The plug-ins that check every payload behind those. Replaced as a whole when one is added. */
  checks: readonly PayloadCheck[];
  /** The plug-ins around every subscription, the first one outermost. Replaced as a whole when one is added. */
  subscriptions: readonly NonNullable<Plugin["subscription"]>[];
  /** The plug-ins that decide if a replay marker counts. Replaced as a whole when one is added. */
  replayChecks: readonly ((ctx: MessageContext) => boolean | Promise<boolean>)[];
  /** As `ClientInternals.beforeEnd`. */
  beforeEnd?: EndListener;
  readonly publish: ContextParts["publish"];
  readonly emit: ContextParts["emit"];
  readonly limits: ContextParts["limits"];
}

/**
 * Adds a plug-in. Running handlers and open subscriptions keep their earlier plug-ins.
 *
 * @param runner Changed in place.
 * @param plugin The plug-in.
 * @param client The client that uses it.
 */
export function addPlugin(runner: HandlerRunner, plugin: Plugin, client: ClientInternals): void {
  const { active, check, handle, replay, subscription } = plugin;
  if (handle) {
    const isOwn = isOwnMiddleware(handle) && runner.layers.every(({ own }) => own);
    const layer = {
      handle: isOwnMiddleware(handle) ? handle.bind(plugin) : keepingRerun(handle.bind(plugin)),
      own: isOwn ? handle : undefined,
      ...(active && { active: active.bind(plugin) }),
    };
    runner.layers = [...runner.layers, layer];
  }
  if (check) runner.checks = [...runner.checks, check.bind(plugin)];
  if (replay) {
    runner.replayChecks = [...runner.replayChecks, (ctx) => replay.call(plugin, ctx, client)];
  }
  if (subscription) runner.subscriptions = [...runner.subscriptions, subscription.bind(plugin)];
}

/** Wraps a middleware of the user. */
function keepingRerun(handle: Middleware): Middleware {
  return async (ctx, next) => {
    const { runAbort: run } = ctx as MessageContext;
    run.outermostMiddleware ??= handle;
    try {
      return await handle(ctx, next);
    } catch (error) {
      // A middleware around `gdpr` can quote a decrypted value too, as when its commit fails.
      // Cleaning copies the error, so it waits until no middleware of the user can catch it.
      throw run.outermostMiddleware === handle ? (ctx as MessageContext).cleaned(error) : error;
    } finally {
      // It may have swallowed a request for a rerun. Those around it must not take that for a success.
      run.throwIfUndone?.();
    }
  };
}

/**
 * Puts the plug-ins around a subscription.
 *
 * @param runner The plug-ins.
 * @param subscription The transport's own.
 * @param queue Its queue.
 * @returns What the worker uses.
 */
export function insidePlugins(
  { subscriptions }: HandlerRunner,
  subscription: Subscription,
  queue: string,
): Subscription {
  return subscriptions.reduceRight((inner, around) => around(inner, queue), subscription);
}

/** Makes the context of a run. */
export function contextOf(
  runner: HandlerRunner,
  active: ActiveDelivery,
  run: Run,
  { route, body }: Pick<Dispatch, "route" | "body">,
  slot?: ContextParts["slot"],
): MessageContext {
  const { message } = active;
  return new MessageContext({
    message,
    delivery: active.delivery,
    taken: active.placement.keyIsTaken ? active.placement : undefined,
    checkKeys: active.placement.checkKeys,
    traceIdIsNew: !message.canonical && body.missing.includes("trace_id"),
    attempt: active.subject().attempt,
    headers: active.delivery.headers,
    readEnvelope: () => envelopeFor(body, message),
    data: body.data,
    bigint: route.bigint,
    limits: runner.limits,
    emit: runner.emit,
    cleaners: [],
    abort: run,
    publish: runner.publish,
    slot,
  });
}

/** The part of a slot that does not depend on the plug-ins. */
export type OwnSlot = Omit<Slot, "isOutermost" | "hasUserMiddleware">;

/** The handler slots, as one run sees them. */
export interface RunOwner extends Pick<BatchOwner, "turnFor"> {
  /** Pays for the start of a run under the rate limits, if that is due. The result rejects when a store refuses. */
  pay(active: ActiveDelivery, at: Payment): Promise<void> | undefined;
}

/**
 * Runs the handler of one message inside the plug-ins, on validated data.
 *
 * @param slot The handler slot, where a middleware of this library may leave it.
 * @throws whatever the schema, a plug-in or the handler throws.
 */
export function runHandler(
  runner: HandlerRunner,
  active: ActiveDelivery,
  run: Run,
  dispatch: Dispatch,
  slots: RunOwner,
  slot: OwnSlot | undefined,
): Promise<void> {
  const { definition, handler, around } = dispatch.route;
  const { checks, replayChecks } = runner;
  const { call } = run;
  const plugins = activeOf(runner.layers);
  let layers = around ? [{ handle: around, own: around }, ...plugins] : plugins;
  const isLimited = active.placement.limitKeys !== undefined;
  if (isLimited) {
    layers = beforeUserCode(
      layers,
      () => run.hasEnded ? undefined : slots.pay(active, "atUserCode"),
    );
  }
  const ctx = contextOf(
    runner,
    active,
    run,
    dispatch,
    slot && {
      leave: slot.leave,
      untimed: slot.untimed,
      lastWrite: slot.lastWrite,
      turn: slot.turn,
      hasUserMiddleware: layers.length > 0 && layers.at(-1)!.own === undefined,
      isOutermost: (from) => layers.some(({ own }) => own === from),
    },
  );
  const reach = async (at: MessageContext): Promise<void> => {
    for (const check of checks) await check(at.urn, at.data);
    const data: unknown = definition === undefined ? at.data : await validate(definition, at.data);
    const paying = isLimited && !run.hasEnded && slots.pay(active, "atHandler");
    if (paying) await paying;
    // A plug-in, a schema or a rate limit may let all its messages go on in the same turn.
    const turn = call ? undefined : slots.turnFor(active, run);
    if (turn) await turn;
    // A schema or a plug-in took too long: the message is settled or lost already.
    if (run.reason) throw run.reason;
    try {
      await (call ? call.join(active, data, at) : (handler as Handler<unknown>)(data, at));
    } finally {
      run.throwIfUndone();
    }
  };
  if (replayChecks.length === 0 || !ctx.replay) return runInside(layers, ctx, reach);
  return Promise.all(replayChecks.map(async (check) => await check(ctx))).then((answers) =>
    runInside(layers, answers.every(Boolean) ? ctx : ctx.withoutReplay(), reach)
  );
}

/** Returns the layers with a step in front of the first middleware of the user, if there is one. */
function beforeUserCode(
  layers: HandlerRunner["layers"],
  step: () => Promise<void> | undefined,
): HandlerRunner["layers"] {
  const at = layers.findIndex(({ own }) => !own);
  if (at < 0) return layers;
  const inner = layers[at]!.handle;
  const handle: Middleware = (ctx, next) =>
    step()?.then(() => inner(ctx, next)) ?? inner(ctx, next);
  return layers.with(at, { handle, own: undefined });
}

function runInside(
  layers: HandlerRunner["layers"],
  ctx: MessageContext,
  run: (ctx: MessageContext) => Promise<void>,
): Promise<void> {
  if (layers.length === 0) return run(ctx);
  const handles = layers.map(({ handle }) => (at: MessageContext, next: () => Promise<void>) =>
    at.cleaning(() => handle(at, next))
  );
  const last = (at: MessageContext): Promise<void> => at.cleaning(() => run(at)) as Promise<void>;
  return runLayers(handles, ctx, (at, data: unknown) => at.with(data), last) as Promise<void>;
}
