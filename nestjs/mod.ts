/**
 * A NestJS module that provides a `BabelQueue` client and runs its worker. At shutdown, running
 * handlers finish before any provider closes. It supports NestJS 10 to 12.
 *
 * @example A provider that handles a message
 * ```ts ignore
 * import { BabelQueueModule } from "@bq/nestjs";
 * import { redis } from "@bq/redis";
 *
 * // Add this to the `imports` of the root module, and mark methods of providers with `@Handle`.
 * BabelQueueModule.forRoot({
 *   transport: () => redis("redis://localhost:6379"),
 *   worker: { concurrency: 10 },
 * });
 * ```
 *
 * @module
 */

export { Handle, type HandlerDecorator } from "./handle.ts";
export { BabelQueueModule } from "./module.ts";
export type { BabelQueueModuleAsyncOptions, BabelQueueModuleOptions } from "./options.ts";
