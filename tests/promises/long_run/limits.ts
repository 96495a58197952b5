/**
 * Audits the long run's quotas and its shared cap, from the calls that the handlers have logged.
 *
 * The manual says that a handler starts shortly after the limiter permits it, and that a cap can be
 * exceeded while a worker is blocked or cut off from the companion. So calls during such
 * _disturbances_ are left out.
 *
 * @module
 */

import type { Ledger } from "../ledger.ts";
import {
  CALLS_PER_CUSTOMER_AND_PERIOD,
  CONCURRENT_CALLS_PER_CUSTOMER,
  documentOf,
  pagesOf,
  QUOTA_PERIOD_MS,
  TOKENS_PER_PERIOD,
} from "./service.ts";

/** A margin for the time from a permission, or from the end of a disturbance, to the start. */
const START_DELAY_MS = 2_500;

export interface Span {
  readonly fromMs: number;
  readonly untilMs: number;
}

/** A call whose worker was killed has no known end, and counts only at its start. */
interface Call extends Span {
  readonly customer: string;
  readonly tokens: number;
}

export interface LimitUse {
  readonly name: string;
  readonly max: number;
  /** The highest use, and when it was reached. */
  readonly peak: number;
  readonly atMs: number;
}

/** Returns the peak use of each limit, and the number of calls that it rests on. */
export function limitUseOf(
  ledger: Ledger,
  redisOutages: readonly Span[],
): { uses: LimitUse[]; auditedCalls: number } {
  const disturbances = [
    ...redisOutages,
    ...ledger.of("blocked").map(({ sinceMs, atMs }) => ({ fromMs: sinceMs, untilMs: atMs })),
  ];
  const calls = callsOf(ledger).filter((call) =>
    !disturbances.some(({ fromMs, untilMs }) =>
      call.untilMs >= fromMs && call.fromMs <= untilMs + START_DELAY_MS
    )
  );
  // Permissions for the starts in any span of this length were given within one period.
  const quotaEndOf = ({ fromMs }: Call): number => fromMs + QUOTA_PERIOD_MS - START_DELAY_MS;
  const byCustomer = [...Map.groupBy(calls, ({ customer }) => customer).values()];
  const uses = [
    {
      name: "tokens in a period",
      max: TOKENS_PER_PERIOD,
      ...peakOf([calls], quotaEndOf, ({ tokens }) => tokens),
    },
    {
      name: "a customer's calls in a period",
      max: CALLS_PER_CUSTOMER_AND_PERIOD,
      ...peakOf(byCustomer, quotaEndOf, () => 1),
    },
    {
      name: "a customer's concurrent calls",
      max: CONCURRENT_CALLS_PER_CUSTOMER,
      ...peakOf(byCustomer, ({ untilMs }) => untilMs, () => 1),
    },
  ];
  return { uses, auditedCalls: calls.length };
}

function callsOf(ledger: Ledger): Call[] {
  const ends = new Map(
    ledger.of("callEnded").map((end) => [`${end.worker} ${end.call}`, end.atMs]),
  );
  return ledger.of("call").map(({ worker, call, n, page, atMs }) => {
    const { customer, tokens } = pagesOf(documentOf(n))[page]!;
    return { customer, tokens, fromMs: atMs, untilMs: ends.get(`${worker} ${call}`) ?? atMs };
  });
}

/** Returns the highest total weight in any group, where a call counts from its start to `endOf`. */
function peakOf(
  groups: readonly Call[][],
  endOf: (call: Call) => number,
  weightOf: (call: Call) => number,
): Pick<LimitUse, "peak" | "atMs"> {
  let highest = { peak: 0, atMs: 0 };
  for (const calls of groups) {
    const changes = calls.flatMap((call) => [
      { atMs: call.fromMs, by: weightOf(call) },
      { atMs: endOf(call), by: -weightOf(call) },
    ]);
    // Within one millisecond, ends come before starts.
    changes.sort((a, b) => a.atMs - b.atMs || a.by - b.by);
    let total = 0;
    for (const { atMs, by } of changes) {
      total += by;
      if (total > highest.peak) highest = { peak: total, atMs };
    }
  }
  return highest;
}
