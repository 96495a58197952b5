/**
 * Checks data against the schemas of a provider.
 *
 * @module
 */

import { InvalidPayloadError } from "../../core/errors.ts";
import { type JsonSchema, validateSchema } from "./json_schema.ts";
import { lookUp, type SchemaProvider } from "./provider.ts";
import { uncheckedWarning } from "./unchecked.ts";

/** Most warnings that one {@linkcode Checker} gives. */
const MAX_WARNINGS = 1_000;

/** Checks data against the schemas of a provider, and warns once of the rules that it does not check. */
export class Checker {
  readonly #provider: SchemaProvider;
  readonly #warn: (message: string) => void;
  readonly #inspected: WeakSet<JsonSchema> = new WeakSet();
  /** A provider may make a new object each time. */
  readonly #warned: Set<string> = new Set();

  constructor(
    provider: SchemaProvider,
    warn: (message: string) => void = (text) => console.warn(text),
  ) {
    this.#provider = provider;
    this.#warn = warn;
  }

  /** Warns of a schema, unless it was seen before. */
  inspect(urn: string, schema: JsonSchema): void {
    if (this.#inspected.has(schema)) return;
    this.#inspected.add(schema);
    const warning = uncheckedWarning(schema, `'${urn}'`);
    if (warning === undefined || this.#warned.has(warning) || this.#warned.size >= MAX_WARNINGS) {
      return;
    }
    this.#warned.add(warning);
    this.#warn(warning);
  }

  /** The first violation, or `null`. */
  async check(urn: string, data: unknown): Promise<string | null> {
    const schema = await lookUp(this.#provider, urn);
    if (schema === undefined) return null;
    this.inspect(urn, schema);
    return validateSchema(schema, data);
  }
}

const checkers: WeakMap<SchemaProvider, Checker> = new WeakMap();

/**
 * Checks data against the schema of its URN. It warns once, on the console, of rules that are not checked.
 *
 * @param provider The schema provider.
 * @param urn The URN.
 * @param data The data.
 * @returns The first violation as `<path>: <reason>`, or `null`.
 */
// Contract: C287.
export async function check(
  provider: SchemaProvider,
  urn: string,
  data: unknown,
): Promise<string | null> {
  if (!checkers.has(provider)) checkers.set(provider, new Checker(provider));
  return await checkers.get(provider)!.check(urn, data);
}

/**
 * Checks data and throws the violation.
 *
 * @param provider The schema provider.
 * @param urn The URN.
 * @param data The data.
 * @throws {InvalidPayloadError} naming the first violation.
 */
export async function validate(
  provider: SchemaProvider,
  urn: string,
  data: unknown,
): Promise<void> {
  const violation = await check(provider, urn, data);
  if (violation !== null) throw new InvalidPayloadError(urn, violation);
}

/**
 * Wraps a handler that takes an envelope, so that its data is validated first.
 *
 * @param provider The schema provider.
 * @param handler The handler.
 * @returns A handler that throws {@linkcode InvalidPayloadError} for data that its schema refuses.
 */
export function wrap<E extends { readonly job: string; readonly data: unknown }, R>(
  provider: SchemaProvider,
  handler: (envelope: E) => R | Promise<R>,
): (envelope: E) => Promise<R> {
  return async (envelope) => {
    await validate(provider, envelope.job, envelope.data);
    return await handler(envelope);
  };
}
