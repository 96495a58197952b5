/**
 * Lets a code sample in the docs use the names defined by the whole-file samples above it on its
 * page. A whole-file sample starts with a comment that names the file, such as `// client.ts`.
 *
 * The samples are joined into one module: their imports move to the top, and each sample becomes a
 * block nested in the previous one. Separate modules that import each other would fail the type
 * check, because this repository requires explicit types on exports and a reader's program does
 * not.
 *
 * @module
 */

const IMPORT_STATEMENT = /^import ([^;"]+?) from "([^"]+)";.*$/gm;

/** Returns a module in which `code` sees the names defined in `files` (source by file name). */
export function joinSamples(files: ReadonlyMap<string, string>, code: string): string {
  if (files.size === 0) return `${withoutExports(code)}export {};\n`;
  const imports = new Set<string>();
  const bodies = [...files.values(), code].map((text) =>
    withoutExports(text).replace(IMPORT_STATEMENT, (_, clause: string, from: string) => {
      if (files.has(from.replace("./", ""))) return "";
      for (const name of splitImportClause(clause)) imports.add(`import ${name} from "${from}";`);
      return "";
    })
  );
  const blocks = bodies.map((body) => `{\n${body}`).join("") + "}".repeat(bodies.length);
  return [...imports, blocks, "export {};\n"].join("\n");
}

/** Splits an import clause into one clause per name, so that duplicate imports can be merged. */
function splitImportClause(clause: string): string[] {
  const [outsideBraces = "", insideBraces = ""] = clause.replace(/\btype /g, "").split(/[{}]/);
  const namesIn = (list: string): string[] =>
    list.split(",").map((name) => name.trim()).filter(Boolean);
  return [...namesIn(outsideBraces), ...namesIn(insideBraces).map((name) => `{ ${name} }`)];
}

function withoutExports(code: string): string {
  return code.replace(/^export default /m, "void ").replace(/^export /gm, "");
}
