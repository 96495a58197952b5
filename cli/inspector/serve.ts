/**
 * Runs the inspector on its own HTTP server, for `bq serve` and `bq demo`.
 *
 * Access requires a random token, which is part of the URL that the command prints. The first
 * request exchanges the token for a cookie. `/metrics` has a separate bearer token.
 *
 * A browser sends a cookie to every port of a host. To keep the token from other local servers, the
 * pages are served under a random path, and the cookie is limited to that path. Behind a proxy, the
 * path is that of the public URL.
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
import { plainTextError, withSecurityHeaders } from "./guards.ts";
import { createHandler } from "./inspector.ts";
import { checkedOptions, type InspectorOptions } from "./options.ts";
import type { Application } from "../setup/application.ts";
import { Scrapes } from "./scrapes.ts";
import { Site } from "./site.ts";

/** Where the inspector listens, and what it allows. */
export interface ServeOptions
  extends Pick<InspectorOptions, "write" | "queues" | "check" | "hosts" | "label" | "outbox"> {
  /**
   * The port to listen on. 0 picks a free port.
   *
   * @default {0}
   */
  readonly port?: number;
  /**
   * The address to listen on. Unless it is loopback, the token crosses the network unencrypted.
   *
   * @default {"127.0.0.1"}
   */
  readonly host?: string;
  /**
   * The inspector's URL behind a reverse proxy, such as `https://ops.example.com/queues`.
   *
   * @default {the address that it listens on}
   */
  readonly publicUrl?: string;
  /**
   * The bearer token that grants access to `/metrics`, and to nothing else.
   *
   * @default {none, so that the route is closed}
   */
  readonly metricsToken?: string | undefined;
  /**
   * True if no companion (the database alongside the broker) was configured, so the client uses the
   * default one on the broker's server.
   *
   * @default {false}
   */
  readonly guessesCompanion?: boolean;
  /**
   * The rules for validating and decrypting an edit.
   *
   * @default {no validation, and the client's own plugins}
   */
  readonly application?: Application;
}

export interface InspectorServer {
  /** The URL to open, including the token. */
  readonly url: string;
  /** The port that was bound, which differs from the option `port` if that is 0. */
  readonly port: number;
  /** Stops the server, and stops running operations cleanly. The client stays open. */
  close(): Promise<void>;
}

/**
 * Serves the inspector, on Deno, Bun and Node.
 *
 * @throws {BabelQueueError} `invalid_option` if an option is invalid or the port cannot be bound.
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
    application,
    ...rest
  } = options;
  // Reject an empty host, which would listen on all of the machine's addresses.
  plainName("host", host);
  if (!Number.isInteger(port) || port < 0 || port > 65_535) {
    refuseOption("port", port, "an integer from 0 to 65535");
  }
  const token = randomBytes(32).toString("base64url");
  const proxyUrl = publicUrl === undefined ? undefined : parsePublicUrl(publicUrl);
  const basePath = proxyUrl?.pathname ?? `/${randomBytes(16).toString("hex")}/`;
  const authorize = createAuthorizer(token, basePath, proxyUrl);
  const { hosts: configuredHosts = [] } = checkedOptions({ ...rest, authorize });
  // Also allow the server's and the proxy's host names. IP addresses are always allowed, so they
  // are filtered out. Without a proxy, the IP address "::" stands in and is filtered out too.
  const impliedHosts = [host, proxyUrl?.hostname ?? "::"].filter((name) =>
    isIP(name.replace(/[[\]]/g, "")) === 0
  );
  const site = new Site(
    bq,
    checkedOptions({ ...rest, hosts: [...configuredHosts, ...impliedHosts], basePath, authorize }),
    { guessesCompanion, application },
  );
  const [handlePage, handleMetrics] = [
    createHandler(site),
    createMetricsHandler(site, metricsToken),
  ];
  const listener = getRequestListener(
    (request) => site.pathOf(request) === "/metrics" ? handleMetrics(request) : handlePage(request),
    { overrideGlobalObjects: false },
  );
  const server = createServer(listener);
  try {
    await once(server.listen(port, host), "listening");
  } catch (cause) {
    const isPortInUse = (cause as { code?: string }).code === "EADDRINUSE";
    const why = isPortInUse ? "the port is in use; choose another" : messageOf(cause);
    throw new BabelQueueError("invalid_option", `Cannot listen on ${host}:${port}: ${why}`, {
      cause,
    });
  }
  const urlHost = isIP(host) === 6 ? `[${host}]` : host;
  const { port: boundPort } = server.address() as AddressInfo;
  return {
    url: `${proxyUrl?.href ?? `http://${urlHost}:${boundPort}/`}?token=${token}`,
    port: boundPort,
    async close(): Promise<void> {
      const closed = new Promise((resolve) => server.close(resolve));
      server.closeAllConnections();
      await Promise.all([closed, site.plans.stop()]);
    },
  };
}

/** Validates `publicUrl`, and returns it with a trailing slash. */
function parsePublicUrl(publicUrl: string): URL {
  const url = URL.canParse(publicUrl) ? new URL(publicUrl) : undefined;
  if (!url || !/^https?:$/.test(url.protocol) || url.href !== url.origin + url.pathname) {
    refuseOption(
      "publicUrl",
      publicUrl,
      "a URL such as https://ops.example.com, without credentials or a query string",
    );
  }
  return new URL(url.href.replace(/\/?$/, "/"));
}

