/**
 * Uses `AsyncLocalStorage` to detect that a handler is republishing its own cancelable message.
 * `TimerWriter` treats that as the message's next run, whereas a publish of the same id from other
 * code in the process supersedes the running version. See `versions.ts`.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { cancelableVersionIn } from "../../../internal/util/message_version.ts";
import { promiseOf } from "../../../internal/util/time_outs.ts";

/** The part of `AsyncLocalStorage` used here. It maps each running `meta.id` to its version. */
interface VersionStorage {
  run<T>(versions: ReadonlyMap<unknown, string>, work: () => T): T;
  getStore(): ReadonlyMap<unknown, string> | undefined;
  disable(): void;
}

interface Platform {
  readonly process?: {
    getBuiltinModule?(name: string): { AsyncLocalStorage: new () => VersionStorage } | undefined;
  };
}

/**
 * Shared by all clients, because a handler may publish through another client. It is enabled only
 * while a cancelable message is being handled, because on Node 22 it slows down every promise.
 */
// deno-lint-ignore house/purity -- only the key of the platform's context; its values belong to each handler
let storage: VersionStorage | undefined;
// deno-lint-ignore house/purity -- the number of handlers that need that key
let runningHandlers = 0;

/** Runs `work` as the handler of the messages with these `meta` objects. */
export function asHandlerOf<T>(metas: readonly unknown[], work: () => Promise<T>): Promise<T> {
  if (!metas.some(cancelableVersionIn) || !(storage ??= createStorage())) return work();
  const versions = new Map<unknown, string>(
    metas.filter(cancelableVersionIn).map((meta) => [Object(meta).id, cancelableVersionIn(meta)!]),
  );
  runningHandlers++;
  return storage.run(versions, () => promiseOf(work)).finally(() => {
    // Timeouts and sockets that the handler created keep its context, so empty that context.
    versions.clear();
    // The next `run` enables the storage again. On workerd, `disable` throws.
    if (--runningHandlers === 0) orUndefined(() => storage!.disable());
  });
}

/** Returns a cancelable message's version if called from its handler, and otherwise undefined. */
export function runningVersionOf(messageId: string): string | undefined {
  return storage?.getStore()?.get(messageId);
}

function createStorage(): VersionStorage | undefined {
  const hooks = (globalThis as Platform).process?.getBuiltinModule?.("node:async_hooks");
  return hooks && new hooks.AsyncLocalStorage();
}
