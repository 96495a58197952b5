/**
 * Lets the items of a large erasure share the objects that describe them, to save memory.
 *
 * @module
 */

export class SharedValues<Value extends object> {
  readonly #valuesByText: Map<string, Value> = new Map();

  /** Returns the first object that had the same fields as `value`. */
  share(value: Value): Value {
    const text = JSON.stringify(value);
    if (!this.#valuesByText.has(text)) this.#valuesByText.set(text, value);
    return this.#valuesByText.get(text)!;
  }
}
