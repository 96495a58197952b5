/**
 * Recognizes an instance that JSON would write as `{}`, although it has contents in private fields
 * or a `WeakMap`. Only its getters reveal them. A getter may also derive its value from optional
 * fields that are not set, so each is compared with its value on a blank object of the class.
 *
 * @module
 */

import { orUndefined } from "./thrown.ts";

/** Caches `getterNamesOf`, because reading every descriptor of a class is slow. */
const getterNamesByPrototype = /* @__PURE__ */ new WeakMap<object, readonly string[]>();

function getterNamesOf(prototype: object | null): readonly string[] {
  if (prototype === null) return [];
  let names = getterNamesByPrototype.get(prototype);
  if (names === undefined) {
    names = Object.entries(Object.getOwnPropertyDescriptors(prototype))
      .filter(([name, { get }]) => get !== undefined && name !== "__proto__")
      .map(([name]) => name)
      .concat(getterNamesOf(Object.getPrototypeOf(prototype)));
    getterNamesByPrototype.set(prototype, names);
  }
  return names;
}

function hasOnlyGetters(value: object): boolean {
  return getterNamesOf(Object.getPrototypeOf(value)).length > 0 &&
    Object.values(value).every((member) => typeof member === "function");
}

/** Returns true for an instance that has no field, but a getter that shows contents. */
export function hasHiddenContents(value: object): boolean {
  if (!hasOnlyGetters(value)) return false;
  const prototype: object = Object.getPrototypeOf(value);
  const ownNames = Object.keys(value);
  const showsContents = getterNamesOf(prototype).some((name) => {
    const json = jsonOfGetter(value, name);
    return json === null || json !== jsonOfGetter(Object.create(prototype), name);
  });
  // A getter may have cached its value in a new field, with which the next check would pass.
  for (const name of Object.keys(value)) {
    if (!ownNames.includes(name)) Reflect.deleteProperty(value, name);
  }
  return showsContents;
}

/**
 * Returns the JSON of a getter's value, undefined if it has none or throws, and null if JSON cannot
 * show what the value holds.
 */
function jsonOfGetter(instance: object, name: string): string | null | undefined {
  const value = orUndefined(() => (instance as Record<string, unknown>)[name]);
  let isOpaque = false;
  try {
    const json = JSON.stringify(value, (_, member) => {
      if (typeof member === "bigint") return `${member}`;
      if (typeof member !== "object" || member === null) return member;
      if (member instanceof Map || member instanceof Set) return [...member];
      if (typeof member.then !== "function" && !hasOnlyGetters(member)) return member;
      isOpaque = true;
      // Nobody awaits this promise. The `then` of any other object might start a query.
      orUndefined(() => Promise.prototype.then.call(member, undefined, () => {}));
    });
    return isOpaque ? null : json;
  } catch {
    return null;
  }
}
