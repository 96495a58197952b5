/**
 * Finds the methods that `@Handle` has marked in an application's providers and controllers, and
 * registers them with the client.
 *
 * @module
 */

import { type BabelQueue, BabelQueueError, type HandlerContext } from "@bq/core";
import { ContextIdFactory, ModuleRef, type ModulesContainer } from "@nestjs/core";
import { refuse } from "./errors.ts";
import { type HandlerMark, marksOf } from "./handle.ts";
import { warnOfObservables } from "./observables.ts";

type NestModule = NonNullable<ReturnType<ModulesContainer["get"]>>;
/** Nest's record of a provider or a controller. */
type Wrapper = NonNullable<ReturnType<NestModule["providers"]["get"]>>;
type Instance = Record<string | symbol, (data: unknown, ctx: HandlerContext) => unknown>;

/** A provider or a controller that may have handlers. */
interface Owner {
  readonly prototype: object;
  /** Calls `work` with the instance that handles this message. */
  withInstance(ctx: HandlerContext, work: (instance: Instance) => unknown): unknown;
}

/** The metadata keys of the decorators that Nest applies only to its own kinds of handler. */
const ENHANCER_KEYS = {
  "@UseGuards": "__guards__",
  "@UseInterceptors": "__interceptors__",
  "@UsePipes": "__pipes__",
  "@UseFilters": "__exceptionFilters__",
} as const;

/**
 * Registers every marked method.
 *
 * @throws {BabelQueueError} for a handler that cannot be registered, naming its class and method.
 */
export function registerHandlers(bq: BabelQueue, modules: ModulesContainer): void {
  const labelsByUrn = new Map<string, string>();
  for (const owner of findOwners(modules)) {
    for (const mark of marksOf(owner.prototype)) {
      const label = `${owner.prototype.constructor.name}.${String(mark.method)}`;
      const urn = typeof mark.message === "string" ? mark.message : mark.message?.urn;
      assertNoEnhancers(owner.prototype, mark, label);
      try {
        register(bq, owner, mark, label);
      } catch (cause) {
        if (!(cause instanceof BabelQueueError)) throw cause;
        const rival = cause.code === "duplicate_handler" ? labelsByUrn.get(urn) : undefined;
        const hint = rival === label
          ? ". Is its class a provider of two modules?"
          : rival && `. The other handler is ${rival}`;
        const message = `Cannot register ${label}: ${cause.message}${hint ?? ""}`;
        throw new BabelQueueError(cause.code, message, { cause });
      }
      labelsByUrn.set(urn, label);
    }
  }
}

function* findOwners(modules: ModulesContainer): Iterable<Owner> {
  // An alias or a factory may provide an instance that another token provides too.
  const seenInstances = new Set<unknown>();
  for (const module of modules.values()) {
    for (const wrapper of [...module.providers.values(), ...module.controllers.values()]) {
      if (wrapper.isTransient || !wrapper.isDependencyTreeStatic()) {
        // The class of a factory's result is unknown until the factory runs.
        const prototype = wrapper.isFactory ? undefined : wrapper.metatype?.prototype;
        if (prototype) yield { prototype, withInstance: instancePerMessage(module, wrapper) };
        continue;
      }
      const { instance } = wrapper;
      if (typeof instance !== "object" || instance === null) continue;
      if (seenInstances.has(instance)) continue;
      seenInstances.add(instance);
      yield {
        prototype: Object.getPrototypeOf(instance),
        withInstance: (_ctx, work) => work(instance as Instance),
      };
    }
  }
}

function instancePerMessage(module: NestModule, { token }: Wrapper): Owner["withInstance"] {
  return async (ctx, work) => {
    const moduleRef = module.getProviderByKey<ModuleRef>(ModuleRef).instance;
    const contextId = ContextIdFactory.create();
    moduleRef.registerRequestByContextId(ctx, contextId);
    return await work(await moduleRef.resolve(token, contextId, { strict: true }));
  };
}

function register(bq: BabelQueue, owner: Owner, mark: HandlerMark, label: string): void {
  const { method, message, options } = mark;
  const checkResult = warnOfObservables(label);
  const hook = options?.onFinalFailure;
  const onFinalFailure = (error: unknown, ctx: HandlerContext): unknown =>
    owner.withInstance(ctx, (instance) => hook!.call(instance, error, ctx));
  bq.handle(
    message,
    (data: unknown, ctx: HandlerContext) =>
      checkResult(owner.withInstance(ctx, (instance) => instance[method]!(data, ctx))),
    typeof hook === "function" ? { ...options, onFinalFailure } : options,
  );
}

/** Refuses a guard or a similar decorator, because it would seem to protect the handler. */
function assertNoEnhancers(prototype: object, { method }: HandlerMark, label: string): void {
  // Nest loads `reflect-metadata`, which adds this method.
  const reflect = Reflect as unknown as { getMetadata(key: string, target: unknown): unknown };
  for (const [decorator, key] of Object.entries(ENHANCER_KEYS)) {
    // A controller may need the other three on its class for its routes.
    const classes = key === ENHANCER_KEYS["@UseGuards"] ? [prototype.constructor] : [];
    const targets = [(prototype as Instance)[method], ...classes];
    if (targets.every((target) => reflect.getMetadata(key, target) === undefined)) continue;
    refuse(
      `register ${label}`,
      `${decorator} does not apply to messages; use a plugin, or move the handler to a provider ` +
        "without that decorator",
    );
  }
}
