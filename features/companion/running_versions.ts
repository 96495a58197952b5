/**
 * Tells a handler's own publish from that of other code in the same process, by the platform's asynchronous context.
 *
 * @module
 */

import { versionIn } from "../../internal/util/message_version.ts";

/** The part of `AsyncLocalStorage` that is used. It holds the version of each running message by its id. */
interface Storage {
  run<T>(versions: ReadonlyMap<unknown, string>, work: () => T): T;
  getStore(): ReadonlyMap<unknown, string> | undefined;
}

interface Platform {
  readonly process?: {
    getBuiltinModule?(name: string): { AsyncLocalStorage: new () => Storage } | undefined;
  };
}

/**
 * All clients share it, because a handler may publish through another client. It is made for the first cancelable
 * message, because on Node 22 it slows every promise.
 */
// deno-lint-ignore house/purity -- only the key of the platform's context; its values belong to each handler
let storage: Storage | undefined;

/** Runs the handler of the messages that have these values of `meta`. */
export function asHandlerOf<T>(metas: readonly unknown[], work: () => Promise<T>): Promise<T> {
  if (!metas.some(versionIn) || !(storage ??= newStorage())) return work();
  const versions = new Map<unknown, string>(
    metas.filter(versionIn).map((meta) => [Object(meta).id, versionIn(meta)!]),
  );
  // A timer or a socket that the handler has opened keeps its context.
  return storage.run(versions, work).finally(() => versions.clear());
}

/** Returns the version of a cancelable message, if the caller is its handler. */
export function runningVersionOf(messageId: string): string | undefined {
  return storage?.getStore()?.get(messageId);
}

function newStorage(): Storage | undefined {
  const hooks = (globalThis as Platform).process?.getBuiltinModule?.("node:async_hooks");
  return hooks && new hooks.AsyncLocalStorage();
}
