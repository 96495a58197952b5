/**
 * Imports a package that only some users of the CLI need, such as a transport or a SQL driver.
 *
 * Callers write the import as `import("name" as string).catch(rethrow)`, for two reasons:
 *
 * - Deno downloads every literal import at startup. The cast makes it treat this one as computed.
 * - A bundler strips the cast and sees a literal, so it bundles the package if it is installed.
 *   The `catch` makes the bundler accept that the package may be missing.
 *
 * @module
 */

import { importClient } from "@bq/core/transport";

/** True if Deno runs the CLI straight from a registry, so no installer has added any package. */
const IS_FROM_REGISTRY: boolean = /^https?:/.test(import.meta.url);

/**
 * Imports the installed package. If that fails and the CLI itself runs from a registry, it imports
 * `specifier` instead, which downloads the package.
 *
 * @param name The package's name, for error messages.
 * @param importInstalled Imports the package by its bare name.
 * @param specifier The package's `jsr:` or `npm:` specifier.
 */
export function optionalPackage<Module>(
  name: string,
  importInstalled: () => Promise<Module>,
  specifier: string,
): Promise<Module> {
  return importClient(
    name,
    IS_FROM_REGISTRY ? () => importInstalled().catch(() => import(specifier)) : importInstalled,
  );
}
