/**
 * Groups dead letters by URN, reason and folded error.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { callable, checkOptions } from "../../../internal/util/option_checks.ts";
import { withoutSecrets } from "../../../internal/util/secrets.ts";
import { quoted } from "../filter/fields.ts";
import { selectionOf } from "../filter/match.ts";
import { clientOf } from "../model/client_of.ts";
import { foldError } from "../model/fold_error.ts";
import { causesIn } from "../model/frames.ts";
import { explainNoMatch, type Look, LOOK_CHECKS, scan } from "./look.ts";
import { Examined, type FoundMessage } from "../model/message.ts";

/** Messages with the same cause. */
export interface Group {
  /** Their URN; empty for bodies without one. */
  readonly urn: string;
  /** `dead_letter.reason`; empty for messages without that field. */
  readonly reason: string;
  /** The error with ids and numbers folded. Without `dead_letter` it is the problem of the body, if any. */
  readonly error: string;
  /** Number of messages. */
  readonly count: number;
  /**
   * The five most frequent "Caused by" lines, among the first 100 different ones, each with its
   * number of messages. They are folded, with logins and keys hidden. Absent if there are none.
   */
  readonly causes?: readonly { readonly error: string; readonly count: number }[];
  /**
   * The earliest failure, in Unix milliseconds; the creation time for a message without a failure
   * time.
   */
  readonly firstAtMs: number | null;
  /** The latest one. */
  readonly lastAtMs: number | null;
  /** The first of them on the queue. */
  readonly sample: FoundMessage;
  /** The filter that selects exactly these messages. It begins with `where`. */
  readonly filter: string;
}

/** Options of {@linkcode groups}. */
export interface GroupsOptions extends Look {
  /**
   * Called with the number of examined messages after each batch.
   *
   * @default {undefined}
   */
  readonly onProgress?: ((examined: number) => unknown) | undefined;
}

/** The result of {@linkcode groups}. */
export interface GroupsResult {
  /** At most 1,000 groups, the largest first. */
  readonly groups: readonly Group[];
  /** Messages on the queue. */
  readonly examined: number;
  /** Messages that match the filter. */
  readonly matched: number;
  /** Matching messages in none of the groups, because there are more than 1,000 causes. */
  readonly ungrouped: number;
}

type Tally = { -readonly [Name in Exclude<keyof Group, "filter" | "causes">]: Group[Name] } & {
  readonly causes: Map<string, number>;
};

const MAX_GROUPS = 1_000;
const MAX_COUNTED_CAUSES = 100;
const MAX_LISTED_CAUSES = 5;

/**
 * Groups the messages of a queue by their cause. Counts are exact. With more than 1,000 causes it reads the
 * queue twice, and keeps every group that has more than a thousandth of the messages.
 *
 * @param bq The client.
 * @param queue The dead-letter queue.
 * @param options Filter and progress.
 * @returns The groups and the counts.
 * @throws {BabelQueueError} `unsupported` where browsing receives messages and `receive` is not
 *   set.
 */
export async function groups(
  bq: BabelQueue,
  queue: string,
  options: GroupsOptions = {},
): Promise<GroupsResult> {
  const checks = { ...LOOK_CHECKS, onProgress: callable };
  const { where = "", onProgress, ...look } = checkOptions(options, checks);
  const { clock, limits } = clientOf(bq).internals;
  const selection = selectionOf(where, clock.now());
  const tallies = new Map<string, Tally>();
  /** Reads the queue; `admit` says whether a cause gets a group. */
  const read = async (admit: (key: string) => boolean): Promise<[number, number]> => {
    let examined = 0;
    let matched = 0;
    for await (const batch of scan(bq, queue, look)) {
      for (const stored of batch) {
        const message = new Examined(queue, stored, limits);
        if (matched >= selection.max || !selection.matches(message)) continue;
        matched++;
        const { urn, reason, cause } = message;
        const key = `${urn.length} ${reason.length} ${urn}${reason}${cause}`;
        if (admit(key)) count(tallies, key, message, cause);
      }
      examined += batch.length;
      await onProgress?.(examined);
    }
    return [examined, matched];
  };

  let frequent: Frequent | undefined;
  let [examined, matched] = await read((key) => {
    if (frequent === undefined && (tallies.size < MAX_GROUPS || tallies.has(key))) return true;
    (frequent ??= new Frequent(tallies)).add(key);
    return false;
  });
  if (frequent !== undefined) {
    const { counts } = frequent;
    let spare = MAX_GROUPS - counts.size;
    tallies.clear();
    [examined, matched] = await read((key) => counts.has(key) || tallies.has(key) || spare-- > 0);
  }
  explainNoMatch(bq, selection);
  const prefix = (typeof where === "string" ? where : where.text).trim();
  const found = [...tallies.values()].sort((a, b) => b.count - a.count).map((tally): Group => {
    const { urn, reason, error } = tally;
    const own = `urn=${quoted(urn)} reason=${quoted(reason)} fingerprint=${quoted(error)}`;
    const { causes, ...group } = tally;
    const filter = `${prefix} ${own}`.trimStart();
    return { ...group, filter, ...(causes.size > 0 && { causes: mostFrequent(causes) }) };
  });
  const ungrouped = found.reduce((rest, { count }) => rest - count, matched);
  return { groups: found, examined, matched, ungrouped };
}

function count(tallies: Map<string, Tally>, key: string, message: Examined, error: string): void {
  const { atMs } = message;
  const tally = tallies.get(key);
  const causes = tally?.causes ?? new Map<string, number>();
  countCauses(causes, message.error);
  if (tally === undefined) {
    const { urn, reason } = message;
    const times = { firstAtMs: atMs, lastAtMs: atMs };
    tallies.set(key, { urn, reason, error, count: 1, causes, ...times, sample: message.found() });
    return;
  }
  tally.count++;
  if (atMs === null) return;
  tally.firstAtMs = Math.min(tally.firstAtMs ?? atMs, atMs);
  tally.lastAtMs = Math.max(tally.lastAtMs ?? atMs, atMs);
}

function countCauses(counts: Map<string, number>, error: string): void {
  if (!error.includes("Caused by: ")) return;
  // Secrets go first, because folding can change a URL so that its password is not recognised.
  // `withoutSecrets` expects one value: of a sentence it would hide everything before an `@`.
  const redacted = causesIn(error).map((text) => text.replace(/\S+/g, withoutSecrets));
  for (const cause of new Set(redacted.map(foldError))) {
    const count = counts.get(cause) ?? 0;
    if (count > 0 || counts.size < MAX_COUNTED_CAUSES) counts.set(cause, count + 1);
  }
}

function mostFrequent(counts: ReadonlyMap<string, number>): NonNullable<Group["causes"]> {
  const causes = [...counts].map(([error, count]) => ({ error, count }));
  return causes.sort((a, b) => b.count - a.count).slice(0, MAX_LISTED_CAUSES);
}

/** Finds the frequent keys of a stream in fixed memory, by the algorithm of Misra and Gries. */
class Frequent {
  readonly counts: Map<string, number>;

  constructor(tallies: ReadonlyMap<string, Tally>) {
    this.counts = new Map([...tallies].map(([key, { count }]) => [key, count]));
  }

  add(key: string): void {
    const { counts } = this;
    const count = counts.get(key) ?? 0;
    if (count > 0 || counts.size < MAX_GROUPS) return void counts.set(key, count + 1);
    for (const [other, count] of counts) {
      if (count > 1) counts.set(other, count - 1);
      else counts.delete(other);
    }
  }
}
