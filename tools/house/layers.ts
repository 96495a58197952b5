/**
 * Imports go down the house only, `transports/* → transports/kit → core` and
 * `runtime → transports/kit → core`, and from another room only what it opens.
 *
 * @module
 */

import { isOpen, place, SHIPPED, WEB_ONLY, within } from "./rooms.ts";

/** The rooms each room may import from, beside itself. A room that is not listed may import all. */
const BELOW: Readonly<Record<string, readonly string[]>> = {
  core: [],
  "transports/kit": ["core"],
  runtime: ["core", "transports/kit"],
  compat: ["core", "runtime", "transports/kit", "transports/memory"],
  process: [],
  outbox: ["core", "runtime", "transports/kit", "sql"],
  edge: ["core", "runtime", "transports/kit"],
  webhook: ["core", "runtime", "transports/kit", "redrive"],
  watch: ["core", "runtime", "transports/kit"],
  otel: ["core", "runtime", "transports/kit"],
  gdpr: ["core", "runtime", "transports/kit", "schema"],
  idempotency: ["core", "runtime", "transports/kit", "sql"],
  rate_limit: ["core", "runtime", "transports/kit", "sql", "idempotency"],
  sql: ["core", "transports/kit"],
  schema: ["core", "runtime", "transports/kit"],
  redrive: ["core", "runtime", "transports/kit"],
  operations: ["core", "runtime", "transports/kit", "redrive"],
  testing: ["core", "runtime", "redrive", "transports/kit", "transports/memory", "mod.ts"],
  "transports/memory": ["transports/kit"],
  transports: [],
  cli: [],
};

/** The places where a user's call or transport enters, which alone may import `compat/`. */
const ENTRANCES: readonly string[] = [
  "runtime/babel_queue.ts",
  "runtime/health.ts",
  "runtime/options.ts",
  "transports/kit/define_transport.ts",
  "transports/kit/mod.ts",
  "redrive/source.ts",
  "testing/inject.ts",
  "testing/suite/answers.ts",
  "testing/suite/test_transport.ts",
];

/** Which room may import which. */
export const layers: Deno.lint.Rule = {
  create(context) {
    const from = place(context.filename);
    if (!within(from.room, SHIPPED)) return {};
    const below = BELOW[from.room] ??
      (from.room.startsWith("transports/") ? BELOW["transports"] : undefined);

    const problemOf = (specifier: string): string | null => {
      if (/^(npm|jsr|https?|file):/.test(specifier)) {
        return `import by a bare name or a relative path, not by '${specifier}'`;
      }
      if (specifier.startsWith("node:")) {
        return within(from.room, WEB_ONLY) ? `'${specifier}' in a web-only room` : null;
      }
      if (!specifier.startsWith(".")) {
        if (specifier === "@bq/core" || specifier.startsWith("@bq/core/")) {
          if (within(from.room, WEB_ONLY)) return "inside the package, import relatively";
          const root = from.room.startsWith("transports/") && specifier === "@bq/core";
          return root ? "a transport imports from '@bq/core/transport' alone" : null;
        }
        return from.room === "core" || from.room === "runtime"
          ? `'${specifier}': ${from.room}/ has no dependencies`
          : null;
      }
      const path = new URL(specifier, `file:///${from.path}`).pathname.slice(1);
      const to = place(path);
      if (!path.endsWith(".ts")) return `'${specifier}' does not name a .ts file`;
      if (!within(to.room, SHIPPED)) return `published code may not import ${to.room}/`;
      if (to.room === from.room || from.room === "mod.ts") return null;
      if (!isOpen(to)) return `'${specifier}' is private to ${to.room}/`;
      if (to.room === "compat" && ENTRANCES.includes(from.path)) return null;
      if (below !== undefined && !below.includes(to.room)) {
        return `${from.room}/ may not import ${to.room === "mod.ts" ? path : `${to.room}/`}`;
      }
      return null;
    };

    const check = (node: Deno.lint.Node, source: unknown): void => {
      const specifier = (source as { value?: unknown } | null | undefined)?.value;
      if (typeof specifier !== "string") return;
      const problem = problemOf(specifier);
      if (problem !== null) context.report({ node, message: problem });
    };
    return {
      ImportDeclaration: (node) => check(node, node.source),
      ExportNamedDeclaration: (node) => check(node, node.source),
      ExportAllDeclaration: (node) => check(node, node.source),
      ImportExpression: (node) => check(node, node.source),
    };
  },
};
