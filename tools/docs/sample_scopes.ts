/**
 * Joins a sample and the files above it on its page into one module, with a nested block for each. Real imports
 * would not do, because this repository requires explicit types on exports, and a reader's program does not.
 *
 * @module
 */

const IMPORT = /^import ([^;"]+?) from "([^"]+)";.*$/gm;

/** Returns a module in which `code` sees the names of `files`, which has the code of each file by its name. */
export function joinSamples(files: ReadonlyMap<string, string>, code: string): string {
  if (files.size === 0) return `${withoutExports(code)}export {};\n`;
  const imports = new Set<string>();
  const bodies = [...files.values(), code].map((text) =>
    withoutExports(text).replace(IMPORT, (_, clause: string, from: string) => {
      if (files.has(from.replace("./", ""))) return "";
      for (const one of bindingsOf(clause)) imports.add(`import ${one} from "${from}";`);
      return "";
    })
  );
  const blocks = bodies.map((body) => `{\n${body}`).join("") + "}".repeat(bodies.length);
  return [...imports, blocks, "export {};\n"].join("\n");
}

/** Splits the clause of an import into one for each name, so that a name which two samples import stands once. */
function bindingsOf(clause: string): string[] {
  const [outside = "", inside = ""] = clause.replace(/\btype /g, "").split(/[{}]/);
  const namesIn = (list: string): string[] =>
    list.split(",").map((name) => name.trim()).filter(Boolean);
  return [...namesIn(outside), ...namesIn(inside).map((name) => `{ ${name} }`)];
}

function withoutExports(code: string): string {
  return code.replace(/^export default /m, "void ").replace(/^export /gm, "");
}
