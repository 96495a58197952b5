/**
 * Removes personal values from an error's message, stack, causes and other properties.
 *
 * 1. A first pass over the error collects all of its strings and numbers.
 * 2. `Quotes` finds where these texts repeat (_quote_) a personal value.
 * 3. A second pass copies the error, and replaces each quote with `[redacted]`.
 *
 * A `Response` becomes a plain object with `url`, `status`, `ok`, and only the `Retry-After` and
 * rate-limit headers.
 *
 * @module
 */

import { isBytes } from "../core/bytes.ts";
import { BabelQueueError } from "../core/errors.ts";
import { isInstanceOf, orUndefined } from "../core/thrown.ts";
import { isInstruction } from "../runtime/delivery/outage.ts";
import { Quotes, REDACTED } from "./quotes.ts";

// An error may refer to a whole client, sockets included. Anything beyond these limits is left out
// of the copy without being read.
const MAX_DEPTH = 12;
const MAX_VALUES = 10_000;
const MAX_CHARACTERS = 262_144;

/**
 * A search needs far more memory than its texts, so it takes no further error once it has this
 * much text. That leaves room for many errors even if they share a cause of `MAX_CHARACTERS`.
 */
const MAX_SEARCH_CHARACTERS = 2 * MAX_CHARACTERS;

/** The `:line:column` at the end of a stack frame. These numbers are never redacted. */
const FRAME_POSITION = /(:\d+:\d+\)?)$/m;

/** The headers that a `Response` keeps. Others may hold cookies, or values in an unknown encoding. */
const RETRY_HEADER = /^(retry-after|(x-)?rate-?limit)\b/;

/**
 * Returns a copy of `thrown`, of the same class, with `[redacted]` in place of each quote. If
 * nothing has to be removed, it returns `thrown` itself, which is never modified.
 *
 * @param values The personal values. For an object or array, all of its contents are personal.
 * @param isPublic Returns true for a property name in `values` that is not itself personal.
 */
export function redact(
  thrown: unknown,
  values: readonly unknown[],
  isPublic: (name: string) => boolean = () => false,
): unknown {
  return redactAll([thrown], values, isPublic)[0];
}

/** Like {@linkcode redact} for each error, but many errors share one search for the values. */
export function redactAll(
  errors: readonly unknown[],
  values: readonly unknown[],
  isPublic: (name: string) => boolean,
): unknown[] {
  const results: unknown[] = [];
  const texts = new Set<string>();
  let characterCount = 0;
  const collectText = (text: string): string => {
    if (!texts.has(text)) characterCount += text.length;
    texts.add(text);
    return text;
  };
  for (const [index, error] of errors.entries()) {
    new EditingCopier(collectText).copy(error, 0);
    if (characterCount < MAX_SEARCH_CHARACTERS && index < errors.length - 1) continue;
    const edit = createRedactor(texts, values, isPublic);
    for (const thrown of errors.slice(results.length, index + 1)) {
      const copier = new EditingCopier(edit);
      const copy = copier.copy(thrown, 0);
      results.push(copier.hasChanged ? copy : thrown);
    }
    texts.clear();
    characterCount = 0;
  }
  return results;
}

/** Searches `texts` for the values, and returns a function that redacts one of those texts. */
function createRedactor(
  texts: ReadonlySet<string>,
  values: readonly unknown[],
  isPublic: (name: string) => boolean,
): (text: string) => string {
  const quotes = new Quotes(texts);
  const unvisitedValues = [...values];
  while (unvisitedValues.length > 0) {
    const value = unvisitedValues.pop();
    if (value === null || value === undefined) continue;
    if (typeof value !== "object") quotes.add(String(value));
    else if (Array.isArray(value)) value.forEach((item) => unvisitedValues.push(item));
    else {
      for (const [name, fieldValue] of Object.entries(value)) {
        if (!isPublic(name)) quotes.add(name);
        unvisitedValues.push(fieldValue);
      }
    }
  }
  // Errors often share a text, such as a stack trace or a common cause.
  const redactedByText = new Map(Array.from(texts, (text) => [text, quotes.redactIn(text)]));
  // A text that the first pass did not see has not been searched, so redact all of it.
  return (text) => redactedByText.get(text) ?? REDACTED;
}

/** Deep-copies a value within the limits, and passes each string and number through `edit`. */
class EditingCopier {
  /** True if anything was edited or left out. */
  hasChanged = false;
  readonly #edit: (text: string) => string;
  readonly #copies: Map<object, unknown> = new Map();
  #valueCount = 0;
  #characterCount = 0;

  constructor(edit: (text: string) => string) {
    this.#edit = edit;
  }

