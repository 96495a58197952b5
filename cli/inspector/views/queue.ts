/**
 * Renders the inspector's page for one queue: its counts, tabs and filter, above one of two lists.
 *
 * - `messageList` shows the messages of a `MessageLocation`: the queue itself, its dead letters, or its
 *   _timers_. Timers are delayed messages in the _companion_, a database alongside the broker. A
 *   timer is _parked_ if workers have given up trying to send it.
 * - `causeList` shows the dead letters grouped by the cause of their failure.
 *
 * @module
 */

import type { MinuteCount } from "@bq/core/companion";
import {
  type FoundMessage,
  type FoundTimer,
  type Group,
  type GroupsResult,
  hasCompanion,
  type QueueWithStatus,
  type TimedQueueStats,
} from "@bq/core/operations";
import { html } from "hono/html";
import { withCompanionHint } from "../../text/companion_hint.ts";
import { unlistedText } from "../../text/counts.ts";
import { withExactNumbers } from "../../text/exact_numbers.ts";
import { redact } from "../../text/secrets.ts";
import { WAITING_PARENT } from "../../text/words.ts";
import { mayHideDeadLetters } from "../limited_client.ts";
import type { MessageLocation, Site } from "../site.ts";
import { activity, statusList } from "./activity.ts";
import { formatData } from "./code.ts";
import { storedFailure } from "./failure.ts";
import {
  ago,
  countWithNoun,
  displayText,
  due,
  duration,
  errorText,
  formatCount,
  formatSize,
  type Html,
  shortId,
} from "./format.ts";
import { actionButtons, emptyState, icon, layout } from "./layout.ts";
import { depthChart, liveToggle, POLL_INTERVAL_MS, tiles } from "./overview.ts";
import { atResults, RESULTS_ID } from "./pager.ts";

const MAX_CAUSES = 100;

/** How often the page polls if counting is expensive. */
const SLOW_POLL_INTERVAL_MS = 10_000;

const STATE_LABELS = { ready: "ready", delayed: "delayed", inFlight: "in flight" } as const;

const FILTER_EXAMPLES: readonly (readonly [string, string])[] = [
  ["urn:orders:*", "by URN"],
  ["reason:failed", "by dead-letter reason"],
  ["data.shop:7", "by a field in the message's data"],
  ['error~"timed out"', "by text in the error"],
  ["age>1h", "older than an hour"],
  ["due<1h", "timers (delayed messages) due within an hour"],
  ["-reason:failed", "a leading minus excludes matches"],
];

/** The data for the part of the page above the list. */
export interface QueueView {
  readonly place: MessageLocation;
  readonly tab: "causes" | "list";
  /** The filter, or "" for none. */
  readonly where: string;
  /** True if the list is sorted newest first. */
  readonly newest?: boolean;
  /** The queue's counts and status, as in its row on the home page. */
  readonly row: QueueWithStatus;
  /** The last hour's counts per minute. Undefined if there is no companion or it is down. */
  readonly minutes: readonly MinuteCount[] | undefined;
}

/** Renders the page around `content`, which is a list or, for an invalid filter, the error. */
export function queuePage(
  site: Site,
  view: QueueView,
  content: Html,
  isFilterInvalid = false,
): Html {
  const { place: { queue, dead, timers = false }, tab, where, row } = view;
  const tabLink = (name: string, href: string, isCurrent: boolean): Html =>
    html`<a href="${href}" aria-current="${isCurrent ? "page" : "false"}">${name}</a>`;
  const oldest = row.oldestAgeMs !== null && html`<span>oldest ${duration(row.oldestAgeMs)}</span>`;
  const deadLettersUrl = site.link("messages", { queue, dead: true, where });
  const companionTabs = hasCompanion(site.bq) && [
    tabLink("Timers", site.link("messages", { queue, timers: true, where }), timers),
    tabLink("Workers", site.link("workers", { queue }), false),
  ];
  const depthTile = html`
    <div class="tile wide">
      <dt>Depth${oldest}</dt>
      <dd>${depthChart(site.depthsOf(queue))}</dd>
    </div>
  `;
  const page = html`
    <div class="heading"><h1>${displayText(queue)}</h1>${liveToggle()}</div>
    ${statusList(site, row)}
    ${row.error && html`<p class="notice bad">${errorText(row.error, 500)}</p>`}
    <div class="compact">${tiles([row], depthTile)}</div>
    ${hasCompanion(site.bq) && activity(site, row, view.minutes)}
    <div id="timers" data-live>${timerNotice(site, row)}</div>
    <nav class="tabs" id="${RESULTS_ID}" aria-label="Views of this queue">
      ${tabLink("Messages", atResults(site.link("messages", { queue, where })), !dead && !timers)}
      ${tabLink("Causes", site.link("causes", { queue, where }), tab === "causes")}
      ${tabLink(
        "Dead letters",
        deadLettersUrl,
        dead && tab === "list",
      )}
      ${companionTabs}
    </nav>
    ${filterForm(site, view, isFilterInvalid)}
    ${content}
  `;
  const everyMs = site.countsDelayQueues ? SLOW_POLL_INTERVAL_MS : POLL_INTERVAL_MS;
  const live = { from: site.link("numbers", { queue }), everyMs };
  return layout(site, { title: site.nameOf(view.place), parents: [], live }, page);
}

