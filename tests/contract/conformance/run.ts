/**
 * Runs the cases of a conformance suite. A _plan_ names the function that checks each section or
 * block; `suite.ts` defines those terms.
 *
 * A section is _in scope_ if it belongs to `core` or to one of the run's bindings. Other sections
 * also run if the plan has a check for them. They are reported, but omitted from the results file.
 *
 * @module
 */

import type { Suite, SuiteCase, SuiteSection } from "./suite.ts";

/** Checks one case. Throws if the case fails, or throws {@linkcode SkippedCase} to skip it. */
export type CaseCheck = (
  item: SuiteCase,
  suite: Suite,
  servers?: Servers,
) => void | Promise<void>;

/**
 * Provides the addresses of live servers. A check calls a method when its case needs that server,
 * and gets undefined if the server is unavailable.
 */
export interface Servers {
  /** The Artemis broker's URL. */
  artemis?(): Promise<string | undefined>;
  /** The Kafka broker's port on 127.0.0.1. */
  kafka?(): Promise<number | undefined>;
  /** The Pulsar broker's WebSocket URL. */
  pulsar?(): Promise<string | undefined>;
  /** The Redis server's port on 127.0.0.1. */
  redis?(): Promise<number | undefined>;
  /** The RabbitMQ broker's URL. */
  rabbitmq?(): Promise<string | undefined>;
  /** Connection string of the Service Bus test peer. */
  serviceBus?(): Promise<string | undefined>;
  /** The SQS emulator's URL. */
  sqs?(): Promise<string | undefined>;
}

/** The plan of a section or block. */
export type PlanEntry = { readonly check: CaseCheck };

/** One entry for a whole section, or one per block. The block `cases` is the section's own list. */
export type SectionPlan = PlanEntry | { readonly blocks: { readonly [block: string]: PlanEntry } };

/** The checks for each section, by section name. */
export type Plan = { readonly [section: string]: SectionPlan };

/** Thrown by a check to skip a case, which a decision record must allow. Contract: T4. */
export class SkippedCase extends Error {
  /**
   * @param record The decision record, `ADR-NNNN`.
   * @param why Why the case cannot be run here.
   */
  constructor(record: string, why: string) {
    super(`${record}: ${why}`);
    if (!/^ADR-[0-9]{4}$/.test(record)) throw new Error(`'${record}' is not a decision record`);
  }
}

/**
 * Thrown by a check whose server is unavailable and not required. The case then has no entry in the
 * results file. Contract: T2.
 */
export class AbsentServer extends Error {}

/** The result of one case. `absent` means that its server is missing. */
export interface CaseOutcome {
  readonly id: string;
  readonly status: "pass" | "fail" | "skip" | "absent";
  readonly reason?: string;
}

/** The result of one section. */
export interface SectionOutcome {
  readonly name: string;
  readonly scope: string;
  /** True if the results file lists the section. */
  readonly inScope: boolean;
  readonly outcomes: readonly CaseOutcome[];
  /** A problem with the section itself, which fails the run even if no case fails. */
  readonly problem?: string;
}

/** The options of a run. */
export interface RunOptions {
  /** The bindings that are in scope. `core` is always in scope. */
  readonly bindings: readonly string[];
  /** The checks to run. */
  readonly plan: Plan;
  /** The live servers that the checks may use. */
  readonly servers?: Servers;
}

/** Runs every section of a suite. */
export async function runSuite(
  suite: Suite,
  options: RunOptions,
): Promise<readonly SectionOutcome[]> {
  const outcomes: SectionOutcome[] = [];
  for (const section of suite.sections) outcomes.push(await runSection(section, suite, options));
  return outcomes;
}

/** Runs one section. Contract: T1. */
export async function runSection(
  section: SuiteSection,
  suite: Suite,
  options: RunOptions,
): Promise<SectionOutcome> {
  const { name } = section;
  const scope = section.scope ?? "unknown";
  const inScope = scope === "core" || options.bindings.includes(scope);
  const header = { name, scope, inScope };
  if (section.scope === undefined) {
    return { ...header, outcomes: [], problem: "the manifest gives the section no scope" };
  }
  const plan = Object.hasOwn(options.plan, name) ? options.plan[name] : undefined;
  if (section.cases === undefined) {
    return inScope
      ? { ...header, outcomes: [], problem: "the manifest announces the section and lacks it" }
      : { ...header, outcomes: [] };
  }
  if (plan === undefined && !inScope) return { ...header, outcomes: [] };
  const outcomes: CaseOutcome[] = [];
  const seenIds = new Set<string>();
  const problems = new Set<string>();
  if (plan === undefined) problems.add("the runner does not know the section");
  for (const item of section.cases) {
    if (seenIds.has(item.id)) problems.add(`two cases are called '${item.id}'`);
    seenIds.add(item.id);
    const entry = entryOf(plan, item.block);
    // A newer suite may add blocks. An unknown block fails only if its section is in scope.
    if (entry === undefined && !inScope) continue;
    outcomes.push(await runCase(item, suite, entry, options.servers ?? {}));
  }
  return problems.size === 0
    ? { ...header, outcomes }
    : { ...header, outcomes, problem: [...problems].join("; ") };
}

function entryOf(plan: SectionPlan | undefined, block: string): PlanEntry | undefined {
  if (plan === undefined) return undefined;
  if (!("blocks" in plan)) return plan;
  return Object.hasOwn(plan.blocks, block) ? plan.blocks[block] : undefined;
}

async function runCase(
  item: SuiteCase,
  suite: Suite,
  entry: PlanEntry | undefined,
  servers: Servers,
): Promise<CaseOutcome> {
  const { id } = item;
  if (entry === undefined) {
    return { id, status: "fail", reason: `the runner does not know '${item.block}'` };
  }
  try {
    await entry.check(item, suite, servers);
    return { id, status: "pass" };
  } catch (error) {
    const reason = error instanceof Error ? error.message : String(error);
    if (error instanceof AbsentServer) return { id, status: "absent", reason };
    return { id, status: error instanceof SkippedCase ? "skip" : "fail", reason };
  }
}

/** Counts the cases with a status. */
export function countOf(
  sections: readonly SectionOutcome[],
  status: CaseOutcome["status"],
): number {
  return sections.reduce(
    (sum, { outcomes }) => sum + outcomes.filter((outcome) => outcome.status === status).length,
    0,
  );
}

/** Returns one line for each section problem and each failed case. */
export function failuresOf(sections: readonly SectionOutcome[]): readonly string[] {
  return sections.flatMap(({ name, outcomes, problem }) => [
    ...(problem === undefined ? [] : [`${name}: ${problem}`]),
    ...outcomes.filter(({ status }) => status === "fail")
      .map(({ id, reason }) => `${name} / ${id}: ${reason}`),
  ]);
}
