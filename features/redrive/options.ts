/**
 * The options of a redrive, and their checks. Contract: C183.
 *
 * @module
 */

import type { DeadLetter, Envelope } from "../../core/envelope.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  duration,
  flag,
  integer,
  oneOf,
  type OptionCheck,
  plainName,
  refuseOption,
  text,
} from "../../internal/util/option_checks.ts";
import { assertQueueName } from "../../transports/kit/rules.ts";
import { MarkerKeys, type ReplayKeys, type SignedFields } from "./marker.ts";
import type { RedriveCounts, RedriveItem } from "./result.ts";
import { type BodyLimits, DEFAULT_LIMITS } from "../../core/limits.ts";
import { limitsOf } from "../../runtime/api/options.ts";

/** Options of a signed replay marker. */
export interface SignedBypassOptions {
  /** The key ring; the workers' `replayGuard` must know the key that signs. */
  readonly keys: ReplayKeys;
  /**
   * Id of the key that signs. Required when there are several keys.
   *
   * @default {the only key}
   */
  readonly current?: string;
  /**
   * Lifetime of a marker, in milliseconds. It must cover the wait on the queue and all retries.
   *
   * @default {86400000}
   */
  readonly ttlMs?: number;
}

/** Options of `redrive`. */
export interface RedriveOptions {
  /**
   * Target of every message, for instance a sandbox queue.
   *
   * @default {dead_letter.original_queue, else meta.queue}
   */
  readonly toQueue?: string;
  /**
   * Maximum number of messages to examine, skipped ones included; 0 means all.
   *
   * @default {0}
   */
  readonly max?: number;
  /**
   * Reports the plan and moves nothing. A transport without `peek` receives and requeues each
   * message.
   *
   * @default {false}
   */
  readonly dryRun?: boolean;
  /**
   * Chooses the messages to move. It gets the envelope as stored, so encrypted fields stay
   * encrypted, and its `dead_letter` field, which is empty when the broker itself moved the
   * message. Up to 100 calls run at a time. Without `max`, the other messages stay in place where
   * the transport can remove one message; elsewhere the calls must end within the lease.
   *
   * @default {all but poison}
   */
  readonly select?: (envelope: Envelope, record: Partial<DeadLetter>) => boolean | Promise<boolean>;
  /**
   * Marks each message as a replay, so that `ctx.effect` skips: `true` writes `1`, an object writes a signed
   * marker. A transport without headers publishes without a marker.
   *
   * @default {false}
   */
  readonly bypass?: boolean | SignedBypassOptions;
  /**
   * Maximum number of redriven messages per second.
   *
   * @default {Infinity}
   */
  readonly rate?: number;
  /**
   * Maximum length of `items` in the result. The counts and `onProgress` cover all messages.
   *
   * @default {1000}
   */
  readonly maxItems?: number;
  /**
   * Size limits for a dead letter. One that exceeds a limit is not parsed, and is skipped as
   * `tooLarge`.
   *
   * @default {the limits of the client, else the default ones}
   */
  readonly limits?: BodyLimits;
  /**
   * On Kafka and Pulsar, true sends a message to every group or subscription of its topic.
   * Otherwise only the group in which it failed handles it, so set this option if that group no
   * longer exists.
   *
   * @default {false}
   */
  readonly everyGroup?: boolean;
  /**
   * Stops the run. It finishes the writes in flight and resolves with the result so far.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal;
  /**
   * Called with each finished message and the counts so far. The run awaits it, and stops when it
   * throws.
   *
   * @default {undefined}
   */
  readonly onProgress?: (progress: RedriveCounts & { readonly item: RedriveItem }) => unknown;
}

/** Checked options with their defaults. */
export interface ResolvedOptions extends RedriveOptions {
  readonly max: number;
  readonly rate: number;
  readonly maxItems: number;
  readonly limits: Required<BodyLimits>;
  /** Makes the replay marker of a message; undefined without `bypass`. */
  readonly marker: ((fields: SignedFields, nowMs: number) => string | Promise<string>) | undefined;
}

const DEFAULT_TTL_MS = 86_400_000;
const DEFAULT_MAX_ITEMS = 1_000;

/** Checks a number of messages a second. */
export const messageRate: OptionCheck = (name, value) => {
  if (typeof value === "number" && value > 0) return;
  refuseOption(name, value, "a number of messages per second, above 0");
};

const CHECKS: Readonly<Record<keyof RedriveOptions, OptionCheck>> = {
  toQueue: plainName,
  everyGroup: flag,
  max: integer(0),
  dryRun: flag,
  select: callable,
  bypass(name, value) {
    if (typeof value === "boolean" || typeof value === "object") return;
    // A text in this place may be a key.
    refuseOption(name, typeof value === "string" ? "…" : value, "true, false or { keys }");
  },
  rate: messageRate,
  maxItems: integer(0),
  limits: () => {}, // `limitsOf` checks them
  signal: abortSignal,
  onProgress: callable,
};

/** @throws {BabelQueueError} `invalid_option`, naming option, value and bound. */
export function resolveOptions(
  queue: string,
  given: RedriveOptions,
  defaults: Required<BodyLimits> = DEFAULT_LIMITS,
): ResolvedOptions {
  assertQueueName(queue);
  const options = checkOptions(given, CHECKS);
  const { toQueue, max, rate = Infinity, maxItems = DEFAULT_MAX_ITEMS, bypass = false } = options;
  // With a target, a run rescues the messages of a queue whose name has a slip.
  if (toQueue === undefined) plainName("deadLetterQueue", queue);
  if (toQueue === queue) refuseOption("toQueue", toQueue, "a queue other than the source");
  const limits = limitsOf(options.limits, defaults);
  return { ...options, max: max || Infinity, rate, maxItems, limits, marker: markerOf(bypass) };
}

function markerOf(bypass: boolean | SignedBypassOptions): ResolvedOptions["marker"] {
  if (typeof bypass === "boolean") return bypass ? () => "1" : undefined;
  const checks = { keys: () => {}, current: text, ttlMs: duration(1) };
  const { keys, current, ttlMs = DEFAULT_TTL_MS } = checkOptions(bypass, checks, "bypass.");
  const ring = new MarkerKeys(keys, "sign");
  const keyId = current ?? (ring.ids.length === 1 ? ring.ids[0] : undefined);
  oneOf(...ring.ids)("bypass.current", keyId);
  return (fields, nowMs) => ring.sign(keyId!, nowMs + ttlMs, fields);
}
