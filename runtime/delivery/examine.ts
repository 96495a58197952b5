/**
 * Reads a received message, and decides whether a handler may run. The first check that fails gives
 * the delivery its outcome:
 *
 * 1. `gated`: the broker's metadata names an unsupported schema version, so the body is not read.
 * 2. `poison`: the body exceeds the client's limits, or is no usable envelope.
 * 3. `unknown_urn`: no handler is registered for its _URN_, the name of the message's type.
 * 4. `neverSettled`: it was delivered repeatedly and never acknowledged or retried, so it is taken
 *    to crash its workers.
 *
 * There are two kinds of evidence for 4: the broker's count of deliveries (`crashCountSource` says
 * where it is kept), and `delivery.crashes`, which some transports record themselves.
 *
 * A message that passes them all is _dispatched_ to its handler. Nothing here has an effect on the
 * broker: `decide.ts` says what to do about an outcome.
 *
 * "Contract:" cites the numbered rules in `docs/contract/`.
 *
 * @module
 */

import { reconcile } from "../../core/attempts.ts";
import { isBlank, trimAscii } from "../../core/blank.ts";
import type { Envelope } from "../../core/envelope.ts";
import { UnknownUrnError } from "../../core/errors.ts";
import { versionGate } from "../../core/version_gate.ts";
import { validateBody, type Validation } from "../../core/reading.ts";
import { uuid } from "../../core/uuid.ts";
import type { Choices } from "./choices.ts";
import { type Outcome, writesDeadLetters } from "./decide.ts";
import type { WarningCode } from "../api/events.ts";
import { crashVerdict, neverSettledError, type Suspicion } from "../isolation/verdict.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { HandlerRoute, Router } from "../api/router.ts";
import { excessOf } from "../../core/limits.ts";
import { frameOfBytes } from "../../core/routing_fields.ts";
import type { ResolvedOptions, RetryOptions } from "../api/options.ts";

/** The facts that a worker knows of a message: what was read of its body, and its count. */
export interface MessageFacts {
  /** The URN it is routed on; empty while nothing was read. */
  readonly urn: string;
  /** `meta.id`; empty when the message has none. */
  readonly messageId: string;
  /** Its trace id, or a fresh one. */
  readonly traceId: string;
  /** `meta.queue`, where it is a string. */
  readonly metaQueue: string | null;
  /** The number of earlier deliveries, from the body's `attempts` and the broker's own count. */
  readonly reconciled: number;
  /**
   * True when its earlier deliveries were never settled, so that it is blamed for crashing workers.
   * No handler runs, so this delivery is not an attempt.
   */
  readonly neverSettled: boolean;
  /** The handler's own cap of attempts. */
  readonly maxAttempts: number | undefined;
  /** The handler's own waits before a retry. */
  readonly retry: RetryOptions | undefined;
  /**
   * True when the body is laid out exactly as this library writes it. A retry or a dead letter can
   * then edit its bytes without scanning them again.
   */
  readonly canonical: boolean;
}

/** The facts of a message that was not read. */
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

/** Returns the client's options, with those that the handler of a message has set for itself. */
export function optionsFor(
  { maxAttempts, retry }: MessageFacts,
  client: ResolvedOptions,
): ResolvedOptions {
  if (maxAttempts === undefined && retry === undefined) return client;
  return {
    ...client,
    maxAttempts: maxAttempts ?? client.maxAttempts,
    retry: { ...client.retry, ...retry },
  };
}

/** A message that a handler may process. */
export interface Dispatch {
  readonly kind: "dispatch";
  readonly route: HandlerRoute;
  readonly body: Validation;
  /** Set when it may have caused a crash, and so must run alone. */
  readonly suspect: Suspicion | undefined;
}

/** The rules that a delivery is examined by. */
export interface ExaminationRules {
  readonly router: Router;
  /** The behaviour that differs between brokers. */
  readonly choices: Choices;
  readonly options: ResolvedOptions;
}

/** A warning about a message. */
export interface ExaminationWarning {
  readonly code: WarningCode;
  readonly message: string;
  /** True when it is emitted only the first time for a URN. */
  readonly once?: true;
}

/** Result of an examination. */
export interface Examination {
  readonly message: MessageFacts;
  /** The handler to run, or the outcome without one. */
  readonly next: Dispatch | Outcome;
  readonly warnings: readonly ExaminationWarning[];
}

const NO_WARNINGS: readonly ExaminationWarning[] = [];

/**
 * Returns what is known of a message, and either its handler or the outcome that it gets without
 * one. Contract: C135, G40.
 */
