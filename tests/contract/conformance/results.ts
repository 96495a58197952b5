/**
 * Builds the results file of a conformance run, in the format that the suite's
 * `schema/results.schema.json` defines.
 *
 * @module
 */

import type { CaseOutcome, SectionOutcome } from "./run.ts";

/** Result of one case. */
export interface CaseResult {
  readonly status: "pass" | "fail" | "skip";
  readonly reason?: string;
}

/** The results file. Contract: T3. */
export interface Results {
  readonly sdk: string;
  readonly version: string;
  readonly conformance_version: string;
  readonly generated_at: string;
  readonly bindings: readonly string[];
  readonly sections: { readonly [section: string]: { readonly [id: string]: CaseResult } };
}

/** The metadata of a results file. */
export interface ResultsHeader {
  readonly sdk: string;
  readonly version: string;
  readonly conformanceVersion: string;
  readonly generatedAt: Date;
  readonly bindings: readonly string[];
}

/**
 * Builds the results file. It lists every case of every section in scope, except for cases whose
 * server is absent.
 */
export function resultsOf(header: ResultsHeader, sections: readonly SectionOutcome[]): Results {
  return {
    sdk: header.sdk,
    version: header.version,
    conformance_version: header.conformanceVersion,
    generated_at: header.generatedAt.toISOString(),
    bindings: header.bindings,
    sections: Object.fromEntries(
      sections.filter(({ inScope }) => inScope).map(({ name, outcomes }) => [
        name,
        Object.fromEntries(outcomes.flatMap(resultOf)),
      ]),
    ),
  };
}

/** Returns the case's `[id, result]` entry, or no entry if its server is absent. */
function resultOf({ id, status, reason }: CaseOutcome): readonly (readonly [string, CaseResult])[] {
  if (status === "absent") return [];
  const reasonField = reason === undefined || reason === "" ? {} : { reason };
  return [[id, { status, ...reasonField }]];
}
