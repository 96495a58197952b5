/**
 * Handles the results of _hooks_: the user's callbacks that the library calls but does not await.
 *
 * @module
 */

const loggedHooks: Set<string> = /* @__PURE__ */ new Set();

/**
 * Keeps an async hook's rejection from ending the process. Only the first rejection for each
 * `hookName` is logged, because a hook may fail for every message.
 *
 * A result that is not a real `Promise` is ignored, because calling `then` on a query builder would
 * run its query.
 */
export function catchRejection(hookName: string, result: unknown): void {
  if (!(result instanceof Promise)) return;
  result.catch((error: unknown) => {
    if (loggedHooks.has(hookName)) return;
    loggedHooks.add(hookName);
    console.warn(`BabelQueue: the ${hookName} callback threw`, error);
  });
}
