#!/usr/bin/env bun
/**
 * The `babelqueue` executable when the package is installed from a git URL.
 *
 * Bun installs the TypeScript sources and runs this file unchanged. For npm and pnpm,
 * `install/git_form.js` overwrites it with a launcher that runs the compiled CLI on Node.
 *
 * @module
 */

import "../cli/bin.ts";
