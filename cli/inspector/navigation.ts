/**
 * The inspector's one rule for navigation.
 *
 * A page is a _list_, such as a queue's dead letters, or a _step_ that the user takes from a list,
 * such as a message, the editor or a plan. Every link, form and redirect that leads to a step
 * carries the list's address in the parameter `from`, with its filter, its page and the anchor of
 * its results. Each link that `backLink` rendered then leads to that address.
 *
 * The rule is applied to the finished response, so that no view can forget it, and so that cached
 * HTML follows it too. Views escape all quotes in text, so the patterns here match only markup.
 *
 * @module
 */

import { html } from "hono/html";
import type { Site } from "./site.ts";
import { displayText, type Html } from "./views/format.ts";
import { RESULTS_ID } from "./views/pager.ts";

/** The routes of lists. `jobs` with an `id` shows one job, which is a step. */
const LISTS: readonly string[] = ["", "causes", "messages", "workers", "jobs", "trace"];

/** The routes that lead nowhere further. */
const FILES = /^(bytes|export|metrics)$|\./;

/** The id of the overview's list of schedules. */
const SCHEDULES_ID = "schedules";

/** A longer address is not carried, because servers limit the size of a request's headers. */
const MAX_FROM_CHARS = 2_000;

const LINK = /\b(href|action|formaction|data-from)="(\/[^"]*)"/g;
const BACK_LINK = /href="[^"]*" data-back="(\w+)">[^<]*/g;

/** An address within the inspector. */
interface Address {
  readonly page: string;
  readonly query: Readonly<Record<string, string>>;
  /** The fragment, without `#`. */
  readonly anchor: string;
}

/** A breadcrumb is labelled with its list's name, and the others "Back to …" and "Cancel". */
type BackKind = "crumb" | "back" | "cancel";

/** Renders a link to the list that the user came from, or to `fallbackUrl` if that is unknown. */
export function backLink(
  kind: BackKind,
  fallbackUrl: string,
  text: string,
  className = "button",
): Html {
  return html`<a class="${className}" href="${fallbackUrl}" data-back="${kind}">${text}</a>`;
}

/** Renders a "Cancel" button that is a `backLink`. */
export function cancelLink(fallbackUrl: string): Html {
  return backLink("cancel", fallbackUrl, "Cancel");
}

/** Returns the URL of the list that the user came from, if the request names one. */
export function cameFrom(site: Site, request: Request): string | undefined {
  const list = carriedList(site, addressOf(site, request));
  return list && urlOf(site, list);
}

/** Returns true for a page, as opposed to a redirect or a file. */
export function isPage(response: Response): boolean {
  return response.headers.get("content-type")?.startsWith("text/html") ?? false;
}

/** Applies the rule to a page's links and forms, or to a redirect. */
export async function withNavigation(
  site: Site,
  request: Request,
  response: Response,
): Promise<Response> {
  const here = addressOf(site, request);
  const origin = carriedList(site, here);
  const list = isList(here) ? asOrigin(here) : origin;
  const location = response.headers.get("location");
  if (location !== null) response.headers.set("location", carry(site, location, list));
  if (request.method === "HEAD" || !isPage(response)) return response;
  const text = (await response.text())
    .replace(LINK, (_, name: string, escapedUrl: string) => {
      const url = carry(site, escapedUrl.replaceAll("&amp;", "&"), list);
      // A form's URL gets no anchor: submitting a filter again would only scroll, and not reload.
      return `${name}="${html`${name === "href" ? url : url.split("#")[0]}`}"`;
    })
    .replace(BACK_LINK, (link, kind: BackKind) => {
      if (origin === undefined) return link;
      const [name, noun] = namesOf(site, origin);
      const label = { crumb: displayText(name), back: `Back to the ${noun}`, cancel: "Cancel" };
      return `${html`href="${urlOf(site, origin)}" data-back="${kind}">${label[kind]}`}`;
    });
  return new Response(text, { status: response.status, headers: response.headers });
}

/** Adds `list` to the URL of a step, and the anchor of the results to the URL of a list. */
function carry(site: Site, url: string, list: Address | undefined): string {
  const target = parse(site, url);
  if (target === undefined || FILES.test(target.page)) return url;
  if (isList(target)) {
    // A link that names only a queue opens its page at the top, which shows the queue's status.
    const isQueueOnly = target.page === "messages" && Object.keys(target.query).length <= 1;
    return isQueueOnly || target.anchor || !anchorOf(target) ? url : `${url}#${anchorOf(target)}`;
  }
  if (list === undefined) return url;
  const isFromSchedules = list.page === "" && "schedule" in target.query;
  const from = urlOf(site, isFromSchedules ? { ...list, anchor: SCHEDULES_ID } : list);
  if (from.length > MAX_FROM_CHARS) return url;
  // The query is extended as it is, because an empty `ref` must not turn into a missing one.
  const { pathname, searchParams, hash } = new URL(url, "http://localhost");
  searchParams.set("from", from);
  return `${pathname}?${searchParams}${hash}`;
}

/** Reads a step's `from`. Anything but one of this inspector's lists is ignored. */
function carriedList(site: Site, here: Address): Address | undefined {
  const from = isList(here) ? undefined : parse(site, here.query["from"] ?? "");
  return from && isList(from) ? asOrigin(from) : undefined;
}

/** Removes the parameters that describe one request instead of the list, and sets the anchor. */
function asOrigin(list: Address): Address {
  const { from: _from, live: _live, submitted: _submitted, ...query } = list.query;
  const anchor = list.anchor === SCHEDULES_ID ? SCHEDULES_ID : anchorOf(list);
  return { page: list.page, query, anchor };
}

function isList({ page, query }: Address): boolean {
  return LISTS.includes(page) && !(page === "jobs" && "id" in query);
}

/** Only a queue's page shows its list so far down that it needs an anchor. */
function anchorOf({ page }: Address): string {
  return page === "causes" || page === "messages" ? RESULTS_ID : "";
}

/** Returns a list's name for a breadcrumb, and what follows "Back to the". */
function namesOf(site: Site, { page, query, anchor }: Address): readonly [string, string] {
  const { queue = "", dead, timers, state } = query;
  if (page === "") return anchor ? ["Schedules", "schedules"] : ["Overview", "queues"];
  if (page === "workers") return ["Workers", "workers"];
  if (page === "trace") return ["Search", "search"];
  if (page === "jobs") {
    return state === "failed" ? ["Failed jobs", "failed jobs"] : ["Jobs", "jobs"];
  }
  if (page === "causes" || dead === "true") {
    return [queue && site.nameOf({ queue, dead: true }), "dead letters"];
  }
  return [queue, timers === "true" ? "timers" : "messages"];
}

function addressOf(site: Site, request: Request): Address {
  const query = Object.fromEntries(new URL(request.url).searchParams);
  return { page: site.pathOf(request).slice(1), query, anchor: "" };
}

/** Splits a URL that starts with the base path. Returns undefined for any other. */
function parse(site: Site, url: string): Address | undefined {
  if (!url.startsWith(`${site.base}/`)) return undefined;
  const parts = /^([\w.]*)(\?[^#]*)?(?:#(.*))?$/.exec(url.slice(site.base.length + 1));
  if (parts === null) return undefined;
  const [, page = "", search, anchor = ""] = parts;
  return { page, query: Object.fromEntries(new URLSearchParams(search)), anchor };
}

/** Builds the URL from the address's parts, so that it cannot lead to another site. */
function urlOf(site: Site, { page, query, anchor }: Address): string {
  return site.link(page, query) + (anchor && `#${anchor}`);
}
