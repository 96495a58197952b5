/**
 * The lint rules for the name and the syntax of a file.
 *
 * @module
 */

import { place, SHIPPED, WEB_ONLY, within } from "./folders.ts";
import { nameOf } from "./names.ts";

const SNAKE_CASE = /^[a-z0-9]+(_[a-z0-9]+)*(\.bench|\.d)?\.[jt]s$/;
const UNFINISHED = /\b(TODO|FIXME|XXX|HACK)\b/;

/** File names, unfinished work, default exports, and `mod.ts` that only re-exports. */
export const files: Deno.lint.Rule = {
  create(context) {
    const here = place(context.filename);
    const shipped = within(here.folder, SHIPPED);
    return {
      Program(node) {
        const report = (message: string, at: Deno.lint.Node = node): void =>
          context.report({ node: at, message });
        if (!SNAKE_CASE.test(here.name)) report(`'${here.name}' is not snake_case`);
        for (const statement of node.body) {
          const exported = statement.type.startsWith("Export") ||
            statement.type.startsWith("Import");
          if (shipped && here.name === "mod.ts" && !exported) {
            report("mod.ts only re-exports", statement);
          }
          if (
            shipped && here.name === "mod.ts" &&
            statement.type === "ExportNamedDeclaration" && statement.declaration !== null
          ) {
            report("mod.ts only re-exports", statement);
          }
          if (shipped && statement.type === "ExportDefaultDeclaration") {
            report("no default exports", statement);
          }
        }
        for (const comment of context.sourceCode.getAllComments()) {
          if (UNFINISHED.test(comment.value)) {
            context.report({ range: comment.range, message: "finish it, or file an issue" });
          }
        }
      },
    };
  },
};

/** Importing a module does nothing: no statement with an effect, no state, at its top level. */
export const purity: Deno.lint.Rule = {
  create(context) {
    const here = place(context.filename);
    if (!within(here.folder, WEB_ONLY) && !here.folder.startsWith("transports/")) return {};
    return {
      Program(node) {
        for (const statement of node.body) {
          const declared = statement.type === "ExportNamedDeclaration"
            ? statement.declaration
            : statement;
          const type = declared?.type ?? "";
          if (/^(Expression|If|For|While|Try|Block|Switch|DoWhile|ForOf|ForIn)/.test(type)) {
            context.report({ node: statement, message: "an effect at import" });
          } else if (declared?.type === "VariableDeclaration" && declared.kind !== "const") {
            context.report({ node: statement, message: "state at module level" });
          }
        }
      },
    };
  },
};

/** Syntax and built-ins that Node 22 lacks, and a check that fails under jsdom. */
export const portable: Deno.lint.Rule = {
  create(context) {
    const here = place(context.filename);
    if (!within(here.folder, [...SHIPPED, "tests", "examples", "bench"])) return {};
    return {
      BinaryExpression(node) {
        const isCheck = node.operator === "instanceof" && nameOf(node.right) === "Uint8Array";
        if (isCheck && within(here.folder, SHIPPED)) {
          context.report({ node, message: "jsdom has its own Uint8Array: isBytes" });
        }
      },
      VariableDeclaration(node) {
        if (String(node.kind).includes("using")) {
          context.report({ node, message: "Node 22 cannot parse 'using'" });
        }
      },
      MemberExpression(node) {
        const name = nameOf(node.property);
        if (/^(to|from|setFrom)(Base64|Hex)$/.test(name)) {
          context.report({ node, message: "Node 22 has no base64 and hex on Uint8Array" });
        }
        if (name !== "any" || nameOf(node.object) !== "AbortSignal") return;
        if (!within(here.folder, SHIPPED)) return;
        const message = "on Node 22 it leaves something on a signal that lives on: firstOf";
        context.report({ node, message });
      },
    };
  },
};
