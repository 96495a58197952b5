/**
 * Shared values and helpers for the contract's _test vectors_, its examples with fixed inputs and
 * results. A name in parentheses, such as `B0`, is the contract's name for the value.
 *
 * @module
 */

import assert from "node:assert/strict";
import { bytes, text } from "../fixtures/bytes.ts";
import { poisonBlock, poisonRecord } from "../../core/poison.ts";
import { decide } from "../../runtime/delivery/decide.ts";
import type { DecideOptions, Outcome, Subject } from "../../runtime/delivery/decision.ts";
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
/** The sample body after one failed attempt (`B1`). */
export const BODY_AFTER_ONE_ATTEMPT: string = sampleBodyWith({ attempts: '"attempts":1' });
/** The sample body after two failed attempts (`B2`). */
export const BODY_AFTER_TWO_ATTEMPTS: string = sampleBodyWith({ attempts: '"attempts":2' });

/** Returns the sample body with members replaced by raw `"key":value` text. `""` omits a member. */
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

/** Returns a `dead_letter` member as JSON text. */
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

/** Returns a poison body's dead letter. `CAUSE` stands for text that the contract leaves open. */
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

/** Returns the `dead_letter` member expected for poison (`DL("poison", attempts, "shop")`). */
export function poisonDeadLetter(attempts = 0): string {
  return deadLetterText(
    "poison",
    attempts,
    "shop",
    "Undecodable BabelQueue body: CAUSE",
    "BabelQueueError",
  );
}

/** The outcome of a handler that throws. */
export const FAILED_OUTCOME: Outcome = { kind: "failed", error: new Error("boom") };

/** Returns a broker's settlement, by default for the sample body's first delivery from `shop`. */
export function decideOn(
  broker: string,
  outcome: Outcome,
  overrides: Partial<DecideOptions> = {},
  delivery: Partial<Omit<Subject, "body">> & { body?: Uint8Array | string } = {},
): Settlement {
  return decisionOn(broker, outcome, overrides, delivery).settlement;
}

/** Like {@linkcode decideOn}, but returns the whole decision, including the wait in the worker. */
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

/** Returns a dead letter's queue, reason and body. Fails for any other settlement. */
export function recordOf(settlement: Settlement): { queue: string; reason: string; text: string } {
  assert.equal(settlement.kind, "deadLetter");
  assert.ok(settlement.kind === "deadLetter");
  return { queue: settlement.queue, reason: settlement.reason, text: text(settlement.record) };
}

/** Returns a retry's body, attempt count and delay. Fails for any other settlement. */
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
