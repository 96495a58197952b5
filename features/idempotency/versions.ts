/**
 * Helps idempotency stores with _versions_. Each publish of a cancelable message, and each restart
 * of a job, has a new version and must run once, so it is stored under the key `<id>@<version>`.
 * In the built-in stores, `seen(id)` and `forget(id)` also cover the versions of that id.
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
  return versionIn({ [VERSION_MEMBER]: version }) && id;
}

/** Checks exactly this key, because an unversioned message is no duplicate of a versioned one. */
export function isMarked(store: Store, key: string): MaybePromise<boolean> {
  if (!versionedStores.has(store)) return store.seen(key);
  return Reflect.apply(store.seen, store, [key, EXACT]);
}
