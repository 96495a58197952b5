/**
 * The keys of the versions of a cancelable message, `<id>@<version>`, which `seen` and `forget` find by the id.
 *
 * @module
 */

import { VERSION_MEMBER, versionIn } from "../../internal/util/message_version.ts";
import type { MaybePromise, Store } from "./store.ts";

/** As the second argument of `seen`, it leaves the versions out. */
export const EXACT: symbol = Symbol("exact");

/** The stores that take {@linkcode EXACT}. A store of the user gets only the key. */
export const versionedStores: WeakSet<Store> = new WeakSet();

/** Returns the id in the key of a version, and undefined for any other key. */
export function idOfVersion(key: string): string | undefined {
  const [, id, version] = /^(.*)@([^@]*)$/s.exec(key) ?? [];
  return versionIn({ [VERSION_MEMBER]: version }) && id;
}

/** Returns true if this very key is marked. A message without a version is no duplicate of one that has one. */
export function isMarked(store: Store, key: string): MaybePromise<boolean> {
  if (!versionedStores.has(store)) return store.seen(key);
  return Reflect.apply(store.seen, store, [key, EXACT]);
}
