#!/usr/bin/env bun
/**
 * The program `babelqueue` of an install from a git URL.
 *
 * Bun installs the sources and runs this file as it is. For npm and pnpm, `git_form.js` rewrites it to start the
 * compiled command on Node.
 *
 * @module
 */

import "../cli/bin.ts";
