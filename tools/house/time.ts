/**
 * The lint rule that makes library code get time and random numbers from `core/clock.ts` or the
 * transport's context, so that tests can control both.
 *
 * @module
 */

import { isInFolders, place, WEB_ONLY_FOLDERS } from "./folders.ts";
import { identifierName } from "./names.ts";

const FOLDERS = [...WEB_ONLY_FOLDERS, "transports"].filter((folder) =>
  folder !== "features/testing"
);
const EXEMPT_FILE = "core/clock.ts";
const FORBIDDEN = ["Date.now", "Math.random", "performance.now", "AbortSignal.timeout"];
const SET_TIMER = /^set(Timeout|Interval|Immediate)$/;
const LINT_MESSAGE = "time and chance come from core/clock.ts and the transport's context";

export const time: Deno.lint.Rule = {
  create(context) {
    const file = place(context.filename);
    if (!isInFolders(file.folder, FOLDERS) || file.path === EXEMPT_FILE) return {};
    const report = (node: Deno.lint.Node): void => context.report({ node, message: LINT_MESSAGE });
    const visitor: Deno.lint.LintVisitor = {
      MemberExpression(node) {
        const name = identifierName(node.property);
        if (SET_TIMER.test(name) || FORBIDDEN.includes(`${identifierName(node.object)}.${name}`)) {
          report(node);
        }
      },
      CallExpression(node) {
        if (SET_TIMER.test(identifierName(node.callee))) report(node);
      },
      NewExpression(node) {
        const { callee } = node;
        if (callee.type === "Identifier" && callee.name === "Date" && node.arguments.length === 0) {
          report(node);
        }
      },
    };
    // Transports may use `crypto.subtle` to hash and sign. The rest of `crypto` is for randomness.
    if (file.folder.startsWith("transports/")) {
      visitor.Identifier = (node: Deno.lint.Identifier) => {
        if (node.name !== "crypto") return;
        const { parent } = node;
        const isSubtle = parent.type === "MemberExpression" && parent.object === node &&
          parent.property.type === "Identifier" && parent.property.name === "subtle";
        if (!isSubtle) report(node);
      };
    }
    return visitor;
  },
};
