/**
 * Reads a received message, and decides whether a handler may run. The first check that fails gives
 * the delivery its outcome:
 *
 * 1. `gated`: the broker's metadata names an unsupported schema version, so the body is not read.
 * 2. `poison`: the body exceeds the client's limits, or is not a usable envelope.
 * 3. `unknown_urn`: no handler is registered for its _URN_, the name of the message's type.
 * 4. `neverSettled`: the message was delivered repeatedly and never acknowledged or retried, so it
 *    is assumed to crash its workers.
 *
 * The evidence for `neverSettled` is the broker's delivery count, or `delivery.crashes`, which some
 * transports record themselves.
 *
 * A message that passes every check is _dispatched_ to its handler. Nothing here has an effect on
 * the broker: `decide.ts` chooses what to do about an outcome.
 *
 * "Contract:" cites the numbered rules in `docs/contract/`.
 *
 * @module
 */

import { reconcile } from "../../core/attempts.ts";
import { isBlank, trimAscii } from "../../core/blank.ts";
import type { Envelope, JsonObject } from "../../core/envelope.ts";
import { UnknownUrnError } from "../../core/errors.ts";
import { versionGate } from "../../core/version_gate.ts";
import { validateBody, type Validation } from "../../core/reading.ts";
import { uuid } from "../../core/uuid.ts";
import type { Choices } from "./choices.ts";
import { writesDeadLetters } from "./dead_letters.ts";
import type { Outcome } from "./decision.ts";
import { readForHandler } from "./long_integers.ts";
import type { WarningCode } from "../api/events.ts";
import { crashVerdict, neverSettledError, type Suspicion } from "../isolation/verdict.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { HandlerRoute, Router } from "../api/router.ts";
import { findLimitOfDelivery } from "../../core/stored_limits.ts";
import { frameOfBytes } from "../../core/routing_fields.ts";
import type { ResolvedOptions, RetryOptions } from "../api/options.ts";

/** What a worker knows about a message, from its body, its delivery count and its handler. */
export interface MessageFacts {
  /** The URN that the message is routed on; empty if none was read. */
  readonly urn: string;
  /** `meta.id`; empty when the message has none. */
  readonly messageId: string;
  /** The message's trace id, or a new one if it has none. */
  readonly traceId: string;
  /** `meta.queue`, or null if that is not a string. */
  readonly metaQueue: string | null;
  /** The number of earlier deliveries: the body's `attempts`, combined with the broker's count. */
  readonly reconciled: number;
  /**
   * True if earlier deliveries were never settled, so the message is blamed for crashing workers.
   * No handler runs, so this delivery is not an attempt.
   */
  readonly neverSettled: boolean;
  /** The handler's override of the client's `maxAttempts`. */
  readonly maxAttempts: number | undefined;
  /** The handler's override of the client's retry delays. */
  readonly retry: RetryOptions | undefined;
  /**
   * True when the body is laid out exactly as this library writes it. A retry or a dead letter can
   * then edit its bytes without scanning them again.
   */
  readonly canonical: boolean;
}

/** The placeholder for a message whose body has not been read. */
export const UNREAD: MessageFacts = {
  urn: "",
  messageId: "",
  traceId: "",
  metaQueue: null,
  reconciled: 0,
  neverSettled: false,
  maxAttempts: undefined,
  retry: undefined,
  canonical: false,
};

/** Returns the client's options, with the overrides of the message's handler applied. */
export function optionsFor(
  { maxAttempts, retry }: MessageFacts,
  clientOptions: ResolvedOptions,
): ResolvedOptions {
  if (maxAttempts === undefined && retry === undefined) return clientOptions;
  return {
    ...clientOptions,
    maxAttempts: maxAttempts ?? clientOptions.maxAttempts,
    retry: { ...clientOptions.retry, ...retry },
  };
}

/** A message that a handler may process. */
export interface Dispatch {
  readonly kind: "dispatch";
  readonly route: HandlerRoute;
  readonly body: Validation;
  /** Set if the message may have caused a crash, and so must run apart from other messages. */
  readonly suspect: Suspicion | undefined;
}

