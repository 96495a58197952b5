/**
 * The inspector on a server of its own, behind a random token.
 *
 * @module
 */

import { type BabelQueue, BabelQueueError } from "@bq/core";
import { messageOf, plainName, refuseOption } from "@bq/core/transport";
import { getRequestListener } from "@hono/node-server";
import { parse, serialize } from "hono/utils/cookie";
import { createHash, randomBytes, timingSafeEqual } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { type AddressInfo, isIP } from "node:net";
import { refusal, secured } from "./guards.ts";
import { handlerOf } from "./inspector.ts";
import { checkedOptions, type InspectorOptions } from "./options.ts";
import { Scrapes } from "./scrapes.ts";
import { Site } from "./site.ts";

/** Where the inspector listens, and what it allows. */
export interface ServeOptions
  extends Pick<InspectorOptions, "write" | "queues" | "check" | "hosts" | "label"> {
  /**
   * The port; 0 takes a free one.
   *
   * @default {0}
   */
  readonly port?: number;
  /**
   * The address. On another one than loopback, the token crosses the network in clear.
   *
   * @default {"127.0.0.1"}
   */
  readonly host?: string;
  /**
   * The address under which a proxy offers the inspector, such as `https://ops.example.com/queues`.
   *
   * @default {the address that it listens on}
   */
  readonly publicUrl?: string;
  /**
   * The bearer token that opens `/metrics`, and nothing else.
   *
   * @default {none, so that the route is closed}
   */
  readonly metricsToken?: string | undefined;
  /**
   * True if no companion was named, and the client uses the default one on the broker's server.
   *
   * @default {false}
   */
  readonly guessesCompanion?: boolean;
}

/** An inspector that listens. */
export interface InspectorServer {
  /** The address to open, with the token. */
  readonly url: string;
  /** The port that it listens on. */
  readonly port: number;
  /** Stops running plans cleanly, and then the server. The client stays open. */
  close(): Promise<void>;
}

/**
 * Serves the inspector, on Deno, Bun and Node.
 *
 * @throws {BabelQueueError} `invalid_option` for a wrong option, or when the port cannot be taken.
 */
export async function serveInspector(
  bq: BabelQueue,
  options: ServeOptions = {},
): Promise<InspectorServer> {
  const {
    port = 0,
    host = "127.0.0.1",
    publicUrl,
    metricsToken,
    guessesCompanion = false,
    ...rest
  } = options;
  // An empty host would mean every address of the machine.
  plainName("host", host);
  if (!Number.isInteger(port) || port < 0 || port > 65_535) {
    refuseOption("port", port, "an integer from 0 to 65535");
  }
  const token = randomBytes(32).toString("base64url");
  const front = publicUrl === undefined ? undefined : frontOf(publicUrl);
  const authorize = tokenCheck(token, front);
  const { hosts: named = [] } = checkedOptions({ ...rest, authorize });
  const own = [host, front?.hostname ?? "::"].filter((name) =>
    isIP(name.replace(/[[\]]/g, "")) === 0
  );
  const basePath = front?.pathname ?? "/";
  const site = new Site(
    bq,
    checkedOptions({ ...rest, hosts: [...named, ...own], basePath, authorize }),
    { guessesCompanion },
  );
  const [pages, metrics] = [handlerOf(site), metricsOf(site, metricsToken)];
  const listener = getRequestListener(
    (request) => site.pathOf(request) === "/metrics" ? metrics(request) : pages(request),
    { overrideGlobalObjects: false },
  );
  const server = createServer(listener);
  try {
    await once(server.listen(port, host), "listening");
  } catch (cause) {
    const taken = (cause as { code?: string }).code === "EADDRINUSE";
    const why = taken ? "the port is in use; choose another" : messageOf(cause);
    throw new BabelQueueError("invalid_option", `Cannot listen on ${host}:${port}: ${why}`, {
      cause,
    });
  }
  const name = isIP(host) === 6 ? `[${host}]` : host;
  const { port: taken } = server.address() as AddressInfo;
  return {
    url: `${front?.href ?? `http://${name}:${taken}/`}?token=${token}`,
    port: taken,
    async close(): Promise<void> {
      const closed = new Promise((resolve) => server.close(resolve));
      server.closeAllConnections();
      await Promise.all([closed, site.plans.stop()]);
    },
  };
}

/** Reads the address of a proxy. Its path ends with a slash. */
function frontOf(publicUrl: string): URL {
  const url = URL.canParse(publicUrl) ? new URL(publicUrl) : undefined;
  if (!url || !/^https?:$/.test(url.protocol) || url.href !== url.origin + url.pathname) {
    refuseOption(
      "publicUrl",
      publicUrl,
      "an address such as https://ops.example.com, without login and query",
    );
  }
  return new URL(url.href.replace(/\/?$/, "/"));
}

/** Returns the address of a request as the browser has it. A proxy may have taken the start of its path away. */
function behind(front: URL, { pathname, search }: URL): string {
  const isWhole = `${pathname}/`.startsWith(front.pathname);
  return front.origin + (isWhole ? pathname : front.pathname + pathname.slice(1)) + search;
}

/** Compares in a time that tells nothing about the secret. */
function isSame(offered: string, secret: string): boolean {
  const digest = (text: string): Uint8Array => createHash("sha256").update(text).digest();
  return timingSafeEqual(digest(offered), digest(secret));
}

/**
 * Answers `/metrics` under any host name, because Prometheus uses that of a service. A page that
 * rebinds its name gains nothing: a browser never adds a bearer token by itself.
 */
function metricsOf(site: Site, token: string | undefined): (request: Request) => Promise<Response> {
  const scrapes = new Scrapes(site);
  return async ({ method, headers }) => {
    const offered = /^Bearer +(\S+)$/i.exec(headers.get("authorization") ?? "")?.[1];
    if (!token || !isSame(offered ?? "", token)) {
      return refusal(
        401,
        "Cannot give the metrics: start 'bq serve' with BQ_METRICS_TOKEN, and send that as a bearer token",
        { "www-authenticate": "Bearer" },
      );
    }
    if (method === "GET" || method === "HEAD") return secured(await scrapes.answer());
    return refusal(405, "Cannot give the metrics: use GET", { allow: "GET, HEAD" });
  };
}

/** Trades the token of the first address for a cookie, so that it leaves the address bar. */
function tokenCheck(
  token: string,
  front: URL | undefined,
): (request: Request) => boolean | Response {
  const isToken = (text: string | null | undefined): boolean => isSame(text ?? "", token);
  return (request) => {
    const url = new URL(request.url);
    // A browser shares cookies between the ports of a host.
    const name = `bq_${url.port}`;
    const offered = url.searchParams.get("token");
    if (offered === null && isToken(parse(request.headers.get("cookie") ?? "", name)[name])) {
      return true;
    }
    if (!isToken(offered) || !["GET", "HEAD"].includes(request.method)) {
      return refusal(
        401,
        "Cannot open the inspector: use the address that bq printed, with its token",
      );
    }
    url.searchParams.delete("token");
    const cookie = serialize(name, token, {
      httpOnly: true,
      sameSite: "Lax",
      path: front?.pathname.replace(/(.)\/$/, "$1") ?? "/",
      secure: front?.protocol === "https:",
    });
    const headers = { location: front ? behind(front, url) : url.href, "set-cookie": cookie };
    return secured(new Response(null, { status: 303, headers }));
  };
}
