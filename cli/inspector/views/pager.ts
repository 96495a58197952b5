/**
 * Splits a long list into pages.
 *
 * @module
 */

import { html } from "hono/html";
import { count, type Html } from "./format.ts";

/** The items on one page. */
export const PAGE_SIZE = 50;

/** Returns the items of a page, and the links to its neighbours. A page that does not exist gives the nearest one. */
export function paged<T>(
  all: readonly T[],
  given: string | undefined,
  linkTo: (page: string) => string,
): { readonly items: readonly T[]; readonly pager: Html | undefined } {
  const last = Math.ceil(all.length / PAGE_SIZE);
  if (last <= 1) return { items: all, pager: undefined };
  const page = Math.min(last, Math.max(1, Math.floor(Number(given)) || 1));
  const link = (name: string, to: number): Html =>
    html`<a class="button" href="${linkTo(`${to}`)}">${name}</a>`;
  const pager = html`
    <nav class="heading" aria-label="Pages">
      <span class="quiet">Page ${count(page)} of ${count(last)}</span>
      <span class="actions">${page > 1 && link("Previous", page - 1)}${page < last &&
        link("Next", page + 1)}</span>
    </nav>
  `;
  return { items: all.slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE), pager };
}
