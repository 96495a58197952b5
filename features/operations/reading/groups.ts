/**
 * Groups dead letters by URN, reason and error, so that an operator can see why they failed.
 *
 * Errors are _folded_ first: ids and numbers are replaced, so that similar errors compare equal.
 * To bound memory, there are at most `MAX_GROUPS` groups. If a queue needs more, the first pass
 * only finds the frequent groups, and a second pass counts them exactly.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { callable, checkOptions } from "../../../internal/util/option_checks.ts";
import { withoutSecrets } from "../../../internal/util/secrets.ts";
import { quoteIfNeeded } from "../filter/fields.ts";
import { compileSelection } from "../filter/access.ts";
import { requireClient } from "../model/client_of.ts";
import { digestOfCause } from "../model/fingerprint.ts";
import { foldError } from "../model/fold_error.ts";
import { causesIn } from "../model/frames.ts";
import { explainNoMatch, type Look, LOOK_CHECKS, scan } from "./look.ts";
import { type FoundMessage, ParsedMessage } from "../model/message.ts";

/** Messages that have the same URN, dead-letter reason and normalized error. */
export interface Group {
  /** The messages' URN, or an empty string if their bodies have none. */
  readonly urn: string;
  /** `dead_letter.reason`, or an empty string if the messages do not have that field. */
  readonly reason: string;
  /**
   * The error, with ids and numbers replaced by placeholders. For messages without `dead_letter`,
   * it says why the body is invalid, if it is.
   */
  readonly error: string;
  /** The number of messages in the group. */
  readonly count: number;
  /**
   * The five most frequent "Caused by" lines among the first 100 distinct ones, with their message
   * counts. They are normalized like `error`, and logins and keys are redacted. Absent if none.
   */
  readonly causes?: readonly { readonly error: string; readonly count: number }[];
  /**
   * The time of the earliest failure, in Unix milliseconds. For a message without a failure time,
   * its creation time is used.
   */
  readonly firstAtMs: number | null;
  /** The time of the latest failure, determined in the same way. */
  readonly lastAtMs: number | null;
  /** The group's first message in queue order. */
  readonly sample: FoundMessage;
  /**
   * A filter that selects exactly these messages. It starts with the `where` option's text, and
   * contains the error's digest, because the error may quote a secret.
   */
  readonly filter: string;
}

/** Options of {@linkcode groups}. */
export interface GroupsOptions extends Look {
  /**
   * Called after each batch with the number of messages examined so far.
   *
   * @default {undefined}
   */
  readonly onProgress?: ((examined: number) => unknown) | undefined;
}

/** The result of {@linkcode groups}. */
export interface GroupsResult {
  /** At most 1,000 groups, largest first. */
  readonly groups: readonly Group[];
  /** The number of messages on the queue. */
  readonly examined: number;
  /** The number of messages that match the filter. */
  readonly matched: number;
  /** The number of matching messages that are in no group because of the limit of 1,000 groups. */
  readonly ungrouped: number;
}

/** A `Group` that is still being counted. `causes` maps each "Caused by" line to its count. */
type GroupTally = { -readonly [Name in Exclude<keyof Group, "filter" | "causes">]: Group[Name] } & {
  readonly causes: Map<string, number>;
};

const MAX_GROUPS = 1_000;
const MAX_COUNTED_CAUSES = 100;
const MAX_LISTED_CAUSES = 5;

/**
 * Groups the messages of a queue by cause, with exact counts. If there are more than 1,000 causes,
 * it reads the queue twice, and keeps every group with more than a thousandth of the messages.
 *
 * @param bq The client.
 * @param queue The dead-letter queue.
 * @param options The filter and a progress callback.
 * @returns The groups and the counts.
 * @throws {BabelQueueError} `unsupported` if browsing would receive messages and `receive` is not
 *   set.
 */