  copy(value: unknown, depth: number): unknown {
    if (typeof value === "string") return this.#copyText(value);
    if (typeof value === "number" || typeof value === "bigint") {
      return this.#copyText(String(value)) === String(value) ? value : REDACTED;
    }
    if (typeof value !== "object" || value === null) return value;
    if (this.#copies.has(value)) return this.#copies.get(value);
    // `copy` is falsy if a limit is reached, or if reading the object throws.
    const copy = depth < MAX_DEPTH && this.#valueCount < MAX_VALUES &&
      orUndefined(() => this.#copyObject(value, depth + 1));
    this.hasChanged ||= !copy;
    return copy || REDACTED;
  }

  /** Edits a string, truncated to the unused part of `MAX_CHARACTERS` and to an eighth of it. */
  #copyText(text: string): string {
    const truncated = text.slice(0, Math.max(MAX_CHARACTERS - this.#characterCount, 0)).slice(
      0,
      MAX_CHARACTERS / 8,
    );
    this.#characterCount += truncated.length;
    const edited = this.#edit(truncated) + (truncated.length < text.length ? REDACTED : "");
    this.hasChanged ||= edited !== text;
    return edited;
  }

  #copyObject(value: object, depth: number): unknown {
    if (isInstanceOf(value, Error)) return this.#copyError(value, depth);
    if (isBytes(value) || value instanceof URL || value instanceof Date) {
      const text = isBytes(value)
        ? new TextDecoder().decode(value.subarray(0, MAX_CHARACTERS))
        : String(value.toJSON());
      return this.#copyText(text) === text ? value : REDACTED;
    }
    if (value instanceof Headers) return this.#copyHeaders([...value]);
    // Most collections do not expose their contents as properties, so read them all as arrays.
    const isCollection = [Array, Map, Set, URLSearchParams].some((type) => value instanceof type);
    const copy = value instanceof Set ? new Set() : isCollection ? [] : {};
    this.#copies.set(value, copy);
    const members = Object.entries(isCollection ? Array.from(value as unknown[]) : value);
    if (value instanceof Request || value instanceof Response) members.push(["url", value.url]);
    for (const [name, member] of members) {
      this.#valueCount++;
      if (this.#valueCount > MAX_VALUES) {
        this.hasChanged = true;
        break;
      }
      if (copy instanceof Set) copy.add(this.copy(member, depth));
      else setOwn(copy, isCollection ? name : this.#copyText(name), this.copy(member, depth), true);
    }
    if (value instanceof Response) Object.assign(copy, this.#copyRetryDetails(value));
    return copy;
  }

  #copyHeaders(entries: readonly [string, string][]): Headers {
    const copy = new Headers();
    for (const [name, value] of entries) {
      // A header's name cannot contain brackets.
      copy.append(this.#copyText(name).replaceAll(REDACTED, "redacted"), this.#copyText(value));
    }
    return copy;
  }

  /** Copies the parts of a response from which middleware decides whether and when to retry. */
  #copyRetryDetails({ status, ok, headers }: Response): Partial<Response> {
    const hadChanged = this.hasChanged;
    const retryHeaders = this.#copyHeaders(
      [...headers].filter(([name]) => RETRY_HEADER.test(name)),
    );
    // A match in these headers is a coincidence, and no reason to replace the original error.
    this.hasChanged = hadChanged;
    return { status, ok, headers: retryHeaders };
  }

  #copyError(error: Error, depth: number): Error {
    const copy: Error = Object.setPrototypeOf(new Error(), Object.getPrototypeOf(error));
    this.#copies.set(error, copy);
    // Do not redact the properties that the worker acts on. The program sets them, not the payload.
    const verbatimNames = isInstruction(error) || error instanceof BabelQueueError
      ? ["name", "code", "delayMs"]
      : ["name"];
    const names = [
      "name",
      "message",
      "stack",
      ...Object.getOwnPropertyNames(error),
      ...inheritedGetterNames(error),
    ];
    for (const name of new Set(names)) {
      const value = orUndefined(() => (error as unknown as Record<string, unknown>)[name]);
      const edited = verbatimNames.includes(name)
        ? value
        : name === "stack" && typeof value === "string"
        ? this.#copyStack(value, String(error.message), copy.message)
        : this.copy(value, depth);
      setOwn(copy, name, edited, Object.prototype.propertyIsEnumerable.call(error, name));
    }
    return copy;
  }

  /** Edits a stack trace, but keeps frame positions and reuses the already edited message. */
  #copyStack(stack: string, message: string, editedMessage: string): string {
    const start = message === "" ? -1 : stack.indexOf(message);
    // `split` puts the captured positions at the odd indexes.
    const frames = stack.slice(start < 0 ? 0 : start + message.length).split(FRAME_POSITION)
      .map((part, index) => index % 2 === 1 ? part : this.#copyText(part)).join("");
    return start < 0 ? frames : this.#copyText(stack.slice(0, start)) + editedMessage + frames;
  }
}

/**
 * Lists the getters that an error inherits. The copy needs their values as own properties, because
 * a getter may read a private field that the copy does not have.
 */
function inheritedGetterNames(error: Error): string[] {
  const names: string[] = [];
  for (
    let prototype = Object.getPrototypeOf(error);
    prototype && prototype !== Error.prototype;
    prototype = Object.getPrototypeOf(prototype)
  ) {
    for (const [name, { get }] of Object.entries(Object.getOwnPropertyDescriptors(prototype))) {
      if (get !== undefined) names.push(name);
    }
  }
  return names;
}

function setOwn(target: object, name: string, value: unknown, enumerable: boolean): void {
  Object.defineProperty(target, name, { value, enumerable, writable: true, configurable: true });
}
