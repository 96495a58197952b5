/**
 * Notices when an erasure's filter cannot see the customer's id, so that a mistyped or encrypted
 * field, or another spelling of the id, does not look like a customer without data.
 *
 * @module
 */

import { decodeUtf8Lossy } from "../../../../core/text.ts";
import { type Condition, valuesAtPath } from "../../filter/term.ts";
import type { ErasureGap } from "../../model/erasure.ts";
import type { ParsedMessage } from "../../model/message.ts";
import { type Customer, fieldNameOf, type FieldReading, isPlainValue } from "./customer.ts";
import { limitGaps, queueGap } from "./gaps.ts";

const UUID = /^[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}$/i;
const INVISIBLE_CHARACTERS = /[\p{Default_Ignorable_Code_Point}\p{Cc}]/gu;

/** The checks of one erasure. A field that an earlier search has seen stays known to exist. */
export class FieldChecks {
  readonly #customer: Customer;
  readonly #unseenFields: Set<Condition>;
  readonly #normalIdsByField: Map<Condition, Set<string>> = new Map();
  /** The gaps that single messages have caused in the current search, by place and text. */
  readonly #messageGaps: Map<string, ErasureGap> = new Map();
  /** Where a message has the id, although the filter's field has another value. */
  #rivalPath: string | undefined;
  #hasSeenData = false;
  #hasSeenUrn = false;
  #hasSeenCustomer = false;
  #hasSeenTag = false;

  constructor(customer: Customer) {
    this.#customer = customer;
    this.#unseenFields = new Set(customer.fields);
    for (const field of customer.fields) {
      this.#normalIdsByField.set(field, new Set(field.term.values.map(normalizeId)));
    }
  }

  startSearch(): void {
    this.#messageGaps.clear();
  }

  /** Notes that an earlier run has found a job with this filter, which proves the filter right. */
  noteTag(): void {
    this.#hasSeenTag = true;
  }

  note(message: ParsedMessage, readings: readonly FieldReading[]): void {
    const { data } = message;
    if (data === null) return this.#checkUnreadable(message);
    this.#hasSeenData ||= Object.keys(data).length > 0;
    for (const { condition, hasId, hasOtherId, encryptedPath } of readings) {
      if (hasId || hasOtherId || encryptedPath !== undefined) this.#unseenFields.delete(condition);
    }
    const unmatched = readings.filter(({ hasId }) => !hasId);
    this.#hasSeenCustomer ||= unmatched.length === 0;
    if (!this.#customer.hasUrnOf(message)) return;
    this.#hasSeenUrn = true;
    if (unmatched.length === 0) return;
    if (unmatched.every(({ condition }) => this.#hasRespelledId(data, condition))) {
      const text = "some messages spell the id differently, such as in capitals or with zeros";
      const nextStep = "If they are the customer's, erase by the id that 'bq peek' shows too.";
      return this.#add(queueGap(message.queue, "wrongField", text, nextStep));
    }
    // The filter misses this message. Its field has another id, is encrypted, or has no id.
    if (unmatched.some(({ hasOtherId }) => hasOtherId)) {
      if (!this.#hasSeenCustomer) this.#rivalPath ??= findRelatedPaths(data, unmatched);
      return;
    }
    const encryptedPath = unmatched.find(({ encryptedPath }) => encryptedPath)?.encryptedPath;
    if (encryptedPath !== undefined) {
      const text = `data.${encryptedPath} looks encrypted, and a filter sees only its ciphertext`;
      return this.#add(queueGap(message.queue, "wrongField", text, "Erase by an unencrypted id."));
    }
    const paths = findRelatedPaths(data, unmatched);
    if (paths === undefined) return;
    const text = `some messages have the id in ${paths} instead`;
    this.#add(queueGap(message.queue, "wrongField", text, "Erase by that field too."));
  }

  gaps(): ErasureGap[] {
    // If no message has any data, a field that was not seen says nothing about the filter.
    const missingFields = this.#hasSeenData ? [...this.#unseenFields] : [];
    const texts = missingFields.map(({ term }) =>
      `no message has a plain value in ${fieldNameOf(term)}`
    );
    if (this.#customer.requiresUrn && this.#hasSeenCustomer && !this.#hasSeenUrn) {
      texts.push("the customer has messages, but no message has that URN");
    }
    // If the filter matches, the other field has another meaning, such as `referringCustomer`.
    if (!this.#hasSeenCustomer && this.#rivalPath !== undefined) {
      texts.push(`nothing matches, but some messages have the id in ${this.#rivalPath}`);
    }
    const filterGaps = (this.#hasSeenTag ? [] : texts).map((text): ErasureGap => ({
      place: "the filter",
      queue: null,
      reason: "wrongField",
      text,
      nextStep: "Compare the filter with a message from 'bq peek'.",
    }));
    return [...filterGaps, ...limitGaps([...this.#messageGaps.values()])];
  }

  #hasRespelledId(data: unknown, field: Condition): boolean {
    const normalIds = this.#normalIdsByField.get(field)!;
    return valuesAtPath(data, field.term.path)
      .some((value) => isPlainValue(value) && normalIds.has(normalizeId(String(value))));
  }

  /** A filter cannot match a body that is invalid or too large, so look at its text. */
  #checkUnreadable({ queue, stored }: ParsedMessage): void {
    const body = decodeUtf8Lossy(stored.body);
    const mayBeCustomers = this.#customer.fields.every(({ term: { path, values } }) =>
      body.includes(path.at(-1)!) && values.some((id) => body.includes(id))
    );
    if (!mayBeCustomers) return;
    const text = "some messages cannot be read, but contain the field's name and the id";
    const nextStep = "Check them with 'bq peek', and remove them with 'bq dlq drop'.";
    this.#add(queueGap(queue, "hidden", text, nextStep));
  }

  #add(gap: ErasureGap): void {
    this.#messageGaps.set(`${gap.place} ${gap.text}`, gap);
  }
}

