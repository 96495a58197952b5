/**
 * Validates a payload against the schema that a provider returns for its URN (message type).
 *
 * @module
 */

import { InvalidPayloadError } from "../../core/errors.ts";
import { containsMark } from "../../runtime/api/marks.ts";
import { type JsonSchema, validateSchema } from "./json_schema.ts";
import { hasMarks } from "./marks.ts";
import { fetchSchema, type SchemaProvider } from "./provider.ts";
import { uncheckedWarning } from "./unchecked.ts";

/** Maximum number of warnings from one {@linkcode Checker}, which keeps each text in memory. */
const MAX_WARNINGS = 1_000;

/** Validates payloads, and warns once per schema about rules that the validator ignores. */
export class Checker {
  /** Each URN's latest schema, if that marks a field for encryption. */
  readonly markedSchemas: Map<string, JsonSchema> = new Map();
  readonly #provider: SchemaProvider;
  readonly #warn: (message: string) => void;
  /** The schemas that were inspected, and whether each has a mark. */
  readonly #inspectedSchemas: WeakMap<JsonSchema, boolean> = new WeakMap();
  /** Deduplicates by text too, because a provider may return a new schema object on each call. */
  readonly #issuedWarnings: Set<string> = new Set();

  constructor(
    provider: SchemaProvider,
    warn: (message: string) => void = (text) => console.warn(text),
  ) {
    this.#provider = provider;
    this.#warn = warn;
  }

  /** Updates `markedSchemas`, and warns once about rules that the validator ignores. */
  inspect(urn: string, schema: JsonSchema): void {
    if (!this.#inspectedSchemas.has(schema)) {
      // The quick search also finds marks in unused definitions, which `hasMarks` ignores.
      this.#inspectedSchemas.set(schema, containsMark(schema) && hasMarks(schema));
      this.#warnOfUncheckedRules(urn, schema);
    }
    if (this.#inspectedSchemas.get(schema)) this.markedSchemas.set(urn, schema);
    else this.markedSchemas.delete(urn);
  }

  #warnOfUncheckedRules(urn: string, schema: JsonSchema): void {
    const warning = uncheckedWarning(schema, `'${urn}'`);
    if (
      warning === undefined || this.#issuedWarnings.has(warning) ||
      this.#issuedWarnings.size >= MAX_WARNINGS
    ) {
      return;
    }
    this.#issuedWarnings.add(warning);
    this.#warn(warning);
  }

  /** Returns the first violation, or `null` if the data is valid or the URN has no schema. */
  async check(urn: string, data: unknown): Promise<string | null> {
    const schema = await fetchSchema(this.#provider, urn);
    if (schema === undefined) {
      this.markedSchemas.delete(urn);
      return null;
    }
    this.inspect(urn, schema);
    return validateSchema(schema, data);
  }
}

const checkersByProvider: WeakMap<SchemaProvider, Checker> = new WeakMap();

/**
 * Checks data against the schema of its URN. If the schema has rules that the validator ignores, it
 * prints a warning to the console once.
 *
 * @param provider Looks up the schema.
 * @param urn The message's URN.
 * @param data The payload to check.
 * @returns The first violation as `<path>: <reason>`, or `null` if the data is valid or the URN has
 *   no schema.
 */
// The specification shared by all SDKs defines `check`, `validate` and `wrap`. Contract: C287.
export async function check(
  provider: SchemaProvider,
  urn: string,
  data: unknown,
): Promise<string | null> {
  if (!checkersByProvider.has(provider)) checkersByProvider.set(provider, new Checker(provider));
  return await checkersByProvider.get(provider)!.check(urn, data);
}

/**
 * Like {@linkcode check}, but throws if the data is invalid.
 *
 * @param provider Looks up the schema.
 * @param urn The message's URN.
 * @param data The payload to check.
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
 * @param provider Looks up the schema.
 * @param handler Called only with valid data.
 * @returns A handler that throws {@linkcode InvalidPayloadError} if the data violates its schema.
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
