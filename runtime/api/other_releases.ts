/**
 * Keeps internal members working when two releases of this library meet in one process.
 *
 * In a monorepo, `Jobs` or a plugin from one release can be used with a client from another. They
 * need the context's _run_ (the state of one pass through the plugins and handler) and the
 * message's _origin_ (its definition and the client's plugins). These properties have names that
 * start with a tilde, because users add fields of their own to both objects. Releases up to 0.11.0
 * use other names, which only this file knows:
 *
 * | Today                | 0.11.0             | Up to 0.10.0       |
 * | -------------------- | ------------------ | ------------------ |
 * | `ctx["~run"]`        | `ctx.runState`     | `ctx.runAbort`     |
 * | `run.saveProgress`   | `run.saveProgress` | `run.beforeCutOff` |
 * | `message["~origin"]` | `message.origin`   | none               |
 *
 * @module
 */

/** Saves a job's progress when the worker abandons its run. `isRequeued` is true at a shutdown. */
export type SaveProgress = (isRequeued: boolean) => Promise<unknown> | undefined;

interface RunWithProgressHook {
  saveProgress?: SaveProgress | undefined;
  beforeCutOff?: SaveProgress | undefined;
}

/** Returns the run of a context, whichever release created the context. */
export function runOf<Run>(ctx: { readonly "~run": Run }): Run {
  return ctx["~run"] ?? callClassGetter(ctx, "runState") ?? callClassGetter(ctx, "runAbort");
}

/** Returns the origin of a message or context from any release, or undefined if it has none. */
export function originOf<Origin>(message: object): Origin | undefined {
  return callClassGetter(message, "~origin") ?? callClassGetter(message, "origin");
}

/** Tags the middleware of this release's `Jobs`, so that `isOlderJobs` returns false for it. */
export function markCurrentJobs<Middleware extends object>(middleware: Middleware): Middleware {
  return Object.assign(middleware, { "~run": true });
}

/** Returns true for the middleware of `Jobs` from 0.11.0 or older, which does not have the tag. */
export function isOlderJobs(middleware: object | undefined): boolean {
  return middleware !== undefined && !("~run" in middleware);
}

/** Exposes the run on a context under the old names, which an older `Jobs` reads. */
export function exposeRunToOlderJobs(ctx: object, run: object): void {
  const descriptor = { value: run, writable: true, configurable: true };
  Object.defineProperties(ctx, { runState: descriptor, runAbort: descriptor });
}

/** Sets or removes the progress hook under both names, so that any release's worker finds it. */
export function setSaveProgress(run: RunWithProgressHook, save: SaveProgress | undefined): void {
  run.saveProgress = save;
  run.beforeCutOff = save;
}

/** Returns the progress hook, whichever release of `Jobs` has set it. */
export function saveProgressOf(run: RunWithProgressHook | undefined): SaveProgress | undefined {
  return run?.saveProgress ?? run?.beforeCutOff;
}

/** Calls a getter on the object's prototype, bypassing any user field with the same name. */
function callClassGetter<T>(object: object, key: string): T {
  return Reflect.get(Object.getPrototypeOf(object) ?? {}, key, object);
}