/** Adds the base path, which the printed URL lacks and a proxy may have stripped. */
function withBasePath(basePath: string, pathname: string): string {
  return `${pathname}/`.startsWith(basePath) ? pathname : basePath + pathname.slice(1);
}

/** Compares in constant time. Hashing first gives `timingSafeEqual` inputs of equal length. */
function matchesSecret(offered: string, secret: string): boolean {
  const digest = (text: string): Uint8Array => createHash("sha256").update(text).digest();
  return timingSafeEqual(digest(offered), digest(secret));
}

/**
 * Creates the `/metrics` handler. It skips the host check, because Prometheus connects by a service
 * name. DNS rebinding is no threat here, because a browser never adds a bearer token by itself.
 */
function createMetricsHandler(
  site: Site,
  token: string | undefined,
): (request: Request) => Promise<Response> {
  const scrapes = new Scrapes(site);
  return async ({ method, headers }) => {
    const bearerToken = /^Bearer +(\S+)$/i.exec(headers.get("authorization") ?? "")?.[1];
    if (!token || !matchesSecret(bearerToken ?? "", token)) {
      return plainTextError(
        401,
        "Cannot serve metrics: the request is not authorized. Start 'bq serve' with " +
          "BQ_METRICS_TOKEN set, then send that variable's value as a bearer token",
        { "www-authenticate": "Bearer" },
      );
    }
    if (method === "GET" || method === "HEAD") return withSecurityHeaders(await scrapes.answer());
    return plainTextError(405, "Cannot serve metrics: the method must be GET or HEAD", {
      allow: "GET, HEAD",
    });
  };
}

/**
 * Creates the inspector's `authorize` function. A request with the token in its URL gets a cookie
 * and a redirect, which removes the token from the address bar. Later requests need the cookie.
 */
function createAuthorizer(
  token: string,
  basePath: string,
  proxyUrl: URL | undefined,
): (request: Request) => boolean | Response {
  const isToken = (text: string | null | undefined): boolean => matchesSecret(text ?? "", token);
  return (request) => {
    const url = new URL(request.url);
    // Browsers share cookies across a host's ports, so each port needs its own cookie name.
    const cookieName = `bq_${url.port}`;
    const urlToken = url.searchParams.get("token");
    if (
      urlToken === null &&
      isToken(parse(request.headers.get("cookie") ?? "", cookieName)[cookieName])
    ) {
      return true;
    }
    if (!isToken(urlToken) || !["GET", "HEAD"].includes(request.method)) {
      return plainTextError(
        401,
        "Cannot open the inspector: the token is missing or invalid; use the full URL that bq " +
          "printed, including the token",
      );
    }
    url.searchParams.delete("token");
    const cookie = serialize(cookieName, token, {
      httpOnly: true,
      sameSite: "Lax",
      path: basePath.replace(/(.)\/$/, "$1"),
      secure: proxyUrl?.protocol === "https:",
    });
    const headers = {
      location: (proxyUrl ?? url).origin + withBasePath(basePath, url.pathname) + url.search,
      "set-cookie": cookie,
    };
    return withSecurityHeaders(new Response(null, { status: 303, headers }));
  };
}
