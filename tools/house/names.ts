/**
 * Reads names from the syntax tree. The rules compare these themselves, because the linter's
 * attribute selectors are several times slower.
 *
 * @module
 */

/** The name of an identifier; empty for any other node. */
export function nameOf(node: Deno.lint.Node): string {
  return node.type === "Identifier" ? node.name : "";
}
