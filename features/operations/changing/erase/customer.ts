/**
 * Validates the filter of an erasure, and decides whose a message is. The filter must be exact,
 * because an erasure keeps no copy of what it removes.
 *
 * @module
 */

import { BabelQueueError } from "../../../../core/errors.ts";
import { encodeUtf8 } from "../../../../core/text.ts";
import type { FilterTerm } from "../../filter/fields.ts";
import { findEncryptedPath } from "../../filter/match.ts";
import { parseFilter } from "../../filter/parse.ts";
import { compileTerm, type Condition, valuesAtPath } from "../../filter/term.ts";
import { digest, type ParsedMessage } from "../../model/message.ts";

/**
 * - `customer`: the message matches the filter, and names nobody else.
 * - `shared`: it matches, but the field is a list with other ids too.
 * - `other`: the field has only other ids.
 * - `unknown`: it lacks the field, or has a URN that the filter excludes.
 */
export type Owner = "customer" | "shared" | "other" | "unknown";

/** What one message has in the field of one `data.*` term. */
export interface FieldReading {
  readonly condition: Condition;
  readonly hasId: boolean;
  /** True if the field has a readable value that is not the customer's id. */
  readonly hasOtherId: boolean;
  /** Set if the field, or an object around it, looks encrypted. */
  readonly encryptedPath: string | undefined;
}

interface FieldIds {
  readonly field: string;
  readonly ids: readonly string[];
}

/** What a script produces if its variable for the id is not set. */
const MISSING_IDS = ["", "undefined", "null", "NaN"];

export class Customer {
  /** A digest of the filter, which marks the records of the customer's jobs during an erasure. */
  readonly tag: string;
  readonly fields: readonly Condition[];
  /** The fields for which the filter accepts several ids. */
  readonly idLists: readonly FieldIds[];
  readonly #urns: readonly Condition[];

  /** @throws {BabelQueueError} `invalid_option` if the filter could match several customers. */
  constructor(where: string) {
    const { terms } = parseFilter(where);
    terms.forEach(assertExact);
    const conditions = terms.map((term) => compileTerm(term, 0));
    this.fields = conditions.filter(({ term }) => term.field === "data");
    this.#urns = conditions.filter(({ term }) => term.field === "urn");
    if (this.fields.length === 0) throw refusal("it has no 'data.*' term");
    const termsByPath = Map.groupBy(
      this.fields.map(({ term }) => term),
      ({ path }) => JSON.stringify(path),
    );
    this.idLists = [...termsByPath.values()].map(commonIdsOf).filter(({ ids }) => ids.length > 1);
    const termTexts = terms.map(({ field, path, negated, values }) =>
      JSON.stringify([field, path, negated, values.toSorted()])
    );
    this.tag = digest([encodeUtf8(termTexts.sort().join())]);
  }

  /** False if the filter has no `urn:` term, or only excludes URNs. */
  get requiresUrn(): boolean {
    return this.#urns.some(({ term }) => !term.negated);
  }

  hasUrnOf(message: ParsedMessage): boolean {
    return this.#urns.every((urn) => urn.matchesIgnoringNegation(message) !== urn.term.negated);
  }

  readFields(message: ParsedMessage): FieldReading[] {
    const { data } = message;
    return this.fields.map((condition) => {
      const values = valuesAtPath(data ?? undefined, condition.term.path);
      const ids = values.filter(isPlainValue);
      const hasId = ids.some(condition.test);
      const encryptedPath = hasId ? undefined : findEncryptedPath(message, condition.term, values);
      const hasOtherId = encryptedPath === undefined && !ids.every(condition.test);
      return { condition, hasId, hasOtherId, encryptedPath };
    });
  }

  ownerOf(message: ParsedMessage, readings: readonly FieldReading[]): Owner {
    const hasOtherId = readings.some(({ hasOtherId }) => hasOtherId);
    if (readings.every(({ hasId }) => hasId) && this.hasUrnOf(message)) {
      return hasOtherId ? "shared" : "customer";
    }
    return hasOtherId ? "other" : "unknown";
  }
}

/** Returns true for a value that can be an id. */
export function isPlainValue(value: unknown): boolean {
  return value !== undefined && value !== "" && typeof value !== "object";
}

export function fieldNameOf({ field, path }: FilterTerm): string {
  return [field, ...path].join(".");
}

/** Returns the ids that all terms for one field accept, and throws if there is none. */
function commonIdsOf(terms: readonly FilterTerm[]): FieldIds {
  const field = fieldNameOf(terms[0]!);
  const ids = terms.map(({ values }) => new Set(values)).reduce((a, b) => a.intersection(b));
  if (ids.size === 0) throw refusal(`its terms for '${field}' share no id, but all must match`);
  return { field, ids: [...ids] };
}

function assertExact(term: FilterTerm): void {
  const { field, path, negated, operator, values } = term;
  if (field === "urn") return;
  if (field !== "data" || path.length === 0) {
    throw refusal("it may only have 'data.*' and 'urn:' terms");
  }
  const name = fieldNameOf(term);
  const hasWildcard = operator === ":" && values.some((value) => value.includes("*"));
  if (negated || hasWildcard || (operator !== ":" && operator !== "=")) {
    throw refusal(`its term for '${name}' is not exact, and could match other customers`);
  }
  const missingId = values.find((value) => MISSING_IDS.includes(value));
  if (missingId !== undefined) throw refusal(`'${missingId}' is not an id for '${name}'`);
}

function refusal(cause: string): BabelQueueError {
  const cure = "Give the customer's exact id, as in 'data.customer=4711'";
  return new BabelQueueError("invalid_option", `Cannot erase by this filter: ${cause}. ${cure}`);
}
