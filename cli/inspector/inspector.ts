/**
 * Builds the inspector's fetch handler. A request must pass the host check, the same-origin check
 * (except for GET and HEAD) and the application's `authorize` before it is routed to a page.
 *
 * @module
 */

import { type BabelQueue, BabelQueueError } from "@bq/core";
import { Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import { HTTPException } from "hono/http-exception";
import { Answers } from "./answers.ts";
import { ASSETS } from "./assets/files.ts";
import { isKnownHost, isSameOrigin, plainTextError, withSecurityHeaders } from "./guards.ts";
import { addJobRoutes } from "./job_routes.ts";
import { withNavigation } from "./navigation.ts";
import { checkedOptions, type InspectorOptions } from "./options.ts";
import { addReadRoutes } from "./reading.ts";
import { Scrapes } from "./scrapes.ts";
import { Site } from "./site.ts";
import { errorPage, statusOf } from "./views/error.ts";
import { addTraceRoutes } from "./tracing.ts";
import { addWorkerRoutes } from "./working.ts";
import { addPlanRoutes } from "./writing.ts";

/** Maximum size of a form. The largest message data that can be edited fits, percent-encoded. */
const MAX_FORM_BYTES = 2 ** 20;

/**
 * Creates a web inspector for a client, as a fetch handler that you can mount in any server.
 * Besides its pages, it serves the status of each queue to Prometheus at `/metrics`.
 *
 * @example Behind your own check
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { inspector } from "@bq/cli/inspector";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory());
 * const handler = inspector(bq, { basePath: "/admin/queues", authorize: () => false });
 * const response = await handler(new Request("http://localhost/admin/queues/"));
 * assert.equal(response.status, 403);
 * await bq.close();
 * ```
 *
 * @param bq The client whose broker is shown. The inspector does not close it.
 * @param options Access control and permissions.
 * @returns The handler. It rejects only when `authorize` throws, or if its argument is not a Fetch
 *   API `Request`.
 * @throws {BabelQueueError} `invalid_option` if `authorize` is missing or an option is invalid.
 */
export function inspector(
  bq: BabelQueue,
  options: InspectorOptions,
): (request: Request) => Promise<Response> {
  return createHandler(new Site(bq, checkedOptions(options)));
}

/**
 * Creates the fetch handler for a `Site`, the state that an inspector's pages share. `bindings` is
 * whatever the server passes after the request, in which `readForm` may find a parsed body.
 */
export function createHandler(
  site: Site,
): (request: Request, bindings?: unknown) => Promise<Response> {
  const answers = new Answers(site);
  const app = createApp(site, answers);
  const hosts = (site.options.hosts ?? []).map((name) => name.toLowerCase());
  return async (request, bindings) => {
    checkRequest(request);
    if (!isKnownHost(request, hosts)) {
      return plainTextError(
        403,
        "Cannot open the inspector: this host name is not allowed; add it to the 'hosts' option, " +
          "or pass --public-url to 'bq serve'",
      );
    }
    if (!["GET", "HEAD"].includes(request.method) && !isSameOrigin(request, hosts)) {
      return plainTextError(
        403,
        "Cannot accept this request: it did not come from one of the inspector's own pages",
      );
    }
    const verdict = await site.options.authorize(request);
    if (isResponse(verdict)) return verdict;
    if (verdict !== true) return plainTextError(403, "Cannot open the inspector: access is denied");
    const response = await answers.redirectIfPosted(request, await app.fetch(request, bindings));
    return withSecurityHeaders(await withNavigation(site, request, response));
  };
}

/** Rejects a web framework's own request object, such as Hono's `c.req` or Express's `req`. */
function checkRequest(request: Partial<Request> | undefined): void {
  if (typeof request?.headers?.get === "function") return;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot open the inspector: the request is not a Fetch API Request. In Hono, pass c.req.raw. " +
      "In Express or node:http, wrap the handler in getRequestListener() from '@hono/node-server'",
  );
}

/** Creates the router, without the access checks that `createHandler` puts before it. */
export function createApp(site: Site, answers: Answers = new Answers(site)): Hono {
  const app = new Hono({ getPath: (request: Request): string => site.pathOf(request) });
  app.use(bodyLimit({
    maxSize: MAX_FORM_BYTES,
    onError() {
      throw new HTTPException(413, { message: "Cannot read the form: it is larger than 1 MiB." });
    },
  }));
  for (const { name, type, text } of Object.values(ASSETS)) {
    const headers = { "content-type": type, "cache-control": "private, max-age=86400" };
    app.get(`/${name}`, (c) => c.body(text, 200, headers));
  }
  const scrapes = new Scrapes(site);
  app.get("/metrics", () => scrapes.answer());
  app.get("/answer", (c) => answers.show(c.req.query("id") ?? ""));
  addReadRoutes(app, site);
  addTraceRoutes(app, site);
  addPlanRoutes(app, site);
  addWorkerRoutes(app, site);
  addJobRoutes(app, site);
  app.notFound(() => {
    const message = "Cannot find this page. " +
      "If the inspector is mounted under a path, set 'basePath' to that path.";
    throw new HTTPException(404, { message });
  });
  app.onError((error, c) => c.html(errorPage(site, error, c.req.method), statusOf(error)));
  return app;
}

/** Avoids `instanceof`, which is unreliable because some servers replace the global `Response`. */
function isResponse(value: unknown): value is Response {
  return typeof (value as Partial<Response> | null | undefined)?.arrayBuffer === "function";
}
