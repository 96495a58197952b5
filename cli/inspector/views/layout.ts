/**
 * Renders the HTML document around every inspector page, and the components that pages share.
 *
 * A _plan_ is a preview of an operation such as a redrive, which runs in the background once the
 * user confirms it. _Timers_ are delayed messages that wait in a database alongside the broker.
 *
 * @module
 */

import { type Location, locationOf } from "@bq/core/operations";
import { html } from "hono/html";
import { parseLabel } from "../../text/label.ts";
import { ASSETS } from "../assets/files.ts";
import { backLink } from "../navigation.ts";
import { actionOf } from "../plans.ts";
import type { Site } from "../site.ts";
import { ago, displayText, formatCount, type Html } from "./format.ts";

/** The SVG path of each icon, on a 24 × 24 grid. */
const ICONS = {
  logo: "M5 7h14M5 12h10M5 17h6",
  search: "M11 4a7 7 0 1 0 0 14 7 7 0 0 0 0-14zM16 16l4 4",
  theme: "M20 14a8 8 0 0 1-10-10 8 8 0 1 0 10 10z",
  redrive: "M4 5v5h5M4.5 10a8 8 0 1 1 .5 5",
  edit: "M4 20l1-4L16 5l3 3L8 19zM14 7l3 3",
  drop: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13",
  download: "M12 4v11M7 11l5 5 5-5M5 20h14",
  check: "M5 13l4 4L19 7",
  stop: "M9 6v12M15 6v12",
  play: "M8 5l11 7-11 7z",
  alert: "M12 4l9 16H3zM12 10v4M12 17v.1",
  inbox: "M3 13l3-8h12l3 8v6H3zM3 13h5l1 3h6l1-3h5",
  eye: "M2 12c5-9 15-9 20 0-5 9-15 9-20 0zM12 9a3 3 0 1 0 0 6 3 3 0 0 0 0-6z",
} as const;

export type Icon = keyof typeof ICONS;

export interface PageOptions {
  readonly title: string;
  /**
   * The breadcrumbs after "Queues", as names and URLs. If absent, the page has no breadcrumbs. The
   * list that the user came from replaces the first.
   */
  readonly parents?: readonly (readonly [string, string])[];
  /**
   * Turns on live updates. Every `everyMs`, the browser fetches `from` (by default the page's own
   * URL) and replaces the elements marked `data-live`.
   *
   * Set `whole` on a page that waits for something, such as a running plan. The browser then
   * reloads the page once a response has a different `everyMs` or none. Without JavaScript, it
   * reloads such a page every two seconds.
   */
  readonly live?: { readonly from?: string; readonly everyMs: number; readonly whole?: boolean };
}

/** Renders a decorative icon, which screen readers skip. */
export function icon(name: Icon): Html {
  return html`
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d="${ICONS[name]}" />
    </svg>
  `;
}

/** Renders a complete HTML document around a page's content. */
export function layout(site: Site, { title, parents, live }: PageOptions, content: Html): Html {
  const assetUrl = ({ name, version }: { name: string; version: string }): string =>
    site.link(name, { v: version });
  const { label } = site.options;
  const reloadFlag = live?.whole ? "true" : "";
  const noScriptRefresh = html`<noscript><meta http-equiv="refresh" content="2"></noscript>`;
  const breadcrumbs = [["Queues", site.link("")] as const, ...parents ?? []]
    .map(([name, href], index) =>
      index === 1
        ? backLink("crumb", href, displayText(name), "")
        : html`<a href="${href}">${displayText(name)}</a>`
    );
  // `html` renders booleans as nothing, so a page with `live.whole` lists no running plans.
  return html`
    <!DOCTYPE html>
    <html lang="en">
      <head>
        <meta charset="utf-8">
        <meta name="viewport" content="width=device-width, initial-scale=1">
        <meta name="color-scheme" content="light dark">
        <title>${label && `[${displayText(parseLabel(label).text)}] `}${displayText(
          title,
        )} · bq</title>
        <link rel="icon" href="${assetUrl(ASSETS.icon)}">
        <link rel="stylesheet" href="${assetUrl(ASSETS.styles)}">
        <script src="${assetUrl(ASSETS.script)}"></script>
        ${live?.whole && noScriptRefresh}
      </head>
      <body data-inspector="true" data-every="${live?.everyMs}" data-from="${live?.from}"
        data-whole="${reloadFlag}">
        <a class="skip" href="#main">Skip to the content</a>
        ${topBar(site)}
        <main id="main" tabindex="-1">
          <div id="outage" role="status"></div>
          <div id="running" data-live>${live?.whole || runningPlanNotices(site)}</div>
          ${parents && html`<nav class="crumbs" aria-label="Breadcrumb">${breadcrumbs}</nav>`}
          ${content}
        </main>
        <div id="loading" role="status"></div>
      </body>
    </html>
  `;
}

function topBar(site: Site): Html {
  return html`
    <header class="top">
      <div class="bar">
        <a class="brand" href="${site.link("")}">
          <span class="logo">${icon("logo")}</span>bq <span class="quiet">inspector</span>
        </a>
        ${site.options.write !== true && html`<span class="chip warn">read-only</span>`}
        <a class="button plain" href="${site.link("workers")}">Workers</a>
        <a class="button plain" href="${site.link("jobs")}">Jobs</a>
        <form class="field" role="search" aria-label="Traces" action="${site.link("trace")}">
          ${icon("search")}
          <input name="id" aria-label="Message id or trace id" placeholder="Find a message or trace id" required
            autocomplete="off" spellcheck="false">
        </form>
        <button id="theme" class="button plain" type="button" aria-label="Switch between light and dark">
          ${icon("theme")}
        </button>
      </div>
      ${locationBar(site)}
    </header>
  `;
}

