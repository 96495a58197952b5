/**
 * `deno task score`: computes each package's score on the JSR registry, and fails if a point is
 * missing. It covers the points that depend on the repository; provenance, description and
 * supported platforms are set on JSR. It also fails if a public doc comment cites a numbered rule
 * of the BabelQueue contract (`docs/contract/`), such as C45.
 *
 * @module
 */

import { deno, type Package, packages, report, root } from "../shell.ts";

/** The fields of a declaration in the output of `deno doc --json` that this script reads. */
interface Declaration {
  readonly declarationKind: string;
  readonly kind: string;
  readonly jsDoc?: { readonly doc?: string; readonly tags?: readonly unknown[] };
  readonly def?: { readonly hasBody?: boolean };
}

/** The output of `deno doc --json` for one entry point. */
interface EntryPointDocs {
  readonly module_doc?: { readonly doc?: string };
  readonly symbols: readonly {
    readonly name: string;
    readonly declarations: readonly Declaration[];
  }[];
}

/**
 * Matches a citation of the contract, such as C45, with up to 50 preceding characters for context.
 * It skips a number in quotes or backticks, which is a value, and S3, which is the AWS service.
 */
const RULE_CITATION = /[^"]{0,50}(Contract: |(?<![`"])\b(?!S3\b)[CGMRQKXSAP]\d{1,3}[a-z]?\b)/g;

const problems: string[] = [];
const totals: string[] = [];
for (const pkg of packages()) await scorePackage(pkg);
report(problems, totals.join("\n"));

async function scorePackage({ config, folder, entries }: Package): Promise<void> {
  let points = 0;
  let maxPoints = 0;
  const award = (max: number, earned: number, criterion: string): void => {
    maxPoints += max;
    points += earned;
    console.log(`${earned} of ${max}  ${criterion}`);
    if (earned < max) problems.push(`${config.name} misses ${max - earned}: ${criterion}`);
  };

  const docs = await Promise.all(entries.map(([, path]) => readDocumentation(path)));
  // Drop file URLs, which can look like citations: an umlaut in a path is encoded as `%C3…`.
  const publicDocsText = JSON.stringify(docs).replaceAll(/"file:[^"]*"/g, '""');
  for (const [citation] of publicDocsText.matchAll(RULE_CITATION)) {
    problems.push(
      `${config.name} shows a rule number to its users: '${citation}'; cite it below the doc comment`,
    );
  }
  const mainDoc = docs[entries.findIndex(([name]) => name === ".")]?.module_doc?.doc ?? "";
  const readme = await Deno.readTextFile(`${root}${folder}README.md`).catch(() => "");
  award(2, readme !== "" || mainDoc !== "" ? 2 : 0, "a README or a module doc of the main entry");
  award(1, /^```/m.test(readme) || /^```/m.test(mainDoc) ? 1 : 0, "a code example in it");

  const undocumentedEntries = entries.filter(([name], i) =>
    !docs[i]?.module_doc?.doc && !(name === "." && readme !== "")
  ).map(([name]) => name);
  award(
    1,
    undocumentedEntries.length === 0 ? 1 : 0,
    `a module doc in every entry point${formatMissing(undocumentedEntries)}`,
  );

  const { total, missing } = countSymbols(entries.map(([name]) => name), docs);
  const documentedShare = total === 0 ? 0 : (total - missing.length) / total;
  // Documenting 80% of the symbols earns all five points.
  award(
    5,
    Math.floor(5 * Math.min(1, documentedShare / 0.8)),
    `documented symbols: ${total - missing.length} of ${total}${formatMissing(missing)}`,
  );

  // Finding slow types does not need the type checker, and `deno check` runs that for all packages.
  const publishArgs = ["publish", "--dry-run", "--allow-dirty", "--no-check"];
  const dryRun = await deno(publishArgs, { cwd: root + folder });
  if (dryRun.code !== 0) console.error(dryRun.output);
  award(5, dryRun.code === 0 ? 5 : 0, "no slow types, as `deno publish --dry-run` sees them");
  totals.push(`${config.name}: ${points} of the ${maxPoints} points that the repository decides`);
}

async function readDocumentation(path: string): Promise<EntryPointDocs> {
  const { code, stdout, output } = await deno(["doc", "--json", path]);
  if (code !== 0) throw new Error(`Cannot read the documentation of '${path}': ${output}`);
  const [node] = Object.values<EntryPointDocs>(JSON.parse(stdout).nodes);
  if (node === undefined) throw new Error(`Cannot find the documentation of '${path}'`);
  return node;
}

/** Counts public declarations, except overload bodies, as JSR does, and lists the undocumented. */
function countSymbols(
  entryNames: readonly string[],
  docs: readonly EntryPointDocs[],
): { total: number; missing: string[] } {
  const missing: string[] = [];
  let total = 0;
  docs.forEach((entry, i) => {
    for (const { name, declarations } of entry.symbols) {
      const isOverloaded = declarations.filter(({ kind }) => kind === "function").length > 1;
      for (const declaration of declarations) {
        if (declaration.declarationKind === "private") continue;
        if (isOverloaded && declaration.def?.hasBody === true) continue;
        total += 1;
        const { doc, tags } = declaration.jsDoc ?? {};
        if (!doc && !tags?.length) missing.push(`${entryNames[i]}#${name}`);
      }
    }
  });
  return { total, missing };
}

function formatMissing(names: readonly string[]): string {
  return names.length === 0 ? "" : ` (without: ${names.join(", ")})`;
}
