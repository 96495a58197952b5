/**
 * Examines a delivery before any handler runs.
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
import { type Outcome, recordsOn } from "./decide.ts";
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
  /** Earlier deliveries: the count of the body and of the broker, combined. */
  readonly reconciled: number;
  /** True for the cause of a crash. No handler runs, so this delivery is not an attempt. */
  readonly neverSettled: boolean;
  /** The handler's own cap of attempts. */
  readonly maxAttempts: number | undefined;
  /** The handler's own waits before a retry. */
  readonly retry: RetryOptions | undefined;
  /** True when the body has the canonical shape, so that a splice need not validate it again. */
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
 * Examines a delivery before any handler runs: gate, limits, identity, version, strictness, route. A body that
 * may not reach a handler never does. Contract: C135, G40.
 *
 * @param delivery The delivery.
 * @param rules The rules.
 * @returns What is known of the message, and what happens next.
 */
export function examine(delivery: Delivery, rules: ExaminationRules): Examination {
  const { body: bytes, counting, queue } = delivery;
  if (versionGate(delivery.schemaVersion) === "gated") {
    const next: Outcome = { kind: "gated", version: delivery.schemaVersion };
    const message = { ...UNREAD, reconciled: reconcile(null, counting) };
    return { message, next, warnings: NO_WARNINGS };
  }
  const excess = excessOf(bytes, rules.options.limits);
  if (excess !== null) {
    // Only its head and its tail are read.
    const { urn, messageId } = frameOfBytes(bytes) ?? UNREAD;
    const message = { ...UNREAD, urn, messageId, reconciled: reconcile(null, counting) };
    return { message, next: { kind: "poison", cause: excess }, warnings: NO_WARNINGS };
  }
  const wide = rules.choices.validatesAll;
  let body = validateBody(bytes, { wide });
  const fields = body.route;
  const cause = delivery.undecodable ? "unreadable to the transport" : poisonCause(body, rules);
  if (cause !== null) {
    const { urn, messageId } = fields;
    // The count in a body that is refused is not read. Contract: P10, Q11, M4.
    const message = { ...UNREAD, urn, messageId, reconciled: reconcile(null, counting) };
    const hinted = cause + hintOf(bytes);
    return { message, next: { kind: "poison", cause: hinted }, warnings: NO_WARNINGS };
  }
  // Only the validation sees a second `job` behind `data`, and the last one counts.
  const ownUrn = fields.urn;
  const urn = urnOf(delivery.route, ownUrn);
  const route = rules.router.find(urn, queue);
  if (route?.bigint && body.inexactIntegers) {
    body = validateBody(bytes, { bigint: true, wide });
  }
  const reconciled = reconcile(fields.attempts, counting);
  const maxAttempts = route?.maxAttempts ?? rules.options.maxAttempts;
  const keepsRecords = recordsOn(rules) || rules.choices.keepsExhausted;
  const verdict = route &&
    crashVerdict(delivery, rules.choices.crashCount, reconciled, maxAttempts, keepsRecords);
  const neverSettled = verdict === "cause";
  const message: MessageFacts = {
    urn,
    messageId: fields.messageId,
    // The handler gets a new id for a missing or blank trace id. The body stays unchanged.
    traceId: fields.traceId ?? uuid(),
    metaQueue: fields.metaQueue,
    reconciled,
    neverSettled,
    maxAttempts: route?.maxAttempts,
    retry: route?.retry,
    canonical: body.canonical,
  };
  const warnings = warningsOf(body, urn, ownUrn, route);
  if (route === undefined) {
    return {
      message,
      next: { kind: "unknown_urn", error: new UnknownUrnError(urn, queue) },
      warnings,
    };
  }
  if (!neverSettled) {
    const suspect = verdict === "clear" ? undefined : verdict;
    return { message, next: { kind: "dispatch", route, body, suspect }, warnings };
  }
  const deliveries = Math.max(reconciled, delivery.crashes ?? 0);
  const error = neverSettledError(fields.messageId, queue, deliveries, maxAttempts);
  return { message, next: { kind: "neverSettled", error }, warnings };
}

/** The native route decides where there is one. Contract: P12a. */
function urnOf(native: string | undefined, own: string): string {
  return native === undefined || isBlank(native) ? own : trimAscii(native);
}

/** SNS writes `Type` first. Without raw delivery, the envelope is a string inside its notification. */
function hintOf(body: Uint8Array): string {
  const head = String.fromCharCode(...body.subarray(0, 512));
  return /^\s*\{\s*"Type"\s*:\s*"Notification".*"TopicArn"/s.test(head)
    ? "; it is a notification of Amazon SNS: turn on raw message delivery for the subscription"
    : "";
}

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
  ownUrn: string,
  route: HandlerRoute | undefined,
): readonly ExaminationWarning[] {
  const incomplete = body.missing.length > 0 && route !== undefined;
  const inexact = route?.bigint === false && body.inexactIntegers;
  if (urn === ownUrn && body.warnings.length === 0 && !incomplete && !inexact) return NO_WARNINGS;
  const warnings: ExaminationWarning[] = [];
  if (urn !== ownUrn) {
    warnings.push({
      code: "routeMismatch",
      message: `routed on '${urn}', the body says '${ownUrn}'`,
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

/** The envelope that a handler sees; missing members read as C48a says. */
export function envelopeFor(body: Validation, message: MessageFacts): Envelope {
  return {
    ...body.envelope(),
    job: body.envelope()["job"] ?? message.urn,
    trace_id: message.traceId,
    data: body.data,
    meta: body.meta,
    attempts: body.envelopeAttempts,
  } as unknown as Envelope;
}