export interface ExaminationRules {
  readonly router: Router;
  /** The behaviour that differs between brokers. */
  readonly choices: Choices;
  readonly options: ResolvedOptions;
}

export interface ExaminationWarning {
  readonly code: WarningCode;
  readonly message: string;
}

export interface Examination {
  readonly message: MessageFacts;
  /** What happens next: the dispatch to a handler, or the outcome if no handler may run. */
  readonly next: Dispatch | Outcome;
  readonly warnings: readonly ExaminationWarning[];
}

const NO_WARNINGS: readonly ExaminationWarning[] = [];

/**
 * Decodes a delivery, and finds its handler or else its outcome. The checks must run in the order
 * listed at the top of this file. Contract: C135, G40.
 */
export function examine(delivery: Delivery, rules: ExaminationRules): Examination {
  const { body: bytes, counting: brokerCounters, queue } = delivery;
  if (versionGate(delivery.schemaVersion) === "gated") {
    const next: Outcome = { kind: "gated", version: delivery.schemaVersion };
    const message = { ...UNREAD, reconciled: reconcile(null, brokerCounters) };
    return { message, next, warnings: NO_WARNINGS };
  }
  const exceededLimit = findLimitOfDelivery(bytes, rules.options.limits);
  if (exceededLimit !== null) {
    // The body is too costly to parse. To identify the message anyway, take its URN and id from its
    // _frame_, the few bytes before and after `data`.
    const { urn, messageId } = frameOfBytes(bytes) ?? UNREAD;
    const message = { ...UNREAD, urn, messageId, reconciled: reconcile(null, brokerCounters) };
    return { message, next: { kind: "poison", cause: exceededLimit }, warnings: NO_WARNINGS };
  }
  // Some brokers' contracts make an invalid number or string poison anywhere in the body. The
  // option `wide` then extends the validation to the fields outside `data`.
  const body = validateBody(bytes, { wide: rules.choices.validatesAll });
  const envelopeFields = body.route;
  const poisonReason = delivery.undecodable
    ? "unreadable to the transport"
    : findPoisonCause(body, rules);
  if (poisonReason !== null) {
    const { urn, messageId } = envelopeFields;
    // The `attempts` of a poison body is ignored, so only the broker's counters apply.
    // Contract: P10, Q11, M4.
    const message = { ...UNREAD, urn, messageId, reconciled: reconcile(null, brokerCounters) };
    const causeWithHint = poisonReason + snsWrapperHint(bytes);
    return { message, next: { kind: "poison", cause: causeWithHint }, warnings: NO_WARNINGS };
  }
  // The URN is in the key `job`. If the JSON has that key twice, the last one counts, so take it
  // from the validated body and not from the frame.
  const bodyUrn = envelopeFields.urn;
  const brokerUrn = delivery.route;
  const urn = chooseRoutingUrn(brokerUrn, bodyUrn);
  const handlerRoute = rules.router.find(urn, queue);
  const earlierDeliveries = reconcile(envelopeFields.attempts, brokerCounters);
  const maxAttempts = handlerRoute?.maxAttempts ?? rules.options.maxAttempts;
  // A crash casts suspicion on every message in the worker. `crashVerdict` clears this message,
  // keeps it a suspect, or blames it ("cause"). Blame needs more evidence if the message would then
  // be lost, because neither our dead-letter queue nor the broker (`keepsExhausted`) would keep it.
  const keepsFailedMessages = writesDeadLetters(rules) || rules.choices.keepsExhausted;
  const verdict = handlerRoute &&
    crashVerdict(
      delivery,
      rules.choices.crashCountSource,
      earlierDeliveries,
      maxAttempts,
      keepsFailedMessages,
    );
  const neverSettled = verdict === "cause";
  const message: MessageFacts = {
    urn,
    messageId: envelopeFields.messageId,
    // The handler gets a new id for a missing or blank trace id. The body stays unchanged.
    traceId: envelopeFields.traceId ?? uuid(),
    metaQueue: envelopeFields.metaQueue,
    reconciled: earlierDeliveries,
    neverSettled,
    maxAttempts: handlerRoute?.maxAttempts,
    retry: handlerRoute?.retry,
    canonical: body.canonical,
  };
  const warnings = collectWarnings(body, urn, bodyUrn, handlerRoute);
  if (handlerRoute === undefined) {
    return {
      message,
      next: { kind: "unknown_urn", error: new UnknownUrnError(urn, queue) },
      warnings,
    };
  }
  if (!neverSettled) {
    const suspect = verdict === "clear" ? undefined : verdict;
    const next: Dispatch = {
      kind: "dispatch",
      route: handlerRoute,
      body: readForHandler(bytes, handlerRoute.bigint, body),
      suspect,
    };
    // These copies let the payload die young; see `renew_map.ts`.
    const examination = { message: { ...message }, next: { ...next }, warnings };
    return { ...examination };
  }
  const deliveryCount = Math.max(earlierDeliveries, delivery.crashes ?? 0);
  const error = neverSettledError(envelopeFields.messageId, queue, deliveryCount, maxAttempts);
  return { message, next: { kind: "neverSettled", error }, warnings };
}

