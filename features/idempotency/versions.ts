/**
 * Helps idempotency stores with _versions_. Each publish of a cancelable message, and each restart
 * of a job, has a new version. It is not a duplicate of earlier versions, so it is stored under the
 * key `<id>@<version>`. In the built-in stores, `seen(id)` and `forget(id)` also cover the versions
 * of that id.
 *
 * @module
 */

import { VERSION_MEMBER, versionIn } from "../../internal/util/message_version.ts";
import type { MaybePromise, Store } from "./store.ts";

/** A hidden second argument to `seen`, which makes it check only the given key and no versions. */
export const EXACT: symbol = Symbol("exact");

/** The built-in stores, which understand {@linkcode EXACT}. A custom store gets only the key. */
export const versionedStores: WeakSet<Store> = new WeakSet();

/** Returns the id from a key of the form `<id>@<version>`, or undefined for any other key. */
export function idOfVersion(key: string): string | undefined {
  const [, id, version] = /^(.*)@([^@]*)$/s.exec(key) ?? [];
  // An id may itself contain `@`, so the suffix counts only if it is a well-formed version.
  return versionIn({ [VERSION_MEMBER]: version }) && id;
}

/**
 * Returns true if exactly this key is marked. Its versions do not count, because a message without
 * a version is not a duplicate of one that has a version.
 */
export function isMarked(store: Store, key: string): MaybePromise<boolean> {
  if (!versionedStores.has(store)) return store.seen(key);
  return Reflect.apply(store.seen, store, [key, EXACT]);
}