/**
 * Removes the differences that an id gains when it is copied between tools. Only UUIDs and email
 * addresses lose their case, because other ids, such as `aB3x` and `Ab3x`, can differ in it alone.
 */
function normalizeId(id: string): string {
  const text = id.replace(INVISIBLE_CHARACTERS, "").normalize("NFKC").trim();
  if (/^\d+$/.test(text)) return text.replace(/^0+(?=\d)/, "");
  return UUID.test(text) || text.includes("@") ? text.toLowerCase() : text;
}

/** Names a related field for each reading, or returns undefined if one has none. */
function findRelatedPaths(data: unknown, readings: readonly FieldReading[]): string | undefined {
  const paths = readings.map(({ condition }) => findRelatedPath(data, condition));
  return paths.includes(undefined) ? undefined : paths.join(" and ");
}

/** Finds the id in a field with a similar name, such as `order.customer_id` for `customer`. */
function findRelatedPath(data: unknown, { term, test }: Condition): string | undefined {
  // The stem is the last name in the path that is more than an index or a suffix such as `id`. So
  // both `customers.0.id` and `customerId` have the stem `customer`.
  const stems = term.path.map((name) => simplify(name).replace(/(?:uuid|id)?s?$/, ""));
  const stem = stems.findLast((name) => /\D/.test(name)) ?? simplify(term.path.at(-1)!);
  const search = (value: unknown, path: string): string | undefined => {
    if (typeof value !== "object" || value === null) {
      const isRelated = isPlainValue(value) && test(value) &&
        simplify(path.slice("data".length)).includes(stem);
      return isRelated ? path : undefined;
    }
    for (const [name, member] of Object.entries(value)) {
      const found = search(member, Array.isArray(value) ? path : `${path}.${name}`);
      if (found !== undefined) return found;
    }
    return undefined;
  };
  return search(data, "data");
}

function simplify(name: string): string {
  return name.toLowerCase().replace(/[_\-\s]/g, "");
}
