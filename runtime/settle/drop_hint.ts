/**
 * Builds the ending of a `dropped` event's log line. The SDKs of all languages log a drop with the
 * same reasons and the trace id, so that one search finds every drop in a mixed system.
 *
 * @module
 */

import { MAX_MESSAGE_LENGTH, truncateText } from "../../core/shorten.ts";
import type { DropReason } from "../api/events.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/**
 * Returns the contract's reason and the trace id, if the message has one. Returns an empty string
 * for a drop that the strategy `delete` asked for. Contract: G56.
 */
export function dropHint(reason: DropReason, traceId: string, env: DeliveryEnvironment): string {
  if (reason !== "failed" && env.options.onUnknownUrn === "delete") return "";
  const trace = traceId === "" ? "" : ` trace_id=${truncateText(traceId, MAX_MESSAGE_LENGTH)}`;
  return `reason=${contractReason(reason, env)}${trace}`;
}

function contractReason(reason: DropReason, { options, transport }: DeliveryEnvironment): string {
  if (reason === "failed") return "exhausted";
  if (options.onUnknownUrn === "dead_letter") return "dead_letter_disabled";
  if (reason === "unknown_urn") return "unknown_urn";
  const wasRetried = reason === "poison" && transport.policy.poison.off === "retry";
  return wasRetried ? "exhausted" : "dead_letter_disabled";
}
