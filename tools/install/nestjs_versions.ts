/**
 * `deno task nestjs`: checks the NestJS module on the older major versions of Nest that it supports.
 * `deno task pack` checks the newest.
 *
 * @module
 */

import { NPM_ONLY_PACKAGE, packages, report, root } from "../shell.ts";
import { checkNestjsTarball } from "./nestjs.ts";
import { npmForm } from "./npm_form.ts";
import type { Setup } from "./project.ts";

const OLDER_MAJORS: readonly number[] = [10, 11];

const scratchFolder = await Deno.makeTempDir({ prefix: "bq-nestjs-" });
// The application uses the memory transport.
const setup: Setup = { scratchFolder, redisUrl: "", problems: [] };
try {
  await Deno.mkdir(`${root}.out`, { recursive: true });
  const tarballs: string[] = [];
  for (const pkg of packages()) {
    const isNeeded = pkg.folder === "" || pkg.config.name === NPM_ONLY_PACKAGE;
    if (isNeeded) tarballs.push((await npmForm(pkg, scratchFolder)).tarball);
  }
  for (const major of OLDER_MAJORS) await checkNestjsTarball(setup, tarballs, major);
} finally {
  await Deno.remove(scratchFolder, { recursive: true });
}
report(setup.problems, `the module works with NestJS ${OLDER_MAJORS.join(" and ")}`);
console.log(`${OLDER_MAJORS.length} passed, 0 failed`);
