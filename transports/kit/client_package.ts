/**
 * Imports a broker's client library, such as ioredis, when a transport first needs it. If that
 * fails, the error tells the user how to install or bundle the package.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import { messageOf, orUndefined } from "../../core/thrown.ts";

/** Matches the errors of Deno, Bun and Node for a module that cannot be found. */
const MODULE_NOT_FOUND_PATTERN =
  /(cannot|could not|can't) (find|resolve)|not found|not a dependency/i;

/** Matches the error of an esbuild ESM bundle in which a CommonJS client calls `require`. */
const DYNAMIC_REQUIRE_PATTERN = /^Dynamic require of /;

/**
 * Imports a client library. A failure is fatal, because the platform caches failed imports and a
 * retry cannot help. A CommonJS package's exports are properties of the result, even in a bundle.
 *
 * @param name The npm package, such as `ioredis`.
 * @param load Imports the package. The `import()` is in the caller's code so that bundlers see it.
 * @param version The version to suggest in the install command, such as `6.0`.
 * @returns The package's exports.
 * @throws {ConnectionError} with `fatal` set. If the package is missing, the message has the
 *   commands that install it, or for a package of this library, names the install page.
 * @internal Exported for the packages of this library.
 */
export async function importClient<Module>(
  name: string,
  load: () => Promise<Module>,
  version?: string,
): Promise<Module> {
  try {
    return exposeCommonJsExports(await load());
  } catch (cause) {
    const reason = explainFailure(cause, name, version === undefined ? name : `${name}@${version}`);
    const error = new ConnectionError(`Cannot load the client '${name}': ${reason}`, {
      fatal: true,
      cause,
    });
    // The CLI reads `missingPackage`, so that its exit code does not report an unreachable broker.
    throw Object.defineProperty(error, "missingPackage", { value: name });
  }
}

/**
 * Throws its argument. Writing `import("client").catch(rethrow)` lets a bundler accept that the
 * client is not installed.
 *
 * @param error The error with which the import rejected.
 * @internal Exported for the packages of this library.
 */
export function rethrow(error: unknown): never {
  throw error;
}

/**
 * A bundle with code splitting gives a CommonJS package a single export, `default`, which holds the
 * real exports. For such a module, this returns an object that inherits those exports.
 */
function exposeCommonJsExports<Module>(module: Module): Module {
  const { default: defaultExport } = Object(module) as { readonly default?: unknown };
  if (Object(defaultExport) !== defaultExport || Object.keys(module as object).length > 1) {
    return module;
  }
  return Object.create(defaultExport as object, { default: { value: defaultExport } });
}

function explainFailure(error: unknown, name: string, specifier: string): string {
  if (isPackageMissing(error, name)) {
    // This library's packages are not on npm, so an npm command could install a stranger's code.
    if (name.startsWith("@bq/")) {
      return "the package is not installed; see docs/getting-started/install.md";
    }
    return `the package is not installed; add it with 'deno add npm:${specifier}', ` +
      `'bun add ${specifier}' or 'npm install ${specifier}'`;
  }
  const message = messageOf(error);
  return DYNAMIC_REQUIRE_PATTERN.test(message)
    ? `${message}; define 'require' in the bundle with createRequire from node:module, or mark ` +
      `'${name}' as external`
    : message;
}

/** Returns true if the package itself is missing, as opposed to one of its dependencies. */
function isPackageMissing(error: unknown, name: string): boolean {
  const message = messageOf(error);
  const code = orUndefined(() => (error as { code?: unknown }).code);
  const nameSpellings = [`'${name}'`, `"${name}"`, `'${name}/`, `"${name}/`, `npm:${name}`];
  const mentionsPackage = nameSpellings.some((spelling) => message.includes(spelling));
  return mentionsPackage &&
    (code === "ERR_MODULE_NOT_FOUND" || MODULE_NOT_FOUND_PATTERN.test(message));
}
