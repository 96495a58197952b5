/**
 * `deno task doc`: checks that every public name of every package is documented, and that no public
 * doc comment cites a numbered rule of the contract (`docs/contract/`), such as C45.
 *
 * @module
 */

import { deno, packages, report } from "../shell.ts";

/** Deno takes a type for private unless an entry point exports it, even if Nest itself does. */
const NEST_TYPE = /^error\[private-type-ref\].* private type '(ModuleMetadata|FactoryProvider)'/;

/**
 * Matches a citation of the contract, with up to 50 preceding characters for context. It skips a
 * number in quotes or backticks, which is a value, and S3, which is the AWS service.
 */
const RULE_CITATION = /[^"]{0,50}(Contract: |(?<![`"])\b(?!S3\b)[CGMRQKXSAP]\d{1,3}[a-z]?\b)/g;

const entryPoints = packages().flatMap(({ entries }) => entries.map(([, path]) => path));
report(
  [...await findLintProblems(), ...await findRuleCitations()],
  `${entryPoints.length} entry points are documented`,
);

async function findLintProblems(): Promise<string[]> {
  const { code, output } = await deno(["doc", "--lint", ...entryPoints]);
  if (code === 0) return [];
  const findings = output.split(/^(?=error\[)/m).slice(1);
  return findings.length === 0 ? [output] : findings.filter((text) => !NEST_TYPE.test(text));
}

async function findRuleCitations(): Promise<string[]> {
  const { code, stdout, output } = await deno(["doc", "--json", ...entryPoints]);
  if (code !== 0) return [output];
  // Drop file URLs, which can look like citations: an umlaut in a path is encoded as `%C3…`.
  const text = JSON.stringify(JSON.parse(stdout)).replaceAll(/"file:[^"]*"/g, '""');
  return [...text.matchAll(RULE_CITATION)].map(([citation]) =>
    `users see a rule number in '${citation}'; cite it below the doc comment`
  );
}
