/**
 * Finds the list from which the user created a _plan_ (a preview of an operation), so that "Back"
 * and "Cancel" return to the same tab and filter.
 *
 * @module
 */

import type { Context } from "hono";
import type { Site } from "./site.ts";

/** Returns the URL of the list of `queue`'s dead letters or timers that led to this request. */
export function listUrlOf(c: Context, site: Site, queue: string): string {
  const fromReferrer = referringList(c, site, queue);
  if (fromReferrer !== undefined) return fromReferrer;
  const { where, timers } = c.req.query();
  return timers === "true"
    ? site.link("messages", { queue, timers, where })
    : site.link("causes", { queue, where });
}

/** Rebuilds the referring list's URL from its parameters, so that it cannot lead to another site. */
function referringList(c: Context, site: Site, queue: string): string | undefined {
  const referrer = c.req.header("referer") ?? "";
  if (!URL.canParse(referrer)) return undefined;
  const { pathname, searchParams } = new URL(referrer);
  const page = pathname.slice(site.base.length + 1);
  const { id = "", queue: listedQueue, dead, timers, where, newest } = Object.fromEntries(
    searchParams,
  );
  // A variant of a plan, such as a trial, returns to the same list as the original.
  if (page === "job") return site.plans.find(id)?.listUrl;
  if (!["causes", "messages"].includes(page) || listedQueue !== queue) return undefined;
  return site.link(page, { queue, dead, timers, where, newest });
}
