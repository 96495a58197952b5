/**
 * `deno task doc`: checks that every public name of every package is documented.
 *
 * @module
 */

import { deno, packages, report } from "../shell.ts";

const entryPoints = packages().flatMap(({ entries }) => entries.map(([, path]) => path));
const { code, output } = await deno(["doc", "--lint", ...entryPoints]);
report(code === 0 ? [] : [output], `${entryPoints.length} entry points are documented`);
