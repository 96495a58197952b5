/**
 * The shared values of the contract's worked cases. Each comment gives the contract's name.
 *
 * @module
 */

import assert from "node:assert/strict";
import { bytes, text } from "../fixtures/bytes.ts";
import { poisonBlock, poisonRecord } from "../../core/poison.ts";
import {
  decide,
  type DecideOptions,
  type Outcome,
  type Subject,
} from "../../runtime/delivery/decide.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import { NOW_MS, optionsWith, POLICIES } from "./decisions.ts";

/** The URN (`U`). */
export const SAMPLE_URN = "urn:babel:shop:paid";
/** The trace id (`TR`). */
export const SAMPLE_TRACE_ID = "11111111-2222-4333-8444-555555555555";
/** `meta.id` (`ID`). */
export const SAMPLE_MESSAGE_ID = "aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee";
/** A W3C trace parent (`TP`). */
export const SAMPLE_TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/** The `data` of {@linkcode SAMPLE_BODY}. */
export const DATA_MEMBER = '"data":{"id":7,"tags":[]}';
/** The `meta` of {@linkcode SAMPLE_BODY}. */
export const META_MEMBER: string =
  `"meta":{"id":"${SAMPLE_MESSAGE_ID}","queue":"shop","lang":"go","schema_version":1,` +
  '"created_at":1760000000123}';

/** The canonical body, 244 bytes (`B0`). */
export const SAMPLE_BODY: string = sampleBodyWith({});
/** The same after one failed delivery (`B1`). */
export const BODY_AFTER_ONE_ATTEMPT: string = sampleBodyWith({ attempts: '"attempts":1' });
/** The same after two (`B2`). */
export const BODY_AFTER_TWO_ATTEMPTS: string = sampleBodyWith({ attempts: '"attempts":2' });

/** B0 with members spelled otherwise; an empty text leaves one out. */
export function sampleBodyWith(
  members: { job?: string; trace?: string; data?: string; meta?: string; attempts?: string },
): string {
  const {
    job = `"job":"${SAMPLE_URN}"`,
    trace = `"trace_id":"${SAMPLE_TRACE_ID}"`,
    data = DATA_MEMBER,
    meta = META_MEMBER,
    attempts = '"attempts":0',
  } = members;
  return `{${[job, trace, data, meta, attempts].filter((member) => member !== "").join(",")}}`;
}

/** A `dead_letter` member as text; error and exception are null unless given. */
export function deadLetterText(
  reason: string,
  attempts: number,
  queue: string,
  error: string | null = null,
  exception: string | null = null,
): string {
  return `"dead_letter":{"reason":"${reason}","error":${JSON.stringify(error)},` +
    `"exception":${JSON.stringify(exception)},"failed_at":${NOW_MS},` +
    `"original_queue":"${queue}","attempts":${attempts},"lang":"node"}`;
}

/** A poison record's text with the cause cut out, so that only what the contract fixes is left. */
export function poisonText(
  body: Uint8Array | string,
  attempts = 0,
  originalQueue = "shop",
): string {
  const block = poisonBlock({
    cause: "CAUSE",
    originalQueue,
    attempts,
    failedAtMs: NOW_MS,
  });
  return text(poisonRecord(typeof body === "string" ? bytes(body) : body, block));
}

/** `DL("poison", attempts, "shop")` of the worked cases. */
export function poisonDeadLetter(attempts = 0): string {
  return deadLetterText(
    "poison",
    attempts,
    "shop",
    "Undecodable BabelQueue body: CAUSE",
    "BabelQueueError",
  );
}

/** A failed handler. */
export const FAILED_OUTCOME: Outcome = { kind: "failed", error: new Error("boom") };

/** One decision on a broker, B0 from queue `shop` unless overridden. */
export function decideOn(
  broker: string,
  outcome: Outcome,
  overrides: Partial<DecideOptions> = {},
  delivery: Partial<Omit<Subject, "body">> & { body?: Uint8Array | string } = {},
): Settlement {
  return decisionOn(broker, outcome, overrides, delivery).settlement;
}

/** As {@linkcode decideOn}, with the local delay. */
export function decisionOn(
  broker: string,
  outcome: Outcome,
  overrides: Partial<DecideOptions> = {},
  delivery: Partial<Omit<Subject, "body">> & { body?: Uint8Array | string } = {},
): ReturnType<typeof decide> {
  const policy = POLICIES[broker] ?? assert.fail(`no broker '${broker}'`);
  const { body = SAMPLE_BODY, ...rest } = delivery;
  return decide(
    outcome,
    {
      queue: "shop",
      metaQueue: "shop",
      reconciled: 0,
      nowMs: NOW_MS,
      random: 0.25,
      ...rest,
      body: typeof body === "string" ? bytes(body) : body,
    },
    policy,
    optionsWith(overrides),
  );
}

/** The record, its text and its queue; fails for any other settlement. */
export function recordOf(settlement: Settlement): { queue: string; reason: string; text: string } {
  assert.equal(settlement.kind, "deadLetter");
  assert.ok(settlement.kind === "deadLetter");
  return { queue: settlement.queue, reason: settlement.reason, text: text(settlement.record) };
}

/** The retry copy's text and count; fails for any other settlement. */
export function retryOf(
  settlement: Settlement,
): { text: string; attempts: number; delayMs: number } {
  assert.equal(settlement.kind, "retry");
  assert.ok(settlement.kind === "retry");
  return {
    text: text(settlement.body),
    attempts: settlement.attempts,
    delayMs: settlement.delayMs,
  };
}
