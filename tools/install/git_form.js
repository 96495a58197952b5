// @ts-check
/**
 * Compiles the package for an install from a git URL: Node does not run TypeScript in `node_modules`.
 *
 * @module
 */

import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { posix } from "node:path";
import { widened } from "./widened_types.js";

const ts = createRequire(import.meta.url)("typescript-5.6");

const COMMAND = "cli/bin.ts";

const compilerOptions = {
  target: ts.ScriptTarget.ES2022,
  module: ts.ModuleKind.ESNext,
  verbatimModuleSyntax: true,
};

/** Writes `dist/` in the working directory, and points its `package.json` and its program there. */
export function compileInPlace() {
  const manifest = JSON.parse(readFileSync("package.json", "utf8"));
  // Without `scripts`, npm does not run `prepare` again when it packs the clone.
  for (const field of ["scripts", "workspaces", "devDependencies"]) delete manifest[field];
  const sources = new Set([COMMAND]);
  for (const [name, source] of Object.entries(manifest.exports)) {
    sources.add(posix.normalize(source));
    manifest.exports[name] = { types: output(source, ".d.ts"), default: output(source, ".js") };
  }
  // The loop also visits what it adds.
  for (const source of sources) for (const imported of compile(source)) sources.add(imported);

  // npm links the path that it read before `prepare`, so the launcher must stay where it is.
  const launcher = manifest.bin.babelqueue;
  const command = output(COMMAND, ".js");
  const specifier = posix.relative(posix.dirname(launcher), command);
  writeFileSync(launcher, `#!/usr/bin/env node\nimport "${specifier}";\n`);

  const files = ["dist", posix.normalize(launcher), "CHANGELOG.md"];
  const complete = { ...manifest, sideEffects: [launcher, command], files };
  writeFileSync("package.json", JSON.stringify(complete, null, 2) + "\n");
}

/**
 * Writes the code and the types of one file.
 *
 * @param {string} fileName
 * @returns {string[]} The files that it imports.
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
  mkdirSync(posix.dirname(output(fileName, ".js")), { recursive: true });
  writeFileSync(output(fileName, ".js"), code.outputText);
  writeFileSync(output(fileName, ".d.ts"), widened(types.outputText));
  return imports.map((path) => posix.join(posix.dirname(fileName), path));
}

/**
 * @param {string} source
 * @param {string} ending
 * @returns {string} The path of what is made of a source file.
 */
function output(source, ending) {
  return `./${posix.join("dist", source.slice(0, -3))}${ending}`;
}
