/**
 * The decorator `@Handle`, which marks a method as a handler, and the lookup of such methods.
 *
 * Marks are kept on the class's prototype and not on the method, because other decorators replace
 * the method.
 *
 * @module
 */

import type { HandleOptions, HandlerContext, MessageDefinition } from "@bq/core";
import { refuse } from "./errors.ts";

/** A method that `@Handle` has marked, with the decorator's arguments. */
export interface HandlerMark {
  readonly method: string | symbol;
  readonly message: string | MessageDefinition<unknown, unknown>;
  readonly options: HandleOptions;
}

/** A decorator for a method that can be called with `Data` and a `HandlerContext`. */
// NestJS projects do not set `strictFunctionTypes`, so a plain constraint on the method would let
// it demand fields that the message does not have.
export interface HandlerDecorator<Data> {
  /** Marks the method. */
  <Method>(
    prototype: object,
    name: string | symbol,
    descriptor:
      & { readonly value?: Method }
      & (Method extends (data: infer First, ctx: infer Second) => unknown
        ? [Data, HandlerContext] extends [First, Second] ? unknown
        : { readonly "the method must accept": [data: Data, ctx: HandlerContext] }
        : { readonly "the method must accept": [data: Data, ctx: HandlerContext] }),
  ): void;
}

const MARKS: unique symbol = Symbol.for("@bq/nestjs/handlers");

/**
 * Marks a method of a provider or a controller as the handler of a message, like `bq.handle`. A
 * request-scoped or transient provider gets an instance for each message, whose `REQUEST` is the
 * handler's context. Guards, pipes and interceptors do not apply, so use a plugin instead.
 *
 * @param message A definition, whose schema the method must accept, or a URN, which has no type.
 * @param options The options of `bq.handle`. In `onFinalFailure`, `this` is the provider.
 * @returns The decorator.
 * @throws {BabelQueueError} `invalid_option` if it decorates anything but an instance method.
 *
 * @example Create the decorator for a method that takes `{ id: number }`
 * ```ts ignore
 * import { defineMessage } from "@bq/core";
 * import { Handle } from "@bq/nestjs";
 * import { z } from "zod";
 *
 * const Paid = defineMessage("urn:babel:orders:paid", z.object({ id: z.number() }));
 * // In a class, write this before the method, with an `@` in front.
 * Handle(Paid, { maxAttempts: 5 });
 * ```
 */
export function Handle<Input = never, Output = Input>(
  message: string | MessageDefinition<Input, Output>,
  options: HandleOptions = {},
): HandlerDecorator<Output> {
  return (prototype, method, descriptor) => {
    // A standard decorator receives the method and a context object.
    if (typeof method === "object") {
      refuse("apply @Handle", "set 'experimentalDecorators' in tsconfig.json, as NestJS requires");
    }
    if (typeof prototype === "function" || typeof descriptor?.value !== "function") {
      const { name } = typeof prototype === "function" ? prototype : prototype.constructor;
      refuse(`apply @Handle to ${name}.${String(method)}`, "it is not an instance method");
    }
    const marks = [...ownMarksOf(prototype), { method, message, options }];
    Object.defineProperty(prototype, MARKS, { value: marks, configurable: true });
  };
}

/** Returns a class's marks. If it marks an inherited method again, only its own marks count. */
export function marksOf(prototype: object | null | undefined): readonly HandlerMark[] {
  if (prototype === null || prototype === undefined) return [];
  const own = ownMarksOf(prototype);
  const inherited = marksOf(Object.getPrototypeOf(prototype));
  return [...own, ...inherited.filter(({ method }) => !own.some((mark) => mark.method === method))];
}

function ownMarksOf(prototype: object): readonly HandlerMark[] {
  return Object.getOwnPropertyDescriptor(prototype, MARKS)?.value ?? [];
}
