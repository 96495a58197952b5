/**
 * Defines `BabelQueueModule`, which connects the client, the handlers and the worker to the
 * lifecycle of a NestJS application. It uses no decorator syntax, so that any compiler accepts it.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import type { DynamicModule, Provider } from "@nestjs/common";
import { ModuleRef, ModulesContainer } from "@nestjs/core";
import { registerHandlers } from "./discovery.ts";
import { refuse } from "./errors.ts";
import { type EdgeHooks, edgeModules } from "./hook_order.ts";
import {
  type BabelQueueModuleAsyncOptions,
  type BabelQueueModuleOptions,
  CONFIGURE,
  createClient,
} from "./options.ts";
import { NestWorker } from "./worker.ts";

const OPTIONS: unique symbol = Symbol("BabelQueueModuleOptions");
const LIFECYCLE: unique symbol = Symbol("BabelQueueLifecycle");

/** The hooks of one application, which also create its client unless a test has replaced that. */
interface Lifecycle extends EdgeHooks {
  createOwnClient(options: BabelQueueModuleOptions): BabelQueue;
}

/**
 * A global module that provides a `BabelQueue`, registers the methods that `@Handle` has marked, and
 * runs a worker if the option `worker` is set. Import it once, in the root module.
 *
 * The worker starts after every `onApplicationBootstrap`. At shutdown, its handlers finish before
 * any `onModuleDestroy`, and the client closes after the last `onApplicationShutdown`. Call
 * `app.enableShutdownHooks()`, so that SIGTERM begins that shutdown.
 *
 * @example Take the URL from another provider
 * ```ts ignore
 * import { BabelQueueModule } from "@bq/nestjs";
 * import { redis } from "@bq/redis";
 *
 * BabelQueueModule.forRootAsync({
 *   inject: ["REDIS_URL"],
 *   useFactory: (url: string) => ({ transport: () => redis(url), worker: true }),
 * });
 * ```
 */
export class BabelQueueModule {
  /**
   * Configures the module. A mistake in the options or in a handler fails the startup.
   *
   * @param options The transport, the worker, and any option of the client.
   * @returns The module, for `imports`.
   */
  static forRoot(options: BabelQueueModuleOptions): DynamicModule {
    return BabelQueueModule.forRootAsync({ useFactory: () => options });
  }

  /**
   * Like `forRoot`, with options that depend on other providers.
   *
   * @param options The factory of the options, and what it needs.
   * @returns The module, for `imports`.
   * @throws {BabelQueueError} `invalid_option` if it has no `useFactory`, or an unknown option.
   */
  static forRootAsync(options: BabelQueueModuleAsyncOptions): DynamicModule {
    const { imports = [], inject = [], useFactory, ...others } = options ?? {};
    if (typeof useFactory !== "function" || Object.keys(others).length > 0) {
      refuse(CONFIGURE, "forRootAsync takes a function 'useFactory', and 'imports' and 'inject'");
    }
    const providers: Provider[] = [
      { provide: OPTIONS, inject, useFactory },
      {
        provide: BabelQueue,
        inject: [OPTIONS, LIFECYCLE],
        useFactory: (moduleOptions: BabelQueueModuleOptions, lifecycle: Lifecycle) =>
          lifecycle.createOwnClient(moduleOptions),
      },
      { provide: LIFECYCLE, inject: [ModulesContainer, ModuleRef], useFactory: createLifecycle },
      // Nest 10 merges dynamic modules that look alike, which would hide a second import.
      { provide: "BabelQueueModuleId", useValue: crypto.randomUUID() },
    ];
    return {
      module: BabelQueueModule,
      global: true,
      imports: [...imports, ...edgeModules(LIFECYCLE)],
      providers,
      exports: [BabelQueue, LIFECYCLE],
    };
  }
}

/**
 * Creates the hooks of one application. They do not have the options or the client injected,
 * because request-scoped options would then make Nest skip the hooks without a word.
 */
function createLifecycle(modules: ModulesContainer, moduleRef: ModuleRef): Lifecycle {
  const [module, second] = [...modules.values()].filter(({ metatype }) =>
    metatype === BabelQueueModule
  );
  if (second !== undefined) {
    refuse(CONFIGURE, "it is imported twice; it is global, so import it only in the root module");
  }
  let ownClient: BabelQueue | undefined;
  let worker: NestWorker | undefined;
  let started: Promise<void> | undefined;
  return {
    createOwnClient: (options) => ownClient = createClient(options),
    beforeInit(): void {
      // The `init` of a Nest 10 microservice calls the startup hooks twice.
      if (worker !== undefined) return;
      if (!module!.getProviderByKey(BabelQueue).isDependencyTreeStatic()) {
        refuse(
          CONFIGURE,
          "'inject' lists a request-scoped provider, but all requests share a client",
        );
      }
      const bq: unknown = moduleRef.get(BabelQueue);
      // A test may have replaced the client with a stub, possibly one that inherits from the class.
      if (!(bq instanceof BabelQueue && Object.hasOwn(bq, "internals"))) return;
      registerHandlers(bq, modules);
      worker = new NestWorker(bq, moduleRef.get(OPTIONS));
    },
    afterBootstrap: async () => await (started ??= worker?.start()),
    beforeDestroy: async () => await worker?.drain(),
    // An application that is closed without `init` has no worker, but may have published. A client
    // that a test has supplied then stays open, because later tests may share it.
    afterShutdown: async () => await (worker ?? ownClient)?.close(),
  };
}
