/**
 * Lets a code sample in the docs use the names defined by the whole-file samples above it on its
 * page. A whole-file sample starts with a comment that names the file, such as `// client.ts`.
 *
 * The samples are joined into one module: their imports move to the top, and each sample becomes a
 * block nested in the previous one. They cannot be separate modules that import each other, because
 * this repository's type check requires explicit types on exports, which samples omit.
 *
 * @module
 */

const IMPORT_STATEMENT = /^import ([^;"]+?) from "([^"]+)";.*$/gm;

/** Returns a module in which `code` sees the names in `earlierFiles` (source by file name). */
export function joinSamples(earlierFiles: ReadonlyMap<string, string>, code: string): string {
  if (earlierFiles.size === 0) return `${withoutExports(code)}export {};\n`;
  const imports = new Set<string>();
  const bodies = [...earlierFiles.values(), code].map((text) =>
    withoutExports(text).replace(IMPORT_STATEMENT, (_, clause: string, path: string) => {
      // The nested blocks already put an earlier sample's names in scope, so drop its import.
      if (earlierFiles.has(path.replace("./", ""))) return "";
      for (const name of splitImportClause(clause)) imports.add(`import ${name} from "${path}";`);
      return "";
    })
  );
  const nestedBlocks = bodies.map((body) => `{\n${body}`).join("") + "}".repeat(bodies.length);
  return [...imports, nestedBlocks, "export {};\n"].join("\n");
}

/** Splits an import clause into one clause per name, so that duplicate imports can be merged. */
function splitImportClause(clause: string): string[] {
  const [outsideBraces = "", insideBraces = ""] = clause.replace(/\btype /g, "").split(/[{}]/);
  const splitNames = (list: string): string[] =>
    list.split(",").map((name) => name.trim()).filter(Boolean);
  return [...splitNames(outsideBraces), ...splitNames(insideBraces).map((name) => `{ ${name} }`)];
}

/** Removes `export`, which is illegal in a block. A default export becomes a `void` expression. */
function withoutExports(code: string): string {
  return code.replace(/^export default /m, "void ").replace(/^export /gm, "");
}
