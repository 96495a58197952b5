/**
 * Checks that time and random numbers come from the clock and the transport's context, so that a
 * test controls them.
 *
 * @module
 */

import { place, WEB_ONLY, within } from "./folders.ts";
import { nameOf } from "./names.ts";

const FOLDERS = [...WEB_ONLY, "transports"].filter((folder) => folder !== "features/testing");
const EXEMPT = "core/clock.ts";
const SOURCES = ["Date.now", "Math.random", "performance.now", "AbortSignal.timeout"];
const TIMER = /^set(Timeout|Interval|Immediate)$/;
const MESSAGE = "time and chance come from core/clock.ts and the transport's context";

/** No clock, timer or random number of its own. */
export const time: Deno.lint.Rule = {
  create(context) {
    const here = place(context.filename);
    if (!within(here.folder, FOLDERS) || here.path === EXEMPT) return {};
    const report = (node: Deno.lint.Node): void => context.report({ node, message: MESSAGE });
    const visitor: Deno.lint.LintVisitor = {
      MemberExpression(node) {
        const name = nameOf(node.property);
        if (TIMER.test(name) || SOURCES.includes(`${nameOf(node.object)}.${name}`)) report(node);
      },
      CallExpression(node) {
        if (TIMER.test(nameOf(node.callee))) report(node);
      },
      NewExpression(node) {
        const { callee } = node;
        if (callee.type === "Identifier" && callee.name === "Date" && node.arguments.length === 0) {
          report(node);
        }
      },
    };
    // Its digests and signatures are neither; everything else of it draws chance.
    if (here.folder.startsWith("transports/")) {
      visitor.Identifier = (node: Deno.lint.Identifier) => {
        if (node.name !== "crypto") return;
        const { parent } = node;
        const subtle = parent.type === "MemberExpression" && parent.object === node &&
          parent.property.type === "Identifier" && parent.property.name === "subtle";
        if (!subtle) report(node);
      };
    }
    return visitor;
  },
};
