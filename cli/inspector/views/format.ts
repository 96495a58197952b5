/**
 * Text, numbers and times as the pages show them. The templates escape whatever these return.
 *
 * @module
 */

import { unicodeEscape } from "@bq/core/transport";
import { html } from "hono/html";
import type { HtmlEscapedString } from "hono/utils/html";
import { redact } from "../../text/secrets.ts";

/** A piece of a page. */
export type Html = HtmlEscapedString | Promise<HtmlEscapedString>;

/** Characters that would hide text or turn it around: controls but tab and line break, and bidi marks. */
const HIDDEN = /(?![\t\n])[\p{Cc}\p{Bidi_Control}]/gu;

const UNITS: readonly (readonly [string, number])[] = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["min", 60_000],
];

const NUMBERS = new Intl.NumberFormat("en");

/** Foreign text, cut to a length, with hidden characters spelled out. */
export function shown(text: string, max: number = 200): string {
  const cut = text.length > max ? `${text.slice(0, max).toWellFormed()}…` : text;
  return cut.replace(HIDDEN, unicodeEscape);
}

/** A count; a dash where the broker does not tell. */
export function count(value: number | null | undefined): string {
  return value === null || value === undefined ? "–" : NUMBERS.format(value);
}

/** A count with its noun. */
export function counted(value: number, noun: string): string {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** A length in bytes. */
export function size(bytes: number): string {
  if (bytes < 10_000) return counted(bytes, "byte");
  return bytes < 1e6 ? `${Math.round(bytes / 1e3)} kB` : `${(bytes / 1e6).toFixed(1)} MB`;
}

/** A duration in its largest unit. */
export function duration(ms: number | null): string {
  if (ms === null) return "–";
  const [name, unit] = UNITS.find(([, length]) => ms >= length) ?? ["s", 1_000];
  return `${count(Math.max(0, Math.floor(ms / unit)))} ${name}`;
}

/** A time in UTC; a dash for one that no date can hold. */
export function date(atMs: number | null): string {
  const at = new Date(atMs ?? NaN);
  return Number.isNaN(at.getTime())
    ? "–"
    : at.toISOString().replace("T", " ").replace(/\..*/, " UTC");
}

/** How long ago something was, with its time as a tooltip. */
export function ago(atMs: number | null, nowMs: number): Html {
  if (atMs === null || date(atMs) === "–") return html`<span>–</span>`;
  const pastMs = nowMs - atMs;
  const near = pastMs < 5_000 ? "just now" : `${duration(pastMs)} ago`;
  const text = pastMs < -60_000 ? `in ${duration(-pastMs)}` : near;
  const iso = new Date(atMs).toISOString();
  return html`<time datetime="${iso}" title="${date(atMs)}">${text}</time>`;
}

/** When a timer is due, with its time as a tooltip. */
export function due(atMs: number, nowMs: number): Html {
  if (atMs < nowMs || date(atMs) === "–") return ago(atMs, nowMs);
  const iso = new Date(atMs).toISOString();
  return html`<time datetime="${iso}" title="${date(atMs)}">in ${duration(atMs - nowMs)}</time>`;
}

/** The text of an error of the client, without logins and keys. */
export function errorText(error: Pick<Error, "message">, max: number): string {
  return shown(redact(error.message.slice(0, 2 * max)), max);
}
