/**
 * Loads a package that only some users of the command need.
 *
 * Its import is written `import("name" as string).catch(rethrow)`. Deno fetches the package of every literal import
 * before it starts, and takes this one for computed. A bundler drops the type and sees a literal: it takes the
 * package where it is installed, and because of `catch` accepts that it is not.
 *
 * @module
 */

import { importClient } from "@bq/core/transport";

/** True when Deno runs the command from a registry, where no installer has brought a package. */
const FROM_REGISTRY: boolean = /^https?:/.test(import.meta.url);

/**
 * Loads the package that the project has, or else fetches it where the command itself was fetched.
 *
 * @param name The package.
 * @param installed Imports it by its name.
 * @param inRegistry Its specifier with `jsr:` or `npm:`.
 */
export function optionalPackage<Module>(
  name: string,
  installed: () => Promise<Module>,
  inRegistry: string,
): Promise<Module> {
  return importClient(
    name,
    FROM_REGISTRY ? () => installed().catch(() => import(inRegistry)) : installed,
  );
}
