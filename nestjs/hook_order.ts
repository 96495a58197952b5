/**
 * Gets the first and the last call of each lifecycle hook of an application.
 *
 * Nest calls a hook on one module after another, sorted by the undocumented property `distance`.
 * Nest 10 destroys modules in the order of startup, and later versions in reverse. So an _edge_
 * module is placed at each end of that order, and whichever is called first is the first of all.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core";
import type { DynamicModule } from "@nestjs/common";
import { ModulesContainer } from "@nestjs/core";

/** What to do before or after the hooks of all other modules. */
export interface EdgeHooks {
  beforeInit(): void;
  afterBootstrap(): Promise<void>;
  beforeDestroy(): Promise<void>;
  afterShutdown(): Promise<void>;
}

class BabelQueueOuterEdge {}
class BabelQueueInnerEdge {}

/** A global module has the distance `Number.MAX_VALUE`, so only an infinite one is beyond it. */
const DISTANCES = [[BabelQueueOuterEdge, Infinity], [BabelQueueInnerEdge, -Infinity]] as const;

/** For each application, the edge that Nest calls first for each hook. */
const firstEdges: WeakMap<EdgeHooks, Map<string, unknown>> = new WeakMap();

/** Returns the two edge modules. They call the `EdgeHooks` of the global provider `token`. */
export function edgeModules(token: symbol): DynamicModule[] {
  return DISTANCES.map(([module, distance]) => ({
    module,
    providers: [{
      provide: "hooks",
      inject: [ModulesContainer, token],
      useFactory(modules: ModulesContainer, hooks: EdgeHooks): object {
        setDistance(modules, module, distance);
        return toNestHooks(hooks, module);
      },
    }],
  }));
}

function setDistance(modules: ModulesContainer, edge: unknown, distance: number): void {
  const module = [...modules.values()].find(({ metatype }) => metatype === edge);
  if (typeof module?.distance !== "number" || !Reflect.set(module, "distance", distance)) {
    throw new BabelQueueError(
      "unsupported",
      "Cannot start BabelQueueModule: this version of NestJS orders its hooks in an unknown way, " +
        "so providers might close under a running handler",
    );
  }
  // Since 12.8, Nest sorts by this property first, and raises it for global modules.
  if ("hooksPriority" in module) module.hooksPriority = distance;
}

function toNestHooks(hooks: EdgeHooks, edge: unknown): object {
  const edgesByHook = firstEdges.get(hooks) ?? new Map<string, unknown>();
  firstEdges.set(hooks, edgesByHook);
  // Counting calls would not do, because Nest 10 lets two shutdowns overlap.
  const isFirstEdge = (hook: string): boolean => {
    if (!edgesByHook.has(hook)) edgesByHook.set(hook, edge);
    return edgesByHook.get(hook) === edge;
  };
  return {
    onModuleInit: () => isFirstEdge("init") && hooks.beforeInit(),
    onApplicationBootstrap: () => isFirstEdge("bootstrap") || hooks.afterBootstrap(),
    onModuleDestroy: () => isFirstEdge("destroy") && hooks.beforeDestroy(),
    onApplicationShutdown: () => isFirstEdge("shutdown") || hooks.afterShutdown(),
  };
}
