/**
 * Builds NestJS applications for the tests. Decorators are applied by calls, because the tests also
 * run on platforms that do not compile Nest's decorator syntax.
 *
 * @module
 */

import "reflect-metadata";
import { type HandleOptions, memory, type MessageDefinition } from "@bq/core";
import { BabelQueueModule, type BabelQueueModuleOptions, Handle } from "@bq/nestjs";
import {
  type DynamicModule,
  type INestApplicationContext,
  type LoggerService,
  Module,
  type ModuleMetadata,
} from "@nestjs/common";
import { NestFactory } from "@nestjs/core";

/** Applies `@Handle(message, options)` to the method `run` of a class, and returns the class. */
export function handling<Class extends { prototype: object }>(
  message: string | MessageDefinition<never, unknown>,
  target: Class,
  options?: HandleOptions,
): Class {
  const descriptor = Object.getOwnPropertyDescriptor(target.prototype, "run")!;
  Handle(message, options)(target.prototype, "run", descriptor as never);
  return target;
}

/** Returns the module on the memory transport, with the queue "orders". */
export function queueModule(options: Partial<BabelQueueModuleOptions> = {}): DynamicModule {
  const defaults = { transport: () => memory(), queue: "orders", deadLetter: true };
  return BabelQueueModule.forRoot({ ...defaults, ...options });
}

/** Starts an application whose root module has this metadata. */
export function startApp(
  metadata: ModuleMetadata,
  logger: LoggerService | false = false,
): Promise<INestApplicationContext> {
  class App {}
  Module(metadata)(App);
  return NestFactory.createApplicationContext(App, { logger, abortOnError: false });
}

/** Creates an application like `startApp`, but does not call its `init`. */
export function createApp(metadata: ModuleMetadata): Promise<INestApplicationContext> {
  class App {}
  Module(metadata)(App);
  // Only an HTTP application is created without `init`. It never listens, so a stub can serve it.
  const doNothing = (): void => {};
  const methods = ["init", "initHttpServer", "getHttpServer", "patch", "close"];
  const adapter = Object.fromEntries(methods.map((name) => [name, doNothing]));
  return NestFactory.create(App, adapter as never, { logger: false, abortOnError: false });
}
