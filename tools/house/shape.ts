/**
 * Lint rules for a file's name, structure and portability.
 *
 * @module
 */

import { isInFolders, place, PUBLISHED_FOLDERS, WEB_ONLY_FOLDERS } from "./folders.ts";
import { identifierName } from "./names.ts";

const SNAKE_CASE_FILE_NAME = /^[a-z0-9]+(_[a-z0-9]+)*(\.bench|\.d)?\.[jt]s$/;
const UNFINISHED_MARKER = /\b(TODO|FIXME|XXX|HACK)\b/;

/**
 * Requires snake_case file names, and forbids comments that mark unfinished work. In published
 * code, it also forbids default exports, and allows only imports and re-exports in a `mod.ts`.
 */
export const files: Deno.lint.Rule = {
  create(context) {
    const file = place(context.filename);
    const isShipped = isInFolders(file.folder, PUBLISHED_FOLDERS);
    return {
      Program(node) {
        const report = (message: string, target: Deno.lint.Node = node): void =>
          context.report({ node: target, message });
        if (!SNAKE_CASE_FILE_NAME.test(file.name)) report(`'${file.name}' is not snake_case`);
        for (const statement of node.body) {
          const isImportOrExport = statement.type.startsWith("Export") ||
            statement.type.startsWith("Import");
          if (isShipped && file.name === "mod.ts" && !isImportOrExport) {
            report("mod.ts only re-exports", statement);
          }
          if (
            isShipped && file.name === "mod.ts" &&
            statement.type === "ExportNamedDeclaration" && statement.declaration !== null
          ) {
            report("mod.ts only re-exports", statement);
          }
          if (isShipped && statement.type === "ExportDefaultDeclaration") {
            report("no default exports", statement);
          }
        }
        for (const comment of context.sourceCode.getAllComments()) {
          if (UNFINISHED_MARKER.test(comment.value)) {
            context.report({ range: comment.range, message: "finish it, or file an issue" });
          }
        }
      },
    };
  },
};

/** Forbids side effects and mutable variables at the top level, so that an import does nothing. */
export const purity: Deno.lint.Rule = {
  create(context) {
    const file = place(context.filename);
    if (!isInFolders(file.folder, WEB_ONLY_FOLDERS) && !file.folder.startsWith("transports/")) {
      return {};
    }
    return {
      Program(node) {
        for (const statement of node.body) {
          const unwrapped = statement.type === "ExportNamedDeclaration"
            ? statement.declaration
            : statement;
          const type = unwrapped?.type ?? "";
          if (/^(Expression|If|For|While|Try|Block|Switch|DoWhile|ForOf|ForIn)/.test(type)) {
            context.report({ node: statement, message: "an effect at import" });
          } else if (unwrapped?.type === "VariableDeclaration" && unwrapped.kind !== "const") {
            context.report({ node: statement, message: "state at module level" });
          }
        }
      },
    };
  },
};

/** Forbids built-ins that leak memory or fail under jsdom in the published source. */
export const portable: Deno.lint.Rule = {
  create(context) {
    const file = place(context.filename);
    if (!isInFolders(file.folder, PUBLISHED_FOLDERS)) return {};
    return {
      BinaryExpression(node) {
        // jsdom replaces the global `Uint8Array`, so `instanceof` would be false for a `Buffer`.
        const isUint8ArrayCheck = node.operator === "instanceof" &&
          identifierName(node.right) === "Uint8Array";
        if (isUint8ArrayCheck) {
          context.report({ node, message: "jsdom has its own Uint8Array: isBytes" });
        }
      },
      MemberExpression(node) {
        const propertyName = identifierName(node.property);
        if (propertyName !== "any" || identifierName(node.object) !== "AbortSignal") return;
        // `AbortSignal.any` can retain memory on a long-lived signal. `combineSignals` does not.
        const message = "it can retain memory on a long-lived signal: firstOf";
        context.report({ node, message });
      },
    };
  },
};
