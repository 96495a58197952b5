/**
 * Splits the inspector's in-memory lists into numbered pages, and makes links open a page at its
 * list.
 *
 * @module
 */

import { html } from "hono/html";
import { formatCount, type Html } from "./format.ts";

export const PAGE_SIZE = 50;

/** The id of the element at which a queue's page shows its list, below the counts and charts. */
export const RESULTS_ID = "results";

/** Adds the fragment that makes the browser scroll to the list. */
export function atResults(url: string): string {
  return `${url}#${RESULTS_ID}`;
}

/**
 * Returns one page's items, and the Previous and Next links if there are several pages. Pages count
 * from 1. A number that is out of range selects the nearest page, and a non-number the first.
 */
export function paged<T>(
  allItems: readonly T[],
  requestedPage: string | undefined,
  pageUrl: (page: string) => string,
): { readonly items: readonly T[]; readonly pager: Html | undefined } {
  const pageCount = Math.ceil(allItems.length / PAGE_SIZE);
  if (pageCount <= 1) return { items: allItems, pager: undefined };
  const page = Math.min(pageCount, Math.max(1, Math.floor(Number(requestedPage)) || 1));
  const link = (label: string, targetPage: number): Html =>
    html`<a class="button" href="${pageUrl(`${targetPage}`)}">${label}</a>`;
  const pager = html`
    <nav class="heading" aria-label="Pages">
      <span class="quiet">Page ${formatCount(page)} of ${formatCount(pageCount)}</span>
      <span class="actions">${page > 1 && link("Previous", page - 1)}${page < pageCount &&
        link("Next", page + 1)}</span>
    </nav>
  `;
  return { items: allItems.slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE), pager };
}