function timerNotice(site: Site, row: TimedQueueStats): Html | undefined {
  const { queue, timers, nextDueAtMs, timersError } = row;
  if (timersError !== undefined) {
    return html`<p class="notice bad">Cannot read the timers: ${errorText(timersError, 500)}</p>`;
  }
  if (!timers) return undefined;
  const nextDueClause = nextDueAtMs === undefined
    ? "every timer is parked (set aside) because it could not be published"
    : row.isParentNext
    ? `the next is ${WAITING_PARENT}`
    : html`the next is due ${due(nextDueAtMs, site.now())}`;
  return html`
    <p class="notice">
      <span>${countWithNoun(
        timers,
        "timer",
      )} in the companion store, where delayed messages wait; ${nextDueClause}.</span>
      <a href="${site.link("messages", { queue, timers: true })}">Show the timers</a>
    </p>
  `;
}

function filterForm(
  site: Site,
  { place, tab, where, newest }: QueueView,
  isInvalid: boolean,
): Html {
  const formUrl = site.link(tab === "causes" ? "causes" : "messages");
  const examples = FILTER_EXAMPLES.map(([text, meaning]) =>
    html`<li><code>${text}</code> ${meaning}</li>`
  );
  return html`
    <form class="filter" role="search" aria-label="Messages" action="${formUrl}">
      <input type="hidden" name="queue" value="${place.queue}">
      <input type="hidden" name="submitted" value="true">
      ${place.dead && html`<input type="hidden" name="dead" value="true">`}
      ${place.timers && html`<input type="hidden" name="timers" value="true">`}
      ${newest && html`<input type="hidden" name="newest" value="true">`}
      <span class="field">
        ${icon("search")}
        <input id="where" name="where" value="${where}" aria-label="Filter" aria-invalid="${`${isInvalid}`}"
          aria-keyshortcuts="/" placeholder="No filter is set. Type here to add one."
          autocomplete="off" autocapitalize="off" spellcheck="false">
      </span>
      <button class="button">Filter</button>
      <details><summary>How to filter</summary><ul>${examples}</ul></details>
    </form>
  `;
}

function emptyList(
  site: Site,
  { place, where, row }: Pick<QueueView, "place" | "where" | "row">,
): Html {
  const unlisted = place.dead || place.timers ? undefined : unlistedText(row);
  if (where !== "") {
    const href = atResults(site.link("messages", { ...place }));
    const clearFilter = html`<a class="button" href="${href}">Clear the filter</a>`;
    return emptyState(
      "search",
      "Nothing matches",
      "No message matches all of the filter's conditions. Filters cannot read the values of " +
        `encrypted fields. ${unlisted ?? ""}`,
      clearFilter,
    );
  }
  const name = displayText(site.nameOf(place));
  if (place.timers) {
    const text = withCompanionHint(
      site,
      `No timers (delayed messages in the companion store) are waiting for ${name} right now.`,
    );
    return emptyState("inbox", "No timers", text);
  }
  if (place.dead && mayHideDeadLetters(site.bq, site.options.queues, site.nameOf(place))) {
    const text = `${name} has no dead letters of the queues that this inspector may open. A dead ` +
      "letter may name its meta.queue instead of the queue where it failed. To see it, list that " +
      "name in the option 'queues' too.";
    return emptyState("inbox", "No dead letters to show", text);
  }
  if (unlisted) return emptyState("inbox", "No messages to show", unlisted);
  return place.dead
    ? emptyState("check", "No dead letters", `${name} is empty.`)
    : emptyState("inbox", "No messages", `No messages are waiting in ${name} right now.`);
}

/** Renders the bar above a list: a summary, and the actions for all matching messages. */
function toolbar(
  site: Site,
  place: MessageLocation,
  where: string,
  summary: string,
  sortLink?: Html,
): Html {
  const href = site.link("export", { ...place, where });
  const suffix = where === "" ? " all" : " matches";
  const exportLink = html`<a class="button" href="${href}">${icon("download")}Export</a>`;
  return html`
    <div class="toolbar">
      <h2>${summary}</h2>
      ${sortLink}
      ${site.receiveWarningFor(place) === undefined && exportLink}
      ${canSelectRows(site, place) &&
        actionButtons(site, { queue: place.queue, timers: place.timers, where }, { suffix })}
    </div>
  `;
}

