/**
 * Removes personal values from an error: from its message, its stack, its causes and its other members.
 *
 * @module
 */

import { isBytes } from "../core/bytes.ts";
import { BabelQueueError } from "../core/errors.ts";
import { isA, orUndefined } from "../core/thrown.ts";
import { isInstruction } from "../runtime/delivery/outage.ts";
import { Quotes, REDACTED } from "./quotes.ts";

/** An error may refer to a whole client with its sockets. What lies past these limits is left out unread. */
const MAX_DEPTH = 12;
const MAX_VALUES = 10_000;
const MAX_CHARACTERS = 262_144;

/** The place in a frame of a stack. Its numbers are no quotes. */
const POSITION = /(:\d+:\d+\)?)$/m;

/**
 * Removes values from what was thrown.
 *
 * @param thrown Anything. It is not changed.
 * @param values The personal values; of an object or a list, everything in it.
 * @param isPublic Returns true for a member's name that is not personal.
 * @returns What was thrown, when it quotes no value. Else a copy of the same class, with `[redacted]` for each quote.
 */
export function redact(
  thrown: unknown,
  values: readonly unknown[],
  isPublic: (name: string) => boolean = () => false,
): unknown {
  const texts = new Set<string>();
  new Copier((text) => (texts.add(text), text)).copy(thrown, 0);
  const quotes = new Quotes(texts);
  const open = [...values];
  while (open.length > 0) {
    const value = open.pop();
    if (value === null || value === undefined) continue;
    if (typeof value !== "object") quotes.add(String(value));
    else if (Array.isArray(value)) value.forEach((inner) => open.push(inner));
    else {
      for (const [name, inner] of Object.entries(value)) {
        if (!isPublic(name)) quotes.add(name);
        open.push(inner);
      }
    }
  }
  const copier = new Copier((text) => texts.has(text) ? quotes.removeFrom(text) : REDACTED);
  const copy = copier.copy(thrown, 0);
  return copier.changed ? copy : thrown;
}

/** Copies a value, and passes each text and number in it through a function. */
class Copier {
  /** True when the copy lacks something of the original. */
  changed = false;
  readonly #edit: (text: string) => string;
  readonly #copies: Map<object, unknown> = new Map();
  #values = 0;
  #characters = 0;

  constructor(edit: (text: string) => string) {
    this.#edit = edit;
  }

  copy(value: unknown, depth: number): unknown {
    if (typeof value === "string") return this.#text(value);
    if (typeof value === "number" || typeof value === "bigint") {
      return this.#text(String(value)) === String(value) ? value : REDACTED;
    }
    if (typeof value !== "object" || value === null) return value;
    if (this.#copies.has(value)) return this.#copies.get(value);
    const copy = depth < MAX_DEPTH && this.#values < MAX_VALUES &&
      orUndefined(() => this.#object(value, depth + 1));
    this.changed ||= !copy;
    return copy || REDACTED;
  }

  #text(text: string): string {
    const kept = text.slice(0, Math.max(MAX_CHARACTERS - this.#characters, 0)).slice(
      0,
      MAX_CHARACTERS / 8,
    );
    this.#characters += kept.length;
    const edited = this.#edit(kept) + (kept.length < text.length ? REDACTED : "");
    this.changed ||= edited !== text;
    return edited;
  }

  #object(value: object, depth: number): unknown {
    if (isA(value, Error)) return this.#error(value, depth);
    if (isBytes(value) || value instanceof URL || value instanceof Date) {
      const text = isBytes(value)
        ? new TextDecoder().decode(value.subarray(0, MAX_CHARACTERS))
        : String(value.toJSON());
      return this.#text(text) === text ? value : REDACTED;
    }
    // These keep their content in no member.
    const listed = [Array, Map, Set, Headers, URLSearchParams].some((type) =>
      value instanceof type
    );
    const copy = listed ? [] : {};
    this.#copies.set(value, copy);
    const members = Object.entries(listed ? Array.from(value as unknown[]) : value);
    if (value instanceof Request || value instanceof Response) members.push(["url", value.url]);
    for (const [name, inner] of members) {
      if (this.#values++ >= MAX_VALUES) {
        this.changed = true;
        break;
      }
      define(copy, listed ? name : this.#text(name), this.copy(inner, depth), true);
    }
    return copy;
  }

  #error(error: Error, depth: number): Error {
    const copy: Error = Object.setPrototypeOf(new Error(), Object.getPrototypeOf(error));
    this.#copies.set(error, copy);
    // The worker reads these; they are the program's words.
    const kept = isInstruction(error) || error instanceof BabelQueueError
      ? ["name", "code", "delayMs"]
      : ["name"];
    const names = [
      "name",
      "message",
      "stack",
      ...Object.getOwnPropertyNames(error),
      ...gettersOf(error),
    ];
    for (const name of new Set(names)) {
      const value = orUndefined(() => (error as unknown as Record<string, unknown>)[name]);
      const edited = kept.includes(name)
        ? value
        : name === "stack" && typeof value === "string"
        ? this.#stack(value, String(error.message), copy.message)
        : this.copy(value, depth);
      define(copy, name, edited, Object.prototype.propertyIsEnumerable.call(error, name));
    }
    return copy;
  }

  #stack(stack: string, message: string, edited: string): string {
    const start = message === "" ? -1 : stack.indexOf(message);
    const frames = stack.slice(start < 0 ? 0 : start + message.length).split(POSITION)
      .map((part, index) => index % 2 === 1 ? part : this.#text(part)).join("");
    return start < 0 ? frames : this.#text(stack.slice(0, start)) + edited + frames;
  }
}

/** A getter of the class may read a private field, which a copy does not have. */
function gettersOf(error: Error): string[] {
  const names: string[] = [];
  for (
    let at = Object.getPrototypeOf(error);
    at && at !== Error.prototype;
    at = Object.getPrototypeOf(at)
  ) {
    for (const [name, { get }] of Object.entries(Object.getOwnPropertyDescriptors(at))) {
      if (get !== undefined) names.push(name);
    }
  }
  return names;
}

function define(target: object, name: string, value: unknown, enumerable: boolean): void {
  Object.defineProperty(target, name, { value, enumerable, writable: true, configurable: true });
}
