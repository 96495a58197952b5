/**
 * The internal members that cross between two releases in one process.
 *
 * In a monorepo, `Jobs` or a plugin of one release can meet the client of another. They find the
 * run of a context and the origin of a message under names with a tilde, because users keep fields
 * of their own on both objects. Releases up to 0.11.0 use other names, which only this file knows:
 *
 * | Today                | 0.11.0             | Up to 0.10.0       |
 * | -------------------- | ------------------ | ------------------ |
 * | `ctx["~run"]`        | `ctx.runState`     | `ctx.runAbort`     |
 * | `run.saveProgress`   | `run.saveProgress` | `run.beforeCutOff` |
 * | `message["~origin"]` | `message.origin`   | none               |
 *
 * @module
 */

/** Stores the progress of a job whose run is ended from outside. */
export type SaveProgress = (isRequeued: boolean) => Promise<unknown> | undefined;

interface SavingRun {
  saveProgress?: SaveProgress | undefined;
  beforeCutOff?: SaveProgress | undefined;
}

/** Returns the run of a context of any release. */
export function runOf<Run>(ctx: { readonly "~run": Run }): Run {
  return ctx["~run"] ?? readGetter(ctx, "runState") ?? readGetter(ctx, "runAbort");
}

/** Returns the origin of a message or a context of any release, if it has one. */
export function originOf<Origin>(message: object): Origin | undefined {
  return readGetter(message, "~origin") ?? readGetter(message, "origin");
}

/** Marks the middleware of this release's `Jobs`, which needs none of the older names. */
export function markCurrentJobs<Middleware extends object>(middleware: Middleware): Middleware {
  return Object.assign(middleware, { "~run": true });
}

/** Returns true for the middleware of `Jobs` up to 0.11.0. */
export function isOlderJobs(middleware: object | undefined): boolean {
  return middleware !== undefined && !("~run" in middleware);
}

/** Gives a context the older names of its run, for `Jobs` of an older release. */
export function showRunToOlderJobs(ctx: object, run: object): void {
  const field = { value: run, writable: true, configurable: true };
  Object.defineProperties(ctx, { runState: field, runAbort: field });
}

/** Sets or removes the hook on a run of any release. */
export function setSaveProgress(run: SavingRun, save: SaveProgress | undefined): void {
  run.saveProgress = save;
  run.beforeCutOff = save;
}

/** Returns the hook that `Jobs` of any release has set. */
export function saveProgressOf(run: SavingRun | undefined): SaveProgress | undefined {
  return run?.saveProgress ?? run?.beforeCutOff;
}

/** Calls a getter of the object's class, and so ignores a user's field of the same name. */
function readGetter<T>(object: object, key: string): T {
  return Reflect.get(Object.getPrototypeOf(object) ?? {}, key, object);
}