export function examine(delivery: Delivery, rules: ExaminationRules): Examination {
  const { body: bytes, counting: brokerCounters, queue } = delivery;
  if (versionGate(delivery.schemaVersion) === "gated") {
    const next: Outcome = { kind: "gated", version: delivery.schemaVersion };
    const message = { ...UNREAD, reconciled: reconcile(null, brokerCounters) };
    return { message, next, warnings: NO_WARNINGS };
  }
  const exceededLimit = excessOf(bytes, rules.options.limits);
  if (exceededLimit !== null) {
    // The body is too costly to parse. Take the URN and the id from its _frame_, the few bytes
    // before and after `data`.
    const { urn, messageId } = frameOfBytes(bytes) ?? UNREAD;
    const message = { ...UNREAD, urn, messageId, reconciled: reconcile(null, brokerCounters) };
    return { message, next: { kind: "poison", cause: exceededLimit }, warnings: NO_WARNINGS };
  }
  // Some brokers' contracts make an invalid number or string poison anywhere in the body. A `wide`
  // validation therefore also looks outside `data`.
  const wide = rules.choices.validatesAll;
  let body = validateBody(bytes, { wide });
  const envelopeFields = body.route;
  const poisonReason = delivery.undecodable
    ? "unreadable to the transport"
    : poisonCause(body, rules);
  if (poisonReason !== null) {
    const { urn, messageId } = envelopeFields;
    // The count in a body that is refused is not read. Contract: P10, Q11, M4.
    const message = { ...UNREAD, urn, messageId, reconciled: reconcile(null, brokerCounters) };
    const causeWithHint = poisonReason + snsHintOf(bytes);
    return { message, next: { kind: "poison", cause: causeWithHint }, warnings: NO_WARNINGS };
  }
  // The URN is in the key `job`. If the JSON has that key twice, the last one counts, so take it
  // from the validated body and not from the frame.
  const bodyUrn = envelopeFields.urn;
  const brokerUrn = delivery.route;
  const urn = routingUrnOf(brokerUrn, bodyUrn);
  const handlerRoute = rules.router.find(urn, queue);
  // The first parse rounded large integers, and this handler wants them exact.
  if (handlerRoute?.bigint && body.inexactIntegers) {
    body = validateBody(bytes, { bigint: true, wide });
  }
  const reconciled = reconcile(envelopeFields.attempts, brokerCounters);
  const maxAttempts = handlerRoute?.maxAttempts ?? rules.options.maxAttempts;
  // A crash casts suspicion on every message in the worker. `crashVerdict` clears this one, keeps
  // it a suspect, or names it the "cause". It is slower to blame a message that would then be lost,
  // because neither our dead-letter queue nor the broker's own (`keepsExhausted`) would keep it.
  const keepsFailedMessages = writesDeadLetters(rules) || rules.choices.keepsExhausted;
  const verdict = handlerRoute &&
    crashVerdict(
      delivery,
      rules.choices.crashCountSource,
      reconciled,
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
    reconciled,
    neverSettled,
    maxAttempts: handlerRoute?.maxAttempts,
    retry: handlerRoute?.retry,
    canonical: body.canonical,
  };
  const warnings = warningsOf(body, urn, bodyUrn, handlerRoute);
  if (handlerRoute === undefined) {
    return {
      message,
      next: { kind: "unknown_urn", error: new UnknownUrnError(urn, queue) },
      warnings,
    };
  }
  if (!neverSettled) {
    const suspect = verdict === "clear" ? undefined : verdict;
    return { message, next: { kind: "dispatch", route: handlerRoute, body, suspect }, warnings };
  }
  const deliveries = Math.max(reconciled, delivery.crashes ?? 0);
  const error = neverSettledError(envelopeFields.messageId, queue, deliveries, maxAttempts);
  return { message, next: { kind: "neverSettled", error }, warnings };
}

/** A URN in the broker's metadata takes precedence over the one in the body. Contract: P12a. */
function routingUrnOf(brokerUrn: string | undefined, bodyUrn: string): string {
  return brokerUrn === undefined || isBlank(brokerUrn) ? bodyUrn : trimAscii(brokerUrn);
}

/**
 * Without raw delivery, Amazon SNS wraps the envelope in a notification, whose first key is `Type`.
 * Returns advice for such a body, and an empty string for any other.
 */
function snsHintOf(body: Uint8Array): string {
  const head = String.fromCharCode(...body.subarray(0, 512));
  return /^\s*\{\s*"Type"\s*:\s*"Notification".*"TopicArn"/s.test(head)
    ? "; it is a notification of Amazon SNS: turn on raw message delivery for the subscription"
    : "";
}

/** Returns why no handler may see a body, or null if one may. */
function poisonCause(body: Validation, rules: ExaminationRules): string | null {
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

function warningsOf(
  body: Validation,
  urn: string,
  bodyUrn: string,
  handlerRoute: HandlerRoute | undefined,
): readonly ExaminationWarning[] {
  const incomplete = body.missing.length > 0 && handlerRoute !== undefined;
  const inexact = handlerRoute?.bigint === false && body.inexactIntegers;
  if (urn === bodyUrn && body.warnings.length === 0 && !incomplete && !inexact) return NO_WARNINGS;
  const warnings: ExaminationWarning[] = [];
  if (urn !== bodyUrn) {
    warnings.push({
      code: "routeMismatch",
      message: `routed on '${urn}', the body says '${bodyUrn}'`,
    });
  }
  warnings.push(...body.warnings);
  // One event whatever is missing, and none for a message that this worker does not handle. Contract: G11.
  if (incomplete) {
    const message = `the message lacks ${body.missing.join(", ")}`;
    warnings.push({ code: "incompleteEnvelope", message });
  }
  if (inexact) {
    const message =
      "data has integers beyond 2^53, which are rounded; the handler option 'bigint' " +
      "keeps them exact";
    warnings.push({ code: "inexactIntegers", message, once: true });
  }
  return warnings;
}

/**
 * Returns the envelope that a handler sees. Missing members get defaults: a fresh trace id, null
 * for `data`, an empty `meta`, and 0 attempts. Contract: C48a.
 */
export function envelopeFor(body: Validation, message: MessageFacts): Envelope {
  return {
    ...body.envelope(),
    job: body.envelope()["job"] ?? message.urn,
    trace_id: message.traceId,
    data: body.data,
    meta: body.meta,
    // As written in the body: neither capped nor combined with the broker's count.
    attempts: body.envelopeAttempts,
  } as unknown as Envelope;
}
