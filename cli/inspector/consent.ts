/**
 * Asks before a page browses a queue on a broker that can only browse by receiving.
 *
 * 1. A GET shows the side effects and a button.
 * 2. The button's POST browses once, caches the HTML, and redirects.
 * 3. The GET that follows shows the cached HTML, and so does each refresh.
 *
 * If browsing republishes the messages, as on RabbitMQ, the consent lasts for the _visit_: until
 * the browser closes, or has not browsed that queue for 15 minutes. A click on a tab, filter or page
 * then starts at step 2. A queue and its dead-letter queue each need their own consent. If browsing
 * requeues the messages instead, it can use up their deliveries, so every page asks.
 *
 * @module
 */

import type { Context } from "hono";
import { getCookie, setCookie } from "hono/cookie";
import { raw } from "hono/html";
import { ExpiringCache } from "./cache.ts";
import { isOwnNavigation } from "./guards.ts";
import type { MessageLocation, Site } from "./site.ts";
import type { Html } from "./views/format.ts";
import { browseConsentPrompt, cachedBrowseResult } from "./views/layout.ts";

/** Identifies a visit. It grants no access, and means nothing to another inspector. */
const VISIT_COOKIE = "bq_visit";

const LASTS_FOR_VISIT = "After this, each tab, filter and page browses this queue without asking.";

const MAX_CONSENTS = 1_000;

/** The consents that one inspector's visitors have given. */
export class Consents {
  readonly #site: Site;
  /** The keys are a visit's id and a queue's name on the broker. */
  readonly #given: ExpiringCache<true>;

  constructor(site: Site) {
    this.#site = site;
    this.#given = new ExpiringCache(site.bq.internals.clock, MAX_CONSENTS);
  }

  /**
   * Responds with the prompt, a redirect or the cached content, as described above.
   *
   * @param toPage Wraps the content, or the prompt, in the page's layout.
   * @param browse Receives the messages and renders them. If it refuses, no consent is recorded.
   */
  async respond(
    c: Context,
    place: MessageLocation,
    sideEffects: string,
    toPage: (content: Html) => Html,
    browse: () => Promise<Html>,
  ): Promise<Response> {
    const site = this.#site;
    const { look: cacheId = "", from: _from, ...query } = c.req.query();
    const route = c.req.path.slice(1);
    const pageUrl = site.link(route, query);
    const queue = site.nameOf(place);
    if (c.req.method !== "POST") {
      const cached = site.cachedPages.get(cacheId);
      if (cached?.of === pageUrl) {
        const content = raw(cached.content);
        return c.html(toPage(cachedBrowseResult(site, pageUrl, sideEffects, cached.atMs, content)));
      }
      if (!this.#covers(c, queue)) {
        const text = this.#lastsForVisit ? `${sideEffects} ${LASTS_FOR_VISIT}` : sideEffects;
        return c.html(toPage(browseConsentPrompt(pageUrl, text)));
      }
    }
    await site.waitForOwnPlans(place);
    const content = `${await browse()}`;
    if (this.#lastsForVisit) this.#record(c, queue);
    const look = crypto.randomUUID();
    site.cachedPages.set(look, { of: pageUrl, atMs: site.now(), content });
    return c.redirect(site.link(route, { ...query, look }), 303);
  }

  get #lastsForVisit(): boolean {
    return !this.#site.bq.transport.capabilities.peek;
  }

  #covers(c: Context, queue: string): boolean {
    return isOwnNavigation(c.req.raw) && this.#given.get(`${visitOf(c)} ${queue}`) === true;
  }

  #record(c: Context, queue: string): void {
    const visit = visitOf(c) ?? crypto.randomUUID();
    this.#given.set(`${visit} ${queue}`, true);
    const path = this.#site.base || "/";
    setCookie(c, VISIT_COOKIE, visit, { path, httpOnly: true, sameSite: "Strict" });
  }
}

function visitOf(c: Context): string | undefined {
  return getCookie(c, VISIT_COOKIE)?.match(/^[\da-f-]{36}$/)?.[0];
}
