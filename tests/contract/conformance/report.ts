/**
 * Formats the report of a conformance run.
 *
 * @module
 */

import { unexpectedFailuresOf } from "./departures.ts";
import { countOf, failuresOf, type SectionOutcome } from "./run.ts";
import type { Suite } from "./suite.ts";

/** Returns the report's lines: a header, one line per section, the failures and the totals. */
export function reportOf(
  suite: Suite,
  sections: readonly SectionOutcome[],
  bindings: readonly string[],
): readonly string[] {
  const sectionsInScope = sections.filter(({ inScope }) => inScope);
  const sectionsOutOfScope = sections.filter((section) =>
    !section.inScope && section.outcomes.length > 0
  );
  const failures = failuresOf(sections);
  const unexpected = unexpectedFailuresOf(sections);
  const absent = countOf(sections, "absent");
  return [
    `conformance suite ${suite.version} (${suite.folder})`,
    `in scope: core${bindings.map((name) => `, ${name}`).join("")}`,
    ...sectionsInScope.map(formatSection),
    ...(sectionsOutOfScope.length === 0 ? [] : [
      "ahead of their transports, not part of the results file:",
      ...sectionsOutOfScope.map(formatSection),
    ]),
    ...failures.map((failure) =>
      `${unexpected.includes(failure) ? "FAILED" : "KNOWN DEPARTURE"} ${failure}`
    ),
    [
      `${countOf(sections, "pass")} passed`,
      `${failures.length} failed`,
      `${countOf(sections, "skip")} skipped`,
      ...(absent === 0 ? [] : [`${absent} LEFT OUT without a server`]),
    ].join(", "),
  ];
}

function formatSection(section: SectionOutcome): string {
  const { name, outcomes } = section;
  const passed = countOf([section], "pass");
  const failed = countOf([section], "fail");
  const countsByNote = new Map<string, number>();
  for (const { status, reason = "" } of outcomes) {
    if (status === "pass" || status === "fail") continue;
    const note = status === "skip" ? `skipped: ${reason}` : reason;
    countsByNote.set(note, (countsByNote.get(note) ?? 0) + 1);
  }
  const parts = [
    ...(passed > 0 ? [`${passed} passed`] : []),
    ...(failed > 0 ? [`${failed} failed`] : []),
    ...[...countsByNote].map(([note, count]) => `${count} ${note}`),
  ];
  return `  ${name.padEnd(24)}${parts.join("; ") || "no case"}`;
}