/** Renders a group's error, in which ids and numbers are replaced by `<name>` placeholders. */
function renderCause({ error, reason }: Pick<Group, "error" | "reason">): Html {
  const fallback = reason === "unknown_urn" ? "No handler for this URN" : "No error is recorded";
  const parts = displayText(redact(error) || fallback, 300).split(/(<[a-z]{1,8}>)/);
  // `split` puts the captured placeholders at odd indexes.
  return html`${parts.map((part, index) => index % 2 === 0 ? part : html`<var>${part}</var>`)}`;
}

/** Renders the dead letters grouped by cause, largest group first. */
export function causeList(
  site: Site,
  { place, where, row }: QueueView,
  { groups, matched, ungrouped }: GroupsResult,
): Html {
  if (groups.length === 0) return emptyList(site, { place, where, row });
  const items = groups.slice(0, MAX_CAUSES).map((group) => {
    const { filter } = group;
    const href = site.link("messages", { ...place, where: filter });
    // A `problem` means that the body is not a valid envelope, so only Drop is offered.
    const buttonStyle = { primary: false, mendable: group.sample.problem === null };
    const nestedCauses = group.causes?.map((cause) =>
      html`<p class="failure">${formatCount(cause.count)} caused by ${
        renderCause({ ...group, ...cause })
      }</p>`
    );
    return html`
      <li class="cause">
        <div class="share">
          <strong>${formatCount(group.count)}</strong>
          <progress max="${matched}" value="${group.count}"
            aria-label="Share of the dead letters"></progress>
        </div>
        <div class="what">
          <a class="title" href="${href}">${renderCause(group)}</a>
          ${nestedCauses}
          <p class="quiet meta">
            ${group.reason && html`<span class="chip bad">${displayText(group.reason, 40)}</span>`}
            ${group.urn && html`<code>${displayText(group.urn)}</code>`}
            <span>
              first ${ago(group.firstAtMs, site.now())}, last ${ago(group.lastAtMs, site.now())}
            </span>
          </p>
        </div>
        ${actionButtons(site, { queue: place.queue, where: filter }, buttonStyle)}
      </li>
    `;
  });
  const truncationNote =
    html`<p class="foot">Only the most common causes are shown. Use a filter to see the others.</p>`;
  // `ungrouped` counts the dead letters that were left out once the limit on groups was reached.
  const causeCount = (ungrouped > 0 ? "over " : "") + countWithNoun(groups.length, "cause");
  const summary = `${countWithNoun(matched, "dead letter")}, ${causeCount}`;
  return html`
    <section class="card">
      ${toolbar(site, place, where, summary)}
      <ul class="causes">${items}</ul>
      ${(groups.length > MAX_CAUSES || ungrouped > 0) && truncationNote}
    </section>
  `;
}

/** Recognizes a timer by its due time, which other messages do not have. */
export function isTimer(message: FoundMessage): message is FoundTimer {
  return "dueAtMs" in message;
}

/** Renders a badge with a message's state, or with the reason why it was dead-lettered. */
export function stateChip({ dead, timers }: MessageLocation, message: FoundMessage): Html {
  const { state, deadLetter } = message;
  if ("parked" in message) return html`<span class="chip bad">parked</span>`;
  return dead
    ? html`<span class="chip bad">${displayText(deadLetter?.reason || "dead letter", 40)}</span>`
    : html`<span class="chip ${state}">${timers ? "timer" : STATE_LABELS[state]}</span>`;
}

/** Returns a message's heading: its URN, if it has one. */
export function titleOf({ urn }: FoundMessage): string {
  return displayText(urn || "Not an envelope");
}

/** Renders why a message was dead-lettered, parked or is invalid, if it is any of these. */
export function failureOf(message: FoundMessage): Html | undefined {
  const error = message.deadLetter?.error || (isTimer(message) && message.parked) ||
    message.problem;
  return error ? storedFailure(error) : undefined;
}

