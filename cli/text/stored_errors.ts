/**
 * Redacts the errors that are stored in dead letters, job records and workers' reports. A message's
 * data is never touched, even if it has a field named `error`.
 *
 * @module
 */

import type { FoundMessage } from "@bq/core/operations";
import { isContainer, mapMembers } from "@bq/core/operations";

type Redact = (text: string) => string;

/** The names of members that contain an error's text, such as `error` and `lastError`. */
const ERROR_MEMBER = /^(?:errors?|causes?|parked|problem|\w+Error)$/;
/** The members whose content belongs to the application. */
const APPLICATION_MEMBERS: readonly string[] = ["data", "result", "progress", "headers"];

/** A JSON string, which may be cut off by the end of the text, or a bracket. */
const STRING_OR_BRACKET = /"[^"\\]*(?:\\.[^"\\]*)*"?|[{}[\]]/g;

/** Copies a command's result, with every text inside an error member redacted. */
export function redactErrorMembers(value: unknown, redact: Redact, isInError = false): unknown {
  if (typeof value === "string") return isInError ? redact(value) : value;
  if (!isContainer(value)) return value;
  return mapMembers(
    value,
    (member, name) =>
      APPLICATION_MEMBERS.includes(name)
        ? member
        : redactErrorMembers(member, redact, isInError || ERROR_MEMBER.test(name)),
  );
}

/** Redacts the strings in a body's `dead_letter` member. All other text keeps its spelling. */
export function redactDeadLetterText(body: string, redact: Redact): string {
  if (!body.includes('"dead_letter"')) return body;
  let depth = 0;
  let isInDeadLetter = false;
  return body.replace(STRING_OR_BRACKET, (token) => {
    if (!token.startsWith('"')) depth += "{[".includes(token) ? 1 : -1;
    // A nested value of the envelope directly follows its member's name.
    else if (depth === 1) isInDeadLetter = token === '"dead_letter"';
    else if (isInDeadLetter) return redactJsonString(token, redact);
    return token;
  });
}

/** Decodes the string first, because escapes such as PHP's `\/` would disguise a URL. */
function redactJsonString(token: string, redact: Redact): string {
  let text: string;
  try {
    text = JSON.parse(token);
  } catch {
    return redact(token.replaceAll("\\/", "/"));
  }
  const redacted = redact(text);
  return redacted === text ? token : JSON.stringify(redacted);
}

/** Returns a message's headers. A broker's own dead letter may repeat its error in one of them. */
export function redactErrorHeaders(
  { headers, deadLetter }: Pick<FoundMessage, "headers" | "deadLetter">,
  redact: Redact,
): FoundMessage["headers"] {
  const error = deadLetter?.error;
  if (!error) return headers;
  return Object.fromEntries(
    Object.entries(headers).map((
      [name, value],
    ) => [name, value.includes(error) ? redact(value) : value]),
  );
}
