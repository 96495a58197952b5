// @ts-check
/**
 * Joins a compiled package's modules into a few files, for the tarballs and for installs from a git
 * URL. Node resolves, reads and links each file separately, so hundreds of files slow every start.
 *
 * Each entry point keeps its path, and code that several entry points share goes into `chunks/`.
 * No module is copied twice, so `instanceof` works across entry points. Nothing is minified, so
 * stack traces stay readable.
 *
 * As a program, it takes the arguments of {@linkcode joinModules}: the folder, and `config` as JSON.
 *
 * @module
 */

import { globSync, mkdirSync, realpathSync, rmSync, writeFileSync } from "node:fs";
import { dirname, isAbsolute, join, posix } from "node:path";
import process from "node:process";
import { rolldown } from "rolldown";

/**
 * Each of these entry points gets one chunk, with the modules that it needs and no earlier one has
 * taken. The small ones come first, so that importing them does not load the worker.
 */
const CHUNK_BY_SPECIFIER = {
  "@bq/core/codec": "codec",
  "@bq/core/transport": "transport",
  "@bq/core/edge": "edge",
  "@bq/core": "client",
  "@bq/core/companion": "companion",
};

/** Rolldown adds imports of its helpers, which must be inlined, because users do not have them. */
const HELPERS = "@oxc-project/runtime/";

/**
 * Replaces the `.js` files in `folder` with the joined ones. Other packages stay imports.
 *
 * @param {string} folder
 * @param {{ name: string, exports: Record<string, string> }} config The package's name, and its
 *   entry points as `.ts` paths. `folder` has a `.js` file at each of those paths.
 */
export async function joinModules(folder, { name, exports }) {
  // Rolldown identifies a module by its real path.
  const cwd = realpathSync(folder);
  /** @type {Record<string, string>} The entry points, by output path without the extension. */
  const input = {};
  /** @type {Map<string, string>} Resolves the package's imports of itself, such as the CLI's. */
  const pathBySpecifier = new Map();
  for (const [subpath, source] of Object.entries(exports)) {
    const stem = posix.normalize(source).replace(/\.ts$/, "");
    const path = join(cwd, `${stem}.js`);
    input[stem] = path;
    pathBySpecifier.set(posix.join(name, subpath), path);
  }
  const bundle = await rolldown({
    cwd,
    input,
    platform: "neutral",
    tsconfig: false,
    external: (id) =>
      !id.startsWith(".") && !isAbsolute(id) && !id.startsWith(HELPERS) && !pathBySpecifier.has(id),
    plugins: [{ name: "own-entry-points", resolveId: (id) => pathBySpecifier.get(id) }],
  });
  const groups = Object.entries(CHUNK_BY_SPECIFIER).map(([specifier, chunkName]) => ({
    name: chunkName,
    test: (/** @type {string} */ path) => path === pathBySpecifier.get(specifier),
  }));
  const { output } = await bundle.generate({
    chunkFileNames: "chunks/[name].js",
    minify: false,
    minifyInternalExports: false,
    codeSplitting: { groups },
  });
  await bundle.close();

  for (const file of globSync("**/*.js", { cwd })) rmSync(join(cwd, file));
  for (const chunk of output) {
    if (chunk.type !== "chunk") continue;
    const path = join(cwd, chunk.fileName);
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, chunk.code);
  }
}

if (import.meta.main) {
  const [folder = "", config = ""] = process.argv.slice(2);
  await joinModules(folder, JSON.parse(config));
}
