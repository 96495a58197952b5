/**
 * `deno task doc`: checks that every public name of every package is documented.
 *
 * @module
 */

import { deno, packages, report } from "../shell.ts";

const entryPoints = packages().flatMap(({ entries }) => entries.map(([, path]) => path));
const { code, output } = await deno(["doc", "--lint", ...entryPoints]);
// Deno takes a type for private unless an entry point exports it, even if Nest itself does.
const NEST_TYPE = /^error\[private-type-ref\].* private type '(ModuleMetadata|FactoryProvider)'/;
const findings = output.split(/^(?=error\[)/m).slice(1);
const problems = findings.length === 0
  ? [output]
  : findings.filter((text) => !NEST_TYPE.test(text));
report(code === 0 ? [] : problems, `${entryPoints.length} entry points are documented`);
