/**
 * The lint rule that keeps published code layered.
 *
 * Imports may only point to a lower layer, as in `transports/* → transports/kit → core` and
 * `runtime → transports/kit → core`. `subfolders.ts` orders the subfolders of a folder in the same
 * way. An import from another folder must also name a file that is not private to that folder,
 * which `isOpen` in `folders.ts` decides.
 *
 * @module
 */

import { isInFolders, isOpen, place, PUBLISHED_FOLDERS, WEB_ONLY_FOLDERS } from "./folders.ts";
import { findOrderProblem } from "./subfolders.ts";

/** The lowest layers, on which the other folders of the core package build. */
const BASE = ["core", "internal/util", "transports/kit"] as const;
/** The base layers plus `runtime`, which implements the client. */
const CLIENT = [...BASE, "runtime"] as const;

/**
 * The other folders that each folder may import by relative path. An unlisted folder may import
 * any. The key `transports` applies to every broker's package, and `mod.ts` stands for the files at
 * the repository root. The brokers, the CLI and the NestJS module are separate packages, so their
 * lists are empty.
 */
const ALLOWED_IMPORTS: Readonly<Record<string, readonly string[]>> = {
  core: [],
  "internal/util": ["core"],
  "transports/kit": ["core", "internal/util"],
  runtime: BASE,
  "internal/sql": ["core", "internal/util"],
  outbox: [...CLIENT, "internal/sql"],
  otel: CLIENT,
  gdpr: [...CLIENT, "features/schema"],
  "features/companion": [...CLIENT, "internal/sql", "features/rate_limit"],
  "features/edge": CLIENT,
  "features/idempotency": [...CLIENT, "internal/sql"],
  "features/jobs": [...CLIENT, "features/companion", "outbox"],
  "features/operations": [
    ...CLIENT,
    "features/redrive",
    "features/companion",
    "features/jobs",
    "outbox",
  ],
  "features/process": [...CLIENT, "features/watch", "features/operations"],
  "features/rate_limit": [...CLIENT, "internal/sql", "features/idempotency"],
  "features/redrive": CLIENT,
  "features/schema": CLIENT,
  "features/testing": [...CLIENT, "features/redrive", "transports/memory", "mod.ts"],
  "features/watch": CLIENT,
  "features/webhook": [...CLIENT, "features/redrive"],
  "transports/memory": ["internal/util", "transports/kit", "features/companion"],
  transports: [],
  cli: [],
  nestjs: [],
};

export const layers: Deno.lint.Rule = {
  create(context) {
    const from = place(context.filename);
    if (!isInFolders(from.folder, PUBLISHED_FOLDERS)) return {};
    const allowedFolders = ALLOWED_IMPORTS[from.folder] ??
      (from.folder.startsWith("transports/") ? ALLOWED_IMPORTS["transports"] : undefined);

    const findProblem = (specifier: string): string | null => {
      if (/^(npm|jsr|https?|file):/.test(specifier)) {
        return `import by a bare name or a relative path, not by '${specifier}'`;
      }
      if (specifier.startsWith("node:")) {
        return isInFolders(from.folder, WEB_ONLY_FOLDERS)
          ? `'${specifier}' in a web-only folder`
          : null;
      }
      if (!specifier.startsWith(".")) {
        if (specifier === "@bq/core" || specifier.startsWith("@bq/core/")) {
          if (isInFolders(from.folder, WEB_ONLY_FOLDERS)) {
            return "inside the package, import relatively";
          }
          const isForbidden = from.folder.startsWith("transports/") && specifier === "@bq/core";
          return isForbidden ? "a transport imports from '@bq/core/transport' alone" : null;
        }
        return from.folder === "core" || from.folder === "runtime"
          ? `'${specifier}': ${from.folder}/ has no dependencies`
          : null;
      }
      const path = new URL(specifier, `file:///${from.path}`).pathname.slice(1);
      const to = place(path);
      if (!path.endsWith(".ts")) return `'${specifier}' does not name a .ts file`;
      if (!isInFolders(to.folder, PUBLISHED_FOLDERS)) {
        return `published code may not import ${to.folder}/`;
      }
      if (to.folder === from.folder) return findOrderProblem(from, to);
      // The files at the repository root are entry points, and may import any published file.
      if (from.folder === "mod.ts") return null;
      if (!isOpen(to)) return `'${specifier}' is private to ${to.folder}/`;
      if (allowedFolders !== undefined && !allowedFolders.includes(to.folder)) {
        return `${from.folder}/ may not import ${to.folder === "mod.ts" ? path : `${to.folder}/`}`;
      }
      return null;
    };

    const checkImport = (node: Deno.lint.Node, source: unknown): void => {
      const specifier = (source as { value?: unknown } | null | undefined)?.value;
      if (typeof specifier !== "string") return;
      const problem = findProblem(specifier);
      if (problem !== null) context.report({ node, message: problem });
    };
    return {
      ImportDeclaration: (node) => checkImport(node, node.source),
      ExportNamedDeclaration: (node) => checkImport(node, node.source),
      ExportAllDeclaration: (node) => checkImport(node, node.source),
      ImportExpression: (node) => checkImport(node, node.source),
    };
  },
};
