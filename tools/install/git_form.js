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
import { widened } from "./widened_types.js";

const ts = createRequire(import.meta.url)("typescript-5.6");

const CLI_SOURCE = "cli/bin.ts";

const compilerOptions = {
  target: ts.ScriptTarget.ES2022,
  module: ts.ModuleKind.ESNext,
  verbatimModuleSyntax: true,
};

/** Compiles into `dist/` in the working directory, and points `package.json` and the CLI at it. */
export function compileInPlace() {
  const manifest = JSON.parse(readFileSync("package.json", "utf8"));
  // Removing `scripts` keeps npm from running `prepare` again when it packs the clone.
  for (const field of ["scripts", "workspaces", "devDependencies"]) delete manifest[field];
  const sources = new Set([CLI_SOURCE]);
  for (const [name, source] of Object.entries(manifest.exports)) {
    sources.add(posix.normalize(source));
    manifest.exports[name] = { types: inDist(source, ".d.ts"), default: inDist(source, ".js") };
  }
  // Iterating a `Set` also visits the items added on the way, so this follows imports transitively.
  for (const source of sources) for (const imported of compile(source)) sources.add(imported);

  // npm links the `bin` path that it read before `prepare` ran, so overwrite the launcher in place.
  const launcher = manifest.bin.babelqueue;
  const compiledCli = inDist(CLI_SOURCE, ".js");
  const specifier = posix.relative(posix.dirname(launcher), compiledCli);
  writeFileSync(launcher, `#!/usr/bin/env node\nimport "${specifier}";\n`);

  const files = ["dist", posix.normalize(launcher), "CHANGELOG.md"];
  const finalManifest = { ...manifest, sideEffects: [launcher, compiledCli], files };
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
  mkdirSync(posix.dirname(inDist(fileName, ".js")), { recursive: true });
  writeFileSync(inDist(fileName, ".js"), code.outputText);
  writeFileSync(inDist(fileName, ".d.ts"), widened(types.outputText));
  return imports.map((path) => posix.join(posix.dirname(fileName), path));
}

/**
 * @param {string} source
 * @param {string} extension Replaces `.ts`.
 * @returns {string} The path of the compiled file in `dist/`.
 */
function inDist(source, extension) {
  return `./${posix.join("dist", source.slice(0, -3))}${extension}`;
}