/** A URN in the broker's metadata takes precedence over the one in the body. Contract: P12a. */
function chooseRoutingUrn(brokerUrn: string | undefined, bodyUrn: string): string {
  return brokerUrn === undefined || isBlank(brokerUrn) ? bodyUrn : trimAscii(brokerUrn);
}

/**
 * Returns advice on enabling raw delivery if the body is an Amazon SNS notification, and otherwise
 * an empty string. Without raw delivery, SNS wraps the envelope in JSON whose first key is `Type`.
 */
function snsWrapperHint(body: Uint8Array): string {
  const bodyPrefix = String.fromCharCode(...body.subarray(0, 512));
  return /^\s*\{\s*"Type"\s*:\s*"Notification".*"TopicArn"/s.test(bodyPrefix)
    ? "; it is a notification of Amazon SNS: turn on raw message delivery for the subscription"
    : "";
}

/** Returns why no handler may see a body, or null if one may. */
function findPoisonCause(body: Validation, rules: ExaminationRules): string | null {
  if (body.status !== "ok") return body.cause;
  if (!body.versionSupported) return "unsupported meta.schema_version";
  if (rules.choices.needsAttempts && body.missing.includes("attempts")) {
    return "attempts is missing";
  }
  if (rules.options.strict && body.missing.length > 0) {
    return `incomplete: ${body.missing.join(", ")}`;
  }
  return null;
}

function collectWarnings(
  body: Validation,
  urn: string,
  bodyUrn: string,
  handlerRoute: HandlerRoute | undefined,
): readonly ExaminationWarning[] {
  const isIncomplete = body.missing.length > 0 && handlerRoute !== undefined;
  if (urn === bodyUrn && body.warnings.length === 0 && !isIncomplete) return NO_WARNINGS;
  const warnings: ExaminationWarning[] = [];
  if (urn !== bodyUrn) {
    warnings.push({
      code: "routeMismatch",
      message: `the message was routed by the URN '${urn}' in the broker's metadata, but its ` +
        `body has the URN '${bodyUrn}'`,
    });
  }
  warnings.push(...body.warnings);
  // Warn once however many fields are missing, and not at all if this worker has no handler for the
  // message. Contract: G11.
  if (isIncomplete) {
    const message = `the envelope is missing ${body.missing.join(", ")}`;
    warnings.push({ code: "incompleteEnvelope", message });
  }
  return warnings;
}

/**
 * Returns the envelope that a handler sees. Missing members get defaults: a fresh trace id, null
 * for `data`, an empty `meta`, and 0 attempts. Contract: C48a.
 */
export function envelopeFor(body: Validation, message: MessageFacts, meta: JsonObject): Envelope {
  return {
    ...body.envelope(),
    job: body.envelope()["job"] ?? message.urn,
    trace_id: message.traceId,
    data: body.data,
    meta,
    // As written in the body: neither capped nor combined with the broker's count.
    attempts: body.envelopeAttempts,
  } as unknown as Envelope;
}
