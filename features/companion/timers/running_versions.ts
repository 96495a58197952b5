/**
 * Uses `AsyncLocalStorage` to detect that a handler is republishing its own cancelable message.
 * Each publish of such a message has a _version_. `TimerWriter` treats the handler's publish as the
 * message's next run, whereas a publish of the same id from other code supersedes the running
 * version. See `versions.ts`.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { loadAsyncHooks } from "../../../internal/util/async_context.ts";
import { cancelableVersionIn } from "../../../internal/util/message_version.ts";
import { callAsPromise } from "../../../internal/util/timeouts.ts";

/** The part of `AsyncLocalStorage` used here. It maps each running `meta.id` to its version. */
interface VersionStorage {
  run<T>(versions: Map<unknown, string>, work: () => T): T;
  getStore(): Map<unknown, string> | undefined;
  disable(): void;
}

/**
 * Shared by all clients, because a handler may publish through another client. It is enabled only
 * while a cancelable message is being handled, because it can slow down every promise.
 */
// deno-lint-ignore house/purity -- only the key of the platform's context; its values belong to each handler
let versionStorage: VersionStorage | undefined;
// deno-lint-ignore house/purity -- the number of handlers that need that key
let runningHandlerCount = 0;

/** Runs `work` as the handler of the messages with these `meta` objects. */
export function asHandlerOf<T>(metas: readonly unknown[], work: () => Promise<T>): Promise<T> {
  if (!metas.some(cancelableVersionIn)) return work();
  versionStorage ??= createStorage();
  if (!versionStorage) return work();
  const versions = new Map<unknown, string>(
    metas.filter(cancelableVersionIn).map((meta) => [Object(meta).id, cancelableVersionIn(meta)!]),
  );
  runningHandlerCount++;
  return versionStorage.run(versions, () => callAsPromise(work)).finally(() => {
    // Timeouts and sockets that the handler created keep its context, so empty that context.
    versions.clear();
    runningHandlerCount--;
    // The next `run` enables the storage again. On workerd, `disable` throws.
    if (runningHandlerCount === 0) orUndefined(() => versionStorage!.disable());
  });
}

/** Returns a cancelable message's version if called from its handler, and otherwise undefined. */
export function runningVersionOf(messageId: string): string | undefined {
  return versionStorage?.getStore()?.get(messageId);
}

/**
 * Makes a handler's later publishes of its own id start a new series. Call it when the handler has
 * cancelled that id, because a next run would be outdated by the cancel.
 */
export function endRunningSeries(messageId: string): void {
  versionStorage?.getStore()?.delete(messageId);
}

function createStorage(): VersionStorage | undefined {
  const asyncHooks = loadAsyncHooks();
  return asyncHooks && new asyncHooks.AsyncLocalStorage() as VersionStorage;
}
