/**
 * Tells a handler's own publish from that of other code in the same process, by the platform's asynchronous context.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { cancelableVersionIn } from "../../../internal/util/message_version.ts";
import { promiseOf } from "../../../internal/util/time_outs.ts";

/** The part of `AsyncLocalStorage` that is used. It holds the version of each running message by its id. */
interface Storage {
  run<T>(versions: ReadonlyMap<unknown, string>, work: () => T): T;
  getStore(): ReadonlyMap<unknown, string> | undefined;
  disable(): void;
}

interface Platform {
  readonly process?: {
    getBuiltinModule?(name: string): { AsyncLocalStorage: new () => Storage } | undefined;
  };
}

/**
 * All clients share it, because a handler may publish through another client. It is enabled only while the handler
 * of a cancelable message runs, because on Node 22 it slows every promise of the process.
 */
// deno-lint-ignore house/purity -- only the key of the platform's context; its values belong to each handler
let storage: Storage | undefined;
// deno-lint-ignore house/purity -- the number of handlers that need that key
let running = 0;

/** Runs the handler of the messages that have these values of `meta`. */
export function asHandlerOf<T>(metas: readonly unknown[], work: () => Promise<T>): Promise<T> {
  if (!metas.some(cancelableVersionIn) || !(storage ??= newStorage())) return work();
  const versions = new Map<unknown, string>(
    metas.filter(cancelableVersionIn).map((meta) => [Object(meta).id, cancelableVersionIn(meta)!]),
  );
  running++;
  return storage.run(versions, () => promiseOf(work)).finally(() => {
    // A timer or a socket that the handler has opened keeps its context.
    versions.clear();
    // The next `run` enables it again. On workerd, `disable` throws.
    if (--running === 0) orUndefined(() => storage!.disable());
  });
}

/** Returns the version of a cancelable message, if the caller is its handler. */
export function runningVersionOf(messageId: string): string | undefined {
  return storage?.getStore()?.get(messageId);
}

function newStorage(): Storage | undefined {
  const hooks = (globalThis as Platform).process?.getBuiltinModule?.("node:async_hooks");
  return hooks && new hooks.AsyncLocalStorage();
}