/** Renders a message's table row, optionally with a checkbox for `selectionActions`. */
export function messageRow(
  site: Site,
  place: MessageLocation,
  message: FoundMessage,
  isSelectable = false,
  jobMark?: Html,
): Html {
  const { body, data, deadLetter, ref } = message;
  const preview = data === null
    ? formatSize(body.length)
    : formatData(withExactNumbers(data, body), 160, 0).text;
  const attempts = formatCount(deadLetter?.attempts ?? message.attempts);
  const time = isTimer(message)
    ? message.parked ? "never" : due(message.dueAtMs, site.now())
    : ago(deadLetter?.failedAtMs ?? message.createdAtMs, site.now());
  const checkbox =
    html`<input type="checkbox" form="picked" name="ref" value="${ref}" aria-label="Select ${
      displayText(message.id || ref, 60)
    }">`;
  return html`
    <tr>
      <th scope="row">
        <div class="pick">${isSelectable && checkbox}<div>
        <a class="title" href="${site.link("message", { ...place, ref })}">${titleOf(message)}</a>
        ${shortId(message.id)}
        ${jobMark}
        ${failureOf(message)}
        <p class="quiet line"><code>${preview}</code></p>
        </div></div>
      </th>
      <td data-label="${place.dead ? "Reason" : "State"}">${stateChip(place, message)}</td>
      <td class="number" data-label="Attempts">${attempts}</td>
      <td class="number" data-label="${timeHeading(place)}">${time}</td>
    </tr>
  `;
}

function timeHeading({ dead, timers }: Omit<MessageLocation, "queue">): string {
  return timers ? "Due" : dead ? "Failed" : "Created";
}

/** Wraps the rows from `messageRow` in a table. */
export function messageTable(place: Omit<MessageLocation, "queue">, rows: readonly Html[]): Html {
  return html`
    <table class="rows messages">
      <thead>
        <tr>
          <th>Message</th>
          <th>${place.dead ? "Reason" : "State"}</th>
          <th class="number">Attempts</th>
          <th class="number">${timeHeading(place)}</th>
        </tr>
      </thead>
      <tbody>${rows}</tbody>
    </table>
  `;
}

/** Returns true if rows get checkboxes: only dead letters and timers can be changed. */
export function canSelectRows(site: Site, { dead, timers = false }: MessageLocation): boolean {
  return (dead || timers) && site.options.write === true;
}

/** Renders the buttons for the ticked rows. Each checkbox joins this form with `form="picked"`. */
function selectionActions(site: Site, { queue, timers }: MessageLocation): Html {
  const [action, text] = timers ? ["now", "Send selected now"] : ["redrive", "Redrive selected"];
  return html`
    <form id="picked" class="toolbar" method="post" action="${site.link("plan", {
      queue,
      timers,
      picked: true,
    })}">
      <p class="quiet">To act on specific messages, select their rows.</p>
      <button class="button" name="action" value="${action}">${icon(
        timers ? "play" : "redrive",
      )}${text}</button>
      <button class="button risky" name="action" value="drop">${icon("drop")}Drop selected</button>
    </form>
  `;
}

/** One page of a message list, with its rows already rendered. */
export interface ListView {
  readonly place: MessageLocation;
  readonly where: string;
  /** The queue's counts, which explain an empty list. */
  readonly row: QueueWithStatus;
  readonly rows: readonly Html[];
  /** True if the rows are sorted newest first, and false if they are in queue order. */
  readonly newest: boolean;
  readonly isFirstPage: boolean;
  readonly hasMore: boolean;
  /** Where the next page starts. Undefined if the broker cannot continue from a position. */
  readonly cursor: string | undefined;
}

/** Renders a page of messages, with its toolbar and paging links. */
export function messageList(
  site: Site,
  { place, where, row, rows, newest, isFirstPage, hasMore, cursor }: ListView,
): Html {
  if (rows.length === 0 && isFirstPage) return emptyList(site, { place, where, row });
  const pageLink = (name: string, after?: string, isNewestFirst = newest): Html => {
    const href = site.link("messages", { ...place, where, newest: isNewestFirst, after });
    return html`<a class="button" href="${href}">${name}</a>`;
  };
  const sortLink = place.timers
    ? undefined
    : pageLink(newest ? "Show in queue order" : "Show newest first", undefined, !newest);
  const nextPage = cursor === undefined
    ? "There are more messages. Use a filter to find them."
    : pageLink("Next page", cursor);
  // The heading reads "First 50 messages" or "Next 50 messages". A single page has no prefix.
  const prefix = isFirstPage ? hasMore ? newest ? "Newest " : "First " : "" : "Next ";
  const summary = prefix +
    countWithNoun(rows.length, place.timers ? "timer" : place.dead ? "dead letter" : "message");
  const pager = html`<p class="foot">${!isFirstPage && pageLink("First page")} ${
    hasMore && nextPage
  }</p>`;
  return html`
    <section class="card">
      ${toolbar(
        site,
        place,
        where,
        summary,
        sortLink,
      )}
      ${canSelectRows(site, place) && selectionActions(site, place)}
      ${messageTable(place, rows)}
      ${(hasMore || !isFirstPage) && pager}
    </section>
  `;
}
