/**
 * Reads identifier names from the syntax tree. The lint rules compare these names themselves,
 * because the linter's attribute selectors, such as `[name="Date"]`, are several times slower.
 *
 * @module
 */

/** Returns an identifier's name, or `""` for any other kind of node. */
export function identifierName(node: Deno.lint.Node): string {
  return node.type === "Identifier" ? node.name : "";
}
