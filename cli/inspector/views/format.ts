/**
 * Formats text, numbers and times for the inspector's pages. The returned strings are not
 * HTML-escaped, because the `html` templates escape whatever they interpolate.
 *
 * @module
 */

import { unicodeEscape } from "@bq/core/transport";
import { html } from "hono/html";
import type { HtmlEscapedString } from "hono/utils/html";
import { redact } from "../../text/secrets.ts";

/** An HTML fragment that is already escaped. */
export type Html = HtmlEscapedString | Promise<HtmlEscapedString>;

/** Characters that can hide or reorder text: bidi marks, and controls except tab and newline. */
const INVISIBLE_CHARACTERS = /(?![\t\n])[\p{Cc}\p{Bidi_Control}]/gu;

const DURATION_UNITS: readonly (readonly [string, number])[] = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["min", 60_000],
];

const NUMBER_FORMAT = new Intl.NumberFormat("en");

/** Prepares untrusted text for display: truncates it, and escapes invisible characters. */
export function displayText(text: string, maxChars: number = 200): string {
  const truncated = text.length > maxChars ? `${text.slice(0, maxChars).toWellFormed()}…` : text;
  return truncated.replace(INVISIBLE_CHARACTERS, unicodeEscape);
}

/**
 * Renders an id for a row, with the whole id as a tooltip. A long id keeps both ends, because
 * ids that count up or start with a time differ only at the end.
 */
export function shortId(id: string): Html | undefined {
  if (id === "") return undefined;
  const text = id.length <= 20 ? id : `${id.slice(0, 8)}…${id.slice(-6)}`.toWellFormed();
  return html`<code class="quiet id" title="${displayText(id)}">${displayText(text)}</code>`;
}

/** Formats a count, or a dash if it is unknown. */
export function formatCount(value: number | null | undefined): string {
  return value === null || value === undefined ? "–" : NUMBER_FORMAT.format(value);
}

/** Formats a count with a noun, such as "1 timer" or "2 timers". */
export function countWithNoun(value: number, noun: string): string {
  return `${formatCount(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** Formats a size in bytes, kB or MB. */
export function formatSize(bytes: number): string {
  if (bytes < 10_000) return countWithNoun(bytes, "byte");
  return bytes < 1e6 ? `${Math.round(bytes / 1e3)} kB` : `${(bytes / 1e6).toFixed(1)} MB`;
}

/** Formats a duration, rounded down to its largest unit, such as "3 h". Null becomes a dash. */
export function duration(ms: number | null): string {
  if (ms === null) return "–";
  const [unitName, unitMs] = DURATION_UNITS.find(([, lengthMs]) => ms >= lengthMs) ?? ["s", 1_000];
  return `${formatCount(Math.max(0, Math.floor(ms / unitMs)))} ${unitName}`;
}

/** Formats a time in UTC. Returns a dash if it is null or outside the range of `Date`. */
export function formatDate(atMs: number | null): string {
  const time = new Date(atMs ?? NaN);
  return Number.isNaN(time.getTime())
    ? "–"
    : time.toISOString().replace("T", " ").replace(/\..*/, " UTC");
}

/** Renders a relative time such as "3 min ago", with the exact time as a tooltip. */
export function ago(atMs: number | null, nowMs: number): Html {
  if (atMs === null || formatDate(atMs) === "–") return html`<span>–</span>`;
  const elapsedMs = nowMs - atMs;
  const pastText = elapsedMs < 5_000 ? "just now" : `${duration(elapsedMs)} ago`;
  // A time up to a minute in the future also reads as "just now".
  const text = elapsedMs < -60_000 ? `in ${duration(-elapsedMs)}` : pastText;
  const iso = new Date(atMs).toISOString();
  return html`<time datetime="${iso}" title="${formatDate(atMs)}">${text}</time>`;
}

/** Renders a due time such as "in 3 min", or "3 min ago" if it is overdue, with a tooltip. */
export function due(atMs: number, nowMs: number): Html {
  if (atMs < nowMs || formatDate(atMs) === "–") return ago(atMs, nowMs);
  const iso = new Date(atMs).toISOString();
  return html`<time datetime="${iso}" title="${formatDate(atMs)}">in ${
    duration(atMs - nowMs)
  }</time>`;
}

/** Returns an error's message for display, truncated and with credentials redacted. */
export function errorText(error: Pick<Error, "message">, maxChars: number): string {
  // Redact twice as much as is shown, so that a secret that crosses the limit is still recognized.
  return displayText(redact(error.message.slice(0, 2 * maxChars)), maxChars);
}
