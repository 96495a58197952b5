/**
 * Keeps forms out of the browser's history. A browser may not store the inspector's pages, so its
 * Back button cannot return to a page that was the direct answer to a POST, such as an error or a
 * rejected edit. Such a page is kept here, and the browser is redirected to it.
 *
 * @module
 */

import { HTTPException } from "hono/http-exception";
import { ExpiringCache } from "./cache.ts";
import { isPage } from "./navigation.ts";
import type { Site } from "./site.ts";

const MAX_ANSWERS = 20;

/** The pages with which one inspector has recently answered forms. */
export class Answers {
  readonly #site: Site;
  readonly #pages: ExpiringCache<{ readonly status: number; readonly text: string }>;

  constructor(site: Site) {
    this.#site = site;
    this.#pages = new ExpiringCache(site.bq.internals.clock, MAX_ANSWERS);
  }

  /** Replaces a page that answers a browser's POST with a redirect. A script gets the page itself. */
  async redirectIfPosted(request: Request, response: Response): Promise<Response> {
    const isFromBrowser = request.headers.get("accept")?.includes("text/html");
    if (request.method !== "POST" || !isFromBrowser || !isPage(response)) return response;
    const id = crypto.randomUUID();
    this.#pages.set(id, { status: response.status, text: await response.text() });
    const headers = { location: this.#site.link("answer", { id }) };
    return new Response(null, { status: 303, headers });
  }

  /** Returns a kept page with its original status, or throws HTTP 410 if it has expired. */
  show(id: string): Response {
    const page = this.#pages.get(id);
    if (page === undefined) {
      const message = "Cannot show this page again: it was the answer to a form, and has expired.";
      throw new HTTPException(410, { message });
    }
    const headers = { "content-type": "text/html; charset=UTF-8" };
    return new Response(page.text, { status: page.status, headers });
  }
}