export async function groups(
  bq: BabelQueue,
  queue: string,
  options: GroupsOptions = {},
): Promise<GroupsResult> {
  const checks = { ...LOOK_CHECKS, onProgress: callable };
  const { where = "", onProgress, ...browseOptions } = checkOptions(options, checks);
  const { limits } = requireClient(bq).internals;
  const selection = compileSelection(bq, where);
  const tallies = new Map<string, GroupTally>();
  /** Reads the queue once, and tallies the matching messages whose group key is accepted. */
  const tallyQueue = async (acceptsKey: (key: string) => boolean): Promise<[number, number]> => {
    let examined = 0;
    let matched = 0;
    for await (const batch of scan(bq, queue, browseOptions)) {
      for (const storedMessage of batch) {
        const message = new ParsedMessage(queue, storedMessage, limits);
        if (matched >= selection.max || !selection.matches(message)) continue;
        matched++;
        const { urn, reason, cause } = message;
        // The lengths keep the key unambiguous, whatever characters its parts contain.
        const key = `${urn.length} ${reason.length} ${urn}${reason}${cause}`;
        if (acceptsKey(key)) addToGroup(tallies, key, message, cause);
      }
      examined += batch.length;
      await onProgress?.(examined);
    }
    return [examined, matched];
  };

  // Tally exactly until the groups overflow. From then on, only track which keys are frequent.
  let frequentKeys: Frequent | undefined;
  let [examined, matched] = await tallyQueue((key) => {
    if (frequentKeys === undefined && (tallies.size < MAX_GROUPS || tallies.has(key))) return true;
    frequentKeys ??= new Frequent(tallies);
    frequentKeys.add(key);
    return false;
  });
  if (frequentKeys !== undefined) {
    // Count the frequent keys from scratch. Any groups left over go to the first other keys seen.
    const { counts } = frequentKeys;
    let spareGroups = MAX_GROUPS - counts.size;
    tallies.clear();
    [examined, matched] = await tallyQueue((key) => {
      if (counts.has(key) || tallies.has(key)) return true;
      if (spareGroups <= 0) return false;
      spareGroups--;
      return true;
    });
  }
  explainNoMatch(bq, selection);
  const baseFilter = (typeof where === "string" ? where : where.text).trim();
  const bySize = [...tallies.values()].sort((a, b) => b.count - a.count).map((tally): Group => {
    const { urn, reason, error } = tally;
    const groupTerms = `urn=${quoteIfNeeded(urn)} reason=${quoteIfNeeded(reason)} fingerprint=${
      quoteIfNeeded(digestOfCause(error))
    }`;
    const { causes, ...group } = tally;
    const filter = `${baseFilter} ${groupTerms}`.trimStart();
    return { ...group, filter, ...(causes.size > 0 && { causes: topCauses(causes) }) };
  });
  const ungrouped = bySize.reduce((remaining, { count }) => remaining - count, matched);
  return { groups: bySize, examined, matched, ungrouped };
}

function addToGroup(
  tallies: Map<string, GroupTally>,
  key: string,
  message: ParsedMessage,
  error: string,
): void {
  const { ageStartMs: atMs } = message;
  const tally = tallies.get(key);
  const causes = tally?.causes ?? new Map<string, number>();
  countCausedByLines(causes, message.error);
  if (tally === undefined) {
    const { urn, reason } = message;
    const times = { firstAtMs: atMs, lastAtMs: atMs };
    tallies.set(key, {
      urn,
      reason,
      error,
      count: 1,
      causes,
      ...times,
      sample: message.toFoundMessage(),
    });
    return;
  }
  tally.count++;
  if (atMs === null) return;
  tally.firstAtMs = Math.min(tally.firstAtMs ?? atMs, atMs);
  tally.lastAtMs = Math.max(tally.lastAtMs ?? atMs, atMs);
}

function countCausedByLines(counts: Map<string, number>, error: string): void {
  if (!error.includes("Caused by: ")) return;
  // Redact before folding, which can change a URL so that its password is no longer recognized.
  // Redact word by word: given a whole sentence, `withoutSecrets` hides everything before an `@`.
  const redactedLines = causesIn(error).map((text) => text.replace(/\S+/g, withoutSecrets));
  for (const cause of new Set(redactedLines.map(foldError))) {
    const count = counts.get(cause) ?? 0;
    if (count > 0 || counts.size < MAX_COUNTED_CAUSES) counts.set(cause, count + 1);
  }
}

function topCauses(counts: ReadonlyMap<string, number>): NonNullable<Group["causes"]> {
  const causes = [...counts].map(([error, count]) => ({ error, count }));
  return causes.sort((a, b) => b.count - a.count).slice(0, MAX_LISTED_CAUSES);
}

/** Finds a stream's frequent keys in fixed memory (Misra-Gries). Its counts are lower bounds. */
class Frequent {
  readonly counts: Map<string, number>;

  constructor(tallies: ReadonlyMap<string, GroupTally>) {
    this.counts = new Map([...tallies].map(([key, { count }]) => [key, count]));
  }

  add(key: string): void {
    const { counts } = this;
    const count = counts.get(key) ?? 0;
    if (count > 0 || counts.size < MAX_GROUPS) {
      counts.set(key, count + 1);
      return;
    }
    // There is no room for the key, so decrement every counter and free those that reach zero.
    for (const [otherKey, count] of counts) {
      if (count > 1) counts.set(otherKey, count - 1);
      else counts.delete(otherKey);
    }
  }
}
