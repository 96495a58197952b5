/**
 * The page of one message.
 *
 * @module
 */

import { isBytes } from "@bq/core/transport";
import type { FoundMessage, FoundTimer } from "@bq/core/operations";
import { html } from "hono/html";
import { withExactNumbers } from "../../text/exact_numbers.ts";
import type { Place, Site } from "../site.ts";
import { bytesText, coloured, dataText, MAX_CODE } from "./code.ts";
import { count, date, type Html, shown, size } from "./format.ts";
import { actions, facts, icon, layout } from "./layout.ts";
import { isTimer, stateChip, titleOf } from "./queue.ts";

const MAX_HEADERS = 100;

/** The frame of a message. */
export function messagePage(site: Site, place: Place, content: Html): Html {
  const name = site.nameOf(place);
  const parents = [[name, site.link("messages", { ...place })]] as const;
  const page = html`<h1 class="unseen">A message in ${shown(name)}</h1>${content}`;
  return layout(site, { title: `Message in ${name}`, parents }, page);
}

function card(title: string, content: Html, aside?: Html): Html {
  return html`
    <section
      class="card"><div class="toolbar"><h3>${title}</h3>${aside}</div>${content}</section>
  `;
}

/** The foot of a list that is cut. */
export function andMore(rest: number): Html | undefined {
  return rest > 0 ? html`<p class="foot">And ${count(rest)} more.</p>` : undefined;
}

function code(text: string | null | undefined): Html | undefined {
  return text ? html`<code>${shown(text, 500)}</code>` : undefined;
}

/** Everything about one message. Without `trace`, a link leads to it. */
export function messageDetails(
  site: Site,
  place: Place,
  message: FoundMessage,
  trace: Html | null,
): Html {
  const { ref, data, body, traceId } = message;
  const cut = html`
    <p class="foot">Only the start of ${size(body.length)} is shown. The download has all of it.</p>
  `;
  const json = data && dataText(withExactNumbers(data, body), MAX_CODE, 2);
  const bytes = bytesText(body);
  const exact = html`<pre class="code bytes quiet">${bytes.text}</pre>${bytes.cut && cut}`;
  const mendable = message.problem === null;
  const href = site.link("bytes", { ...place, ref });
  const save = html`<a class="button" href="${href}" download>${icon("download")}Download</a>`;
  const toTrace = site.link("trace", { id: traceId.slice(0, 500), queue: place.queue });
  const steps = trace ??
    html`<p class="foot"><a href="${toTrace}">Find the rest of this trace</a></p>`;
  return html`
    <div class="heading">
      <div class="meta"><h2>${titleOf(message)}</h2>${stateChip(place, message)}</div>
      ${(place.dead || place.timers) &&
        actions(site, { queue: place.queue, timers: place.timers, ref }, { mendable })}
    </div>
    ${failure(message)}
    <div class="columns">
      <div>
        ${json && card("Data", html`${coloured(json.text)}${json.cut && cut}`)}
        ${card("Exact bytes", exact, save)}
      </div>
      <div>
        ${card("Details", details(message, toTrace))}
        ${traceId && card("Trace", steps)}
        ${card("Headers", headers(message))}
      </div>
    </div>
  `;
}

function failure({ deadLetter, problem, parked }: Partial<FoundTimer>): Html | undefined {
  const error = deadLetter?.error || parked || problem;
  if (!error) return undefined;
  return html`
    <section class="card problem">
      <h3>${shown(deadLetter?.exception || "Error")}</h3>
      <pre>${shown(error, 4_000)}</pre>
      ${problem && problem !== error && html`<p>${shown(problem, 500)}</p>`}
    </section>
  `;
}

function details(message: FoundMessage, toTrace: string): Html {
  const { deadLetter, key, traceId } = message;
  return facts([
    ["Id", code(message.id)],
    ["Trace id", traceId ? html`<a href="${toTrace}">${code(traceId)}</a>` : undefined],
    ["Queue", shown(message.queue)],
    ["Came from", deadLetter?.originalQueue ? shown(deadLetter.originalQueue) : undefined],
    ["Attempts", count(deadLetter?.attempts ?? message.attempts)],
    ["Created", date(message.createdAtMs)],
    ["Due", isTimer(message) && !message.parked ? date(message.dueAtMs) : undefined],
    ["Failed", deadLetter ? date(deadLetter.failedAtMs) : undefined],
    ["Key", code(isBytes(key) ? bytesText(key).text : key)],
    ["Size", size(message.body.length)],
  ]);
}

function headers(message: FoundMessage): Html {
  const all = Object.entries(message.headers);
  if (all.length === 0) return html`<p class="foot">This message has no headers.</p>`;
  const rows = all.slice(0, MAX_HEADERS).map(([name, value]) =>
    [shown(name), code(value) ?? ""] as const
  );
  return html`${facts(rows)}${andMore(all.length - rows.length)}`;
}
