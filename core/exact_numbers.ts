/**
 * An _exact number_ is a `JSON.rawJSON` value, which `JSON.stringify` writes verbatim. Edits and
 * tools use it to keep a number's _literal_, which is its text in the JSON.
 *
 * @module
 */

/** The standard type definitions do not include these methods yet. */
interface RawJsonApi {
  rawJSON(text: string): unknown;
  isRawJSON(value: unknown): boolean;
}

/**
 * Returns an exact number with the given literal.
 *
 * @internal Exported for the packages of this library.
 */
export function exactNumber(literal: string): unknown {
  return (JSON as unknown as RawJsonApi).rawJSON(literal);
}

/**
 * Returns true for an exact number.
 *
 * @internal Exported for the packages of this library.
 */
export function isExactNumber(value: unknown): value is { readonly rawJSON: string } {
  return (JSON as unknown as RawJsonApi).isRawJSON(value);
}

/**
 * Returns true for an array or a plain object. An exact number is neither, and nor is a value with
 * its own JSON form, such as a `Date` that a plugin has added, which a copy would empty.
 *
 * @internal Exported for the packages of this library.
 */
export function isContainer(value: unknown): value is Record<string, unknown> {
  if (typeof value !== "object" || value === null || isExactNumber(value)) return false;
  if (typeof (value as { toJSON?: unknown }).toJSON === "function") return false;
  return Array.isArray(value) || [Object.prototype, null].includes(Object.getPrototypeOf(value));
}

/**
 * Returns a container's own member, or undefined if there is none.
 *
 * @internal Exported for the packages of this library.
 */
export function getOwnMember(value: unknown, name: string): unknown {
  return isContainer(value) && Object.hasOwn(value, name) ? value[name] : undefined;
}

/**
 * Copies a container, with each member transformed.
 *
 * @internal Exported for the packages of this library.
 */
export function mapMembers(
  container: object,
  transform: (member: unknown, name: string) => unknown,
): unknown {
  if (Array.isArray(container)) return container.map((item, index) => transform(item, `${index}`));
  return Object.fromEntries(
    Object.entries(container).map(([name, member]) => [name, transform(member, name)]),
  );
}

/**
 * Parses JSON, with every number as an exact number.
 *
 * @internal Exported for the packages of this library.
 */
export function parseWithLiterals(text: string): unknown {
  return JSON.parse(
    text,
    (_, value, { source = "" }: { source?: string } = {}) =>
      typeof value === "number" ? exactNumber(source) : value,
  );
}