/** Renders the strip under the top bar, with the `label` option and the broker's location. */
function locationBar(site: Site): Html {
  const label = site.options.label === undefined ? undefined : parseLabel(site.options.label);
  return html`
    <div class="whereabouts ${label?.colour}">
      <p class="bar">
        ${label && html`<strong>${displayText(label.text)}</strong>`}
        <span>${displayText(locationOf(site.bq).text, 500)}</span>
      </p>
    </div>
  `;
}

/** Formats the `label` option and the broker's location, to show where a change will apply. */
export function formatLocation(site: Site, { text }: Location): string {
  const { label } = site.options;
  return displayText(label === undefined ? text : `[${parseLabel(label).text}] ${text}`, 500);
}

/** Renders warnings. `site.hideOtherQueueHint` removes hints that would reveal a hidden queue's name. */
export function warningList(site: Site, warnings: readonly string[]): Html[] {
  return warnings.map((text) =>
    html`<p class="notice warn">${displayText(site.hideOtherQueueHint(text), 5_000)}</p>`
  );
}

/** Renders a notice for each running plan, with a link to its progress. */
function runningPlanNotices(site: Site): Html[] {
  return site.plans.running().map(({ id, plan, retryOf, progress }) =>
    html`
      <p class="notice">
        <span>
          Running: ${actionOf({ plan, retryOf })} in ${displayText(plan.queue)},
          ${formatCount(progress?.done)} of ${formatCount(plan.count)} done.
        </span>
        <a href="${site.link("job", { id })}">Show progress</a>
      </p>
    `
  );
}

/** Renders a card with an icon and an explanation, for a page that has no list to show. */
export function emptyState(
  iconName: Icon,
  title: string,
  text: Html | string,
  controls?: Html,
): Html {
  return html`
    <section class="card empty">
      <span class="disc ${iconName}">${icon(iconName)}</span>
      <h2>${title}</h2>
      <p>${text}</p>
      ${controls}
    </section>
  `;
}

/** Renders a list of names and values. Rows whose value is undefined are omitted. */
export function factList(rows: readonly (readonly [string, Html | string | undefined])[]): Html {
  const items = rows.filter(([, value]) => value !== undefined)
    .map(([name, value]) =>
      html`
        <div>
          <dt>${name}</dt>
          <dd>${value}</dd>
        </div>
      `
    );
  return html`<dl class="facts">${items}</dl>`;
}

/**
 * Asks for consent on a broker that can only browse messages by receiving them. The page describes
 * the `sideEffects`, and its button posts to `formUrl`.
 */
export function browseConsentPrompt(
  formUrl: string,
  sideEffects: string,
  label = "Browse now",
): Html {
  const form = html`
    <form method="post" action="${formUrl}"><button class="button primary">${label}</button></form>
  `;
  return emptyState(
    "eye",
    "On this broker, browsing requires receiving the messages",
    sideEffects,
    form,
  );
}

/** Renders one line, starting with `lead`, that unfolds to the side effects of browsing, if any. */
export function browseReminder(sideEffects: string, lead?: Html): Html {
  if (sideEffects === "") return html`<span>${lead}</span>`;
  return html`
    <details>
      <summary>${lead} Browsing receives the messages, and can reorder them.</summary>
      <p>${sideEffects}</p>
    </details>
  `;
}

/** Renders a cached list that was browsed with consent, its age, and a button to browse again. */
export function cachedBrowseResult(
  site: Site,
  formUrl: string,
  sideEffects: string,
  browsedAtMs: number,
  content: Html,
): Html {
  return html`
    <form class="notice" method="post" action="${formUrl}">
      ${browseReminder(sideEffects, html`Last browsed ${ago(browsedAtMs, site.now())}.`)}
      <button class="button">Browse again</button>
    </form>
    ${content}
  `;
}

export interface ActionStyle {
  /** Appended to each button's verb, such as " all". */
  readonly suffix?: string;
  /** Whether Redrive is highlighted as the main button. True by default. */
  readonly primary?: boolean;
  /** False to offer only Drop, as for a poison message (one without a valid envelope). */
  readonly mendable?: boolean;
}

/**
 * Renders the buttons that plan a change to one dead letter or timer (identified by `ref`), or to
 * all that match the filter `where`. Returns undefined if the inspector is read-only.
 */
export function actionButtons(
  site: Site,
  selection: {
    readonly queue: string;
    readonly timers?: boolean | undefined;
    readonly where?: string;
    readonly ref?: string;
  },
  { suffix = "", primary = true, mendable = true }: ActionStyle,
): Html | undefined {
  if (site.options.write !== true) return undefined;
  const sendNowButton = html`<button class="button" name="action" value="now">${
    icon("play")
  }Send${suffix} now</button>`;
  const redriveAndEditButtons = html`
    <button class="button ${primary && "primary"}" name="action"
      value="redrive">${icon("redrive")}Redrive${suffix}</button>
    <a class="button" href="${site.link("edit", selection)}">${icon("edit")}Edit${suffix}</a>
  `;
  return html`
    <form class="actions" method="post" action="${site.link("plan", selection)}">
      ${mendable && (selection.timers ? sendNowButton : redriveAndEditButtons)}
      <button class="button risky" name="action" value="drop">${icon("drop")}Drop${suffix}</button>
    </form>
  `;
}
