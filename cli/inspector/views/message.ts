/**
 * Renders the inspector's page for one message: its error, data, raw bytes, metadata, trace and
 * headers. The message's `MessageLocation` says whether it is a queued message, a dead letter, or a _timer_
 * (a delayed message that waits in a database alongside the broker).
 *
 * @module
 */

import { isBytes } from "@bq/core/transport";
import type { FoundMessage, FoundTimer } from "@bq/core/operations";
import { html } from "hono/html";
import { withExactNumbers } from "../../text/exact_numbers.ts";
import { MASK, redact } from "../../text/secrets.ts";
import { redactErrorHeaders } from "../../text/stored_errors.ts";
import type { MessageLocation, Site } from "../site.ts";
import { formatBytes, formatData, highlightJson, MAX_CODE_CHARS } from "./code.ts";
import {
  displayText,
  errorText,
  formatCount,
  formatDate,
  formatSize,
  type Html,
} from "./format.ts";
import { actionButtons, factList, icon, layout } from "./layout.ts";
import { isTimer, stateChip, titleOf } from "./queue.ts";

const MAX_HEADERS = 100;

/** Wraps `content`, such as `messageDetails` or a consent prompt, in the page's layout. */
export function messagePage(site: Site, place: MessageLocation, content: Html): Html {
  const name = site.nameOf(place);
  const parents = [[name, site.link("messages", { ...place })]] as const;
  const page = html`<h1 class="unseen">A message in ${displayText(name)}</h1>${content}`;
  return layout(site, { title: `Message in ${name}`, parents }, page);
}

function card(title: string, content: Html, toolbarButton?: Html): Html {
  return html`
    <section
      class="card"><div class="toolbar"><h3>${title}</h3>${toolbarButton}</div>${content}</section>
  `;
}

/** Renders the footer of a truncated list, unless no items were omitted. */
export function omittedFooter(omittedCount: number): Html | undefined {
  return omittedCount > 0
    ? html`<p class="foot">And ${formatCount(omittedCount)} more.</p>`
    : undefined;
}

function inlineCode(text: string | null | undefined): Html | undefined {
  return text ? html`<code>${displayText(text, 500)}</code>` : undefined;
}

/**
 * Renders a message's details. If `trace` is null, a link to the trace is shown instead.
 *
 * @param showsStored Shows the values that look encrypted as they are stored.
 */
export function messageDetails(
  site: Site,
  place: MessageLocation,
  message: FoundMessage,
  trace: Html | null,
  showsStored: boolean,
): Html {
  const { ref, data, body, traceId } = message;
  const cutNotice = html`
    <p
      class="foot">Only the start of this ${formatSize(
        body.length,
      )} message is shown. Download the message to see the rest.</p>
  `;
  const json = data && formatData(withExactNumbers(data, body), MAX_CODE_CHARS, 2, showsStored);
  const bytes = formatBytes(body, showsStored);
  const rawBytes = html`<pre class="code bytes quiet">${bytes.text}</pre>${bytes.cut && cutNotice}`;
  // `problem` is set if the body is not a valid envelope. Such a message can only be dropped here.
  const mendable = message.problem === null;
  const href = site.link("bytes", { ...place, ref });
  const download = html`<a class="button" href="${href}">${icon("download")}Download</a>`;
  const hasMasks = (json ?? bytes).text.includes(MASK);
  const maskNotice = (showsStored || hasMasks) && maskingNotice(site, place, ref, showsStored);
  const traceUrl = site.link("trace", { id: traceId.slice(0, 500), queue: place.queue });
  const traceContent = trace ??
    html`<p class="foot"><a href="${traceUrl}">Find the rest of this trace</a></p>`;
  return html`
    <div class="heading">
      <div class="meta"><h2>${titleOf(message)}</h2>${stateChip(place, message)}</div>
      ${(place.dead || place.timers) &&
        actionButtons(site, { queue: place.queue, timers: place.timers, ref }, { mendable })}
    </div>
    ${errorCard(message)}
    <div class="columns">
      <div>
        ${maskNotice}
        ${json && card("Data", html`${highlightJson(json.text)}${json.cut && cutNotice}`)}
        ${card("Exact bytes", rawBytes, download)}
      </div>
      <div>
        ${card("Details", metadataList(message, traceUrl))}
        ${traceId && card("Trace", traceContent)}
        ${card("Headers", headerList(message))}
      </div>
    </div>
  `;
}

/** Explains the masks, and links to the same page with or without them. */
function maskingNotice(
  site: Site,
  place: MessageLocation,
  ref: string,
  showsStored: boolean,
): Html {
  const text = showsStored
    ? "Values are shown as they are stored. Nothing is decrypted."
    : `${MASK} is a guess from a value's form, so it can also hide a long random id.`;
  const href = site.link("message", { ...place, ref, stored: !showsStored });
  const label = showsStored ? "Mask them again" : "Show the stored values";
  return html`<p class="notice"><span>${text}</span><a href="${href}">${label}</a></p>`;
}

/** Renders why a message was dead-lettered or is invalid, or why workers gave up on a timer. */
function errorCard({ deadLetter, problem, parked }: Partial<FoundTimer>): Html | undefined {
  const error = deadLetter?.error || parked || problem;
  if (!error) return undefined;
  return html`
    <section class="card problem">
      <h3>${displayText(deadLetter?.exception || "Error")}</h3>
      <pre>${errorText({ message: error }, 4_000)}</pre>
      ${problem && problem !== error && html`<p>${errorText({ message: problem }, 500)}</p>`}
    </section>
  `;
}

function metadataList(message: FoundMessage, traceUrl: string): Html {
  const { deadLetter, key, traceId } = message;
  return factList([
    ["Id", inlineCode(message.id)],
    ["Trace id", traceId ? html`<a href="${traceUrl}">${inlineCode(traceId)}</a>` : undefined],
    ["Queue", displayText(message.queue)],
    ["Came from", deadLetter?.originalQueue ? displayText(deadLetter.originalQueue) : undefined],
    ["Attempts", formatCount(deadLetter?.attempts ?? message.attempts)],
    ["Created", formatDate(message.createdAtMs)],
    ["Due", isTimer(message) && !message.parked ? formatDate(message.dueAtMs) : undefined],
    ["Failed", deadLetter ? formatDate(deadLetter.failedAtMs) : undefined],
    ["Key", inlineCode(isBytes(key) ? formatBytes(key).text : key)],
    ["Size", formatSize(message.body.length)],
  ]);
}

function headerList(message: FoundMessage): Html {
  const entries = Object.entries(redactErrorHeaders(message, redact));
  if (entries.length === 0) return html`<p class="foot">This message has no headers.</p>`;
  const rows = entries.slice(0, MAX_HEADERS).map(([name, value]) =>
    [displayText(name), inlineCode(value) ?? ""] as const
  );
  return html`${factList(rows)}${omittedFooter(entries.length - rows.length)}`;
}
