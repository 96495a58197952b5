/**
 * Loads the package of a broker's client when it is first needed.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import { messageOf, orUndefined } from "../../core/thrown.ts";

/** Texts of Deno, Bun and Node about a module that they do not find. */
const NOT_FOUND = /(cannot|could not|can't) (find|resolve)|not found|not a dependency/i;

/** The text of an ESM bundle of esbuild in which a CommonJS client calls `require`. */
const NO_REQUIRE = /^Dynamic require of /;

/**
 * Loads a client's package. A platform remembers a module that failed, so trying again cannot help.
 * The exports of a CommonJS package are fields of the result, also in a bundle.
 *
 * @param name The package.
 * @param load Imports it; the import is in the caller's code, so that bundlers see it.
 * @param version The version that the install command names, for instance `6.0`.
 * @returns The module.
 * @throws {ConnectionError} `fatal`, with the commands that install the package where it is
 *   missing.
 * @internal Exported for the packages of this library.
 */
export async function importClient<Module>(
  name: string,
  load: () => Promise<Module>,
  version?: string,
): Promise<Module> {
  try {
    return withMembers(await load());
  } catch (cause) {
    const why = reasonOf(cause, name, version === undefined ? name : `${name}@${version}`);
    const error = new ConnectionError(`Cannot load the client '${name}': ${why}`, {
      fatal: true,
      cause,
    });
    throw Object.defineProperty(error, "missingPackage", { value: name });
  }
}

/**
 * Throws its argument. With `import("client").catch(rethrow)`, a bundler accepts that the client is not installed.
 *
 * @param error What the import has rejected with.
 * @internal Exported for the packages of this library.
 */
export function rethrow(error: unknown): never {
  throw error;
}

/** A bundle with code splitting gives a CommonJS package one export, `default`, which has the members. */
function withMembers<Module>(module: Module): Module {
  const { default: exported } = Object(module) as { readonly default?: unknown };
  if (Object(exported) !== exported || Object.keys(module as object).length > 1) return module;
  return Object.create(exported as object, { default: { value: exported } });
}

function reasonOf(error: unknown, name: string, wanted: string): string {
  if (isMissing(error, name)) {
    return `the package is not installed; add it with 'deno add npm:${wanted}', ` +
      `'bun add ${wanted}' or 'npm install ${wanted}'`;
  }
  const text = messageOf(error);
  return NO_REQUIRE.test(text)
    ? `${text}; define 'require' in the bundle with createRequire of node:module, or mark ` +
      `'${name}' as external`
    : text;
}

/** Returns true when the package itself is missing, and not something that it imports. */
function isMissing(error: unknown, name: string): boolean {
  const text = messageOf(error);
  const code = orUndefined(() => (error as { code?: unknown }).code);
  const forms = [`'${name}'`, `"${name}"`, `'${name}/`, `"${name}/`, `npm:${name}`];
  const named = forms.some((form) => text.includes(form));
  return named && (code === "ERR_MODULE_NOT_FOUND" || NOT_FOUND.test(text));
}
