// @ts-check
/**
 * Compiles the package when npm or pnpm installs it from a git URL, because Node does not run
 * TypeScript inside `node_modules`. `tools/prepare.js` calls it in the installer's temporary clone.
 *
 * @module
 */

import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { posix } from "node:path";
import { joinModules } from "./joined_modules.js";
import { widened } from "./widened_types.js";

const ts = createRequire(import.meta.url)("typescript-5.6");

const CLI_SOURCE = "cli/bin.ts";

const compilerOptions = {
  target: ts.ScriptTarget.ES2022,
  module: ts.ModuleKind.ESNext,
  verbatimModuleSyntax: true,
};

/** Compiles into `dist/` in the working directory, and points `package.json` and the CLI at it. */
export async function compileInPlace() {
  const manifest = JSON.parse(readFileSync("package.json", "utf8"));
  // Removing `scripts` keeps npm from running `prepare` again when it packs the clone.
  for (const field of ["scripts", "workspaces", "devDependencies"]) delete manifest[field];
  const entrySources = { ...manifest.exports, "./cli/bin": CLI_SOURCE };
  const sources = new Set(Object.values(entrySources).map((source) => posix.normalize(source)));
  for (const [name, source] of Object.entries(manifest.exports)) {
    manifest.exports[name] = { types: distPath(source, ".d.ts"), default: distPath(source, ".js") };
  }
  // Iterating a `Set` also visits the items added on the way, so this follows imports transitively.
  for (const source of sources) for (const imported of compile(source)) sources.add(imported);
  await joinModules("dist", { name: manifest.name, exports: entrySources });

  // npm links the `bin` path that it read before `prepare` ran, so overwrite the launcher in place.
  const launcherPath = manifest.bin.babelqueue;
  const compiledCli = distPath(CLI_SOURCE, ".js");
  const specifier = posix.relative(posix.dirname(launcherPath), compiledCli);
  writeFileSync(launcherPath, `#!/usr/bin/env node\nimport "${specifier}";\n`);

  const files = ["dist", posix.normalize(launcherPath), "CHANGELOG.md"];
  const finalManifest = { ...manifest, sideEffects: [launcherPath, compiledCli], files };
  writeFileSync("package.json", JSON.stringify(finalManifest, null, 2) + "\n");
}

/**
 * Writes the `.js` and `.d.ts` files for one source file.
 *
 * @param {string} fileName
 * @returns {string[]} The source files that it imports by relative path.
 */
function compile(fileName) {
  let text = readFileSync(fileName, "utf8");
  /** @type {string[]} */
  const imports = ts.preProcessFile(text).importedFiles
    .map((/** @type {{ fileName: string }} */ imported) => imported.fileName)
    .filter((/** @type {string} */ path) => path.startsWith("."));
  for (const path of imports) text = text.replaceAll(`"${path}"`, `"${path.slice(0, -3)}.js"`);
  const options = { fileName, compilerOptions, reportDiagnostics: true };
  const [code, types] = [ts.transpileModule(text, options), ts.transpileDeclaration(text, options)];
  for (const { messageText } of [...code.diagnostics, ...types.diagnostics]) {
    throw new Error(`Cannot compile ${fileName}: ${ts.flattenDiagnosticMessageText(messageText)}`);
  }
  mkdirSync(posix.dirname(distPath(fileName, ".js")), { recursive: true });
  writeFileSync(distPath(fileName, ".js"), code.outputText);
  writeFileSync(distPath(fileName, ".d.ts"), widened(types.outputText));
  return imports.map((path) => posix.join(posix.dirname(fileName), path));
}

/**
 * Returns the path in `dist/` of a source file's output.
 *
 * @param {string} source
 * @param {string} extension Replaces `.ts`.
 */
function distPath(source, extension) {
  return `./${posix.join("dist", source.slice(0, -3))}${extension}`;
}
