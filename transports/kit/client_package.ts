/**
 * Loads the package of a broker's client when it is first needed.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import { attempt, messageOf } from "../../core/thrown.ts";

/** Texts of Deno, Bun and Node about a module that they do not find. */
const NOT_FOUND = /(cannot|could not|can't) (find|resolve)|not found|not a dependency/i;

/**
 * Loads a client's package. A platform remembers a module that failed, so trying again cannot help.
 *
 * @param name The package.
 * @param load Imports it; the import is in the caller's code, so that bundlers see it.
 * @returns The module.
 * @throws {ConnectionError} `fatal`, with the commands that install the package where it is missing.
 */
export async function importClient<Module>(
  name: string,
  load: () => Promise<Module>,
): Promise<Module> {
  try {
    return await load();
  } catch (cause) {
    const why = isMissing(cause, name)
      ? `the package is not installed; add it with 'deno add npm:${name}', 'bun add ${name}' or ` +
        `'npm install ${name}'`
      : messageOf(cause);
    throw new ConnectionError(`Cannot load the client '${name}': ${why}`, { fatal: true, cause });
  }
}

/** Returns true when the package itself is missing, and not something that it imports. */
function isMissing(error: unknown, name: string): boolean {
  const text = messageOf(error);
  const code = attempt(() => (error as { code?: unknown }).code);
  const named = [`'${name}'`, `"${name}"`, `npm:${name}`].some((form) => text.includes(form));
  return named && (code === "ERR_MODULE_NOT_FOUND" || NOT_FOUND.test(text));
}
