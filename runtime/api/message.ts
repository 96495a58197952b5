/**
 * Typed messages. A _definition_ pairs a URN, the name of a message type, with a schema from any
 * library that implements Standard Schema. The schema gives publishers and handlers the payload's
 * type, and validates the payload at run time.
 *
 * @module
 */

import { MAX_NAME_LENGTH, truncateText } from "../../core/shorten.ts";
import { isBlank, trimAscii } from "../../core/blank.ts";
import { BabelQueueError, InvalidPayloadError } from "../../core/errors.ts";
import type { JsonObject } from "../../core/envelope.ts";
import { checkOptions, plainName } from "../../internal/util/option_checks.ts";

/** One violation that a Standard Schema reports. */
export interface StandardIssue {
  /** A description of the violation. */
  readonly message: string;
  /** The path from the root to the invalid value. */
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** The result of validating with a Standard Schema: the output value, or the violations. */
export type StandardResult<Output> =
  | { readonly value: Output; readonly issues?: undefined }
  | { readonly issues: readonly StandardIssue[] };

/** Version 1 of the Standard Schema interface, which zod, valibot, arktype and others implement. */
export interface StandardSchema<Input = unknown, Output = Input> {
  /** The properties that the standard defines. */
  readonly "~standard": {
    readonly version: 1;
    readonly vendor: string;
    readonly validate: (
      value: unknown,
    ) => StandardResult<Output> | Promise<StandardResult<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

/** A message type: its URN, and the schema that types its data for publishers and handlers. */
export interface MessageDefinition<Input = JsonObject, Output = Input> {
  /** The URN, which names the message type. */
  readonly urn: string;
  /** Validates the payload, and gives it its TypeScript type. */
  readonly schema: StandardSchema<Input, Output>;
  /** The queue that the message is published to, unless the call names another. */
  readonly queue?: string | undefined;
}

/**
 * The data that a handler of a message receives, as in `DataOf<typeof OrderCreated>`. Use it where
 * the handler's type is not inferred, as in a method.
 */
export type DataOf<Message extends { readonly schema: object }> = Message extends
  MessageDefinition<infer _Input, infer Output> ? Output : never;

/**
 * Defines a message type. `publish` sends the data as it was given, whereas a handler receives the
 * schema's output. The schema's transforms and defaults therefore take effect in the worker.
 *
 * @param urn The URN. It must not be blank or padded with whitespace, which publishing would trim.
 * @param schema Any Standard Schema, for example from zod, valibot or arktype.
 * @param options `queue` is the default queue for publishing. The handler still runs on any queue.
 * @returns The definition, for `publish` and `handle`.
 * @throws {BabelQueueError} `invalid_option` when the URN is blank or padded, or the schema is not
 *   a Standard Schema.
 *
 * @example Types follow from the schema
 * ```ts
 * import { BabelQueue, defineMessage, memory } from "@bq/core";
 * import { z } from "zod";
 * import assert from "node:assert/strict";
 *
 * const OrderCreated = defineMessage("urn:babel:orders:created", z.object({ order_id: z.number() }));
 *
 * const bq = new BabelQueue(memory());
 * const seen: number[] = [];
 * bq.handle(OrderCreated, (order) => {
 *   seen.push(order.order_id);
 * });
 * await bq.publish(OrderCreated, { order_id: 1042 });
 * await bq.consume();
 * await bq.close();
 * assert.deepEqual(seen, [1042]);
 * ```
 */
export function defineMessage<Input, Output>(
  urn: string,
  schema: StandardSchema<Input, Output>,
  options: {
    /** The default queue for publishing this message. Its handler still runs on any queue. */
    readonly queue?: string;
  } = {},
): MessageDefinition<Input, Output> {
  if (typeof urn !== "string" || isBlank(urn)) {
    throw new BabelQueueError("invalid_option", `Cannot define a message: its URN is blank`);
  }
  if (trimAscii(urn) !== urn) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot define message '${
        truncateText(urn, MAX_NAME_LENGTH)
      }': the URN must not begin or end with whitespace`,
    );
  }
  if (!isStandardSchema(schema)) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot define message '${
        truncateText(urn, MAX_NAME_LENGTH)
      }': the schema is not a Standard Schema`,
    );
  }
  return Object.freeze({ urn, schema, ...checkOptions(options, { queue: plainName }) });
}

/** Returns a definition's default queue, or undefined if it has none or is a plain URN. */
export function queueOf(message: unknown): string | undefined {
  const queue = (message as Partial<MessageDefinition> | undefined)?.queue;
  return typeof queue === "string" ? queue : undefined;
}

function isStandardSchema(schema: unknown): boolean {
  return typeof (schema as Partial<StandardSchema> | null | undefined)?.["~standard"]?.validate ===
    "function";
}

/** Returns true for a message definition, whether written by hand or created by `defineMessage`. */
export function isDefinition(message: unknown): message is MessageDefinition<unknown, unknown> {
  const { urn, schema } = (message ?? {}) as Partial<MessageDefinition>;
  return typeof urn === "string" && isStandardSchema(schema);
}

/**
 * Validates a payload against a definition's schema, and returns the schema's output.
 *
 * @throws {InvalidPayloadError} naming the first violation.
 */
export async function validate<Input, Output>(
  definition: MessageDefinition<Input, Output>,
  value: unknown,
): Promise<Output> {
  return outputOf(definition, await definition.schema["~standard"].validate(value));
}

/**
 * Returns the output of a schema's result.
 *
 * @throws {InvalidPayloadError} naming the first violation.
 */
export function outputOf<Input, Output>(
  definition: MessageDefinition<Input, Output>,
  result: StandardResult<Output>,
): Output {
  if (result && result.issues === undefined) return result.value;
  // A faulty schema may return no result at all, which counts as a rejection too.
  const firstIssue = result?.issues?.[0];
  throw new InvalidPayloadError(
    definition.urn,
    `${formatIssuePath(firstIssue)}: ${firstIssue?.message ?? "invalid"}`,
  );
}

/** Returns the keys that lead to an issue's value. */
export function pathOf(issue: StandardIssue | undefined): string[] {
  return Array.from(
    issue?.path ?? [],
    (segment) => String(typeof segment === "object" ? segment?.key : segment),
  );
}

function formatIssuePath(issue: StandardIssue | undefined): string {
  const segments = pathOf(issue);
  return segments.length === 0 ? "<root>" : segments.join(".");
}
