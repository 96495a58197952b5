/**
 * Protects the inspector against attacks through a browser: it checks requests for DNS rebinding
 * and cross-site request forgery, and adds security headers to responses.
 *
 * Every request, even for styles and downloads, must pass `authorize` and be addressed to a known
 * host. Any request but a GET must come from the inspector's own pages. A GET changes no queue,
 * except that a click on those pages may browse one for which the user has consented (see
 * `consent.ts`). The pages show message fields as text, and work without JavaScript.
 *
 * @module
 */

const SECURITY_HEADERS: Readonly<Record<string, string>> = {
  "content-security-policy": [
    "default-src 'none'",
    "script-src 'self'",
    "style-src 'self'",
    "img-src 'self'",
    "connect-src 'self'",
    "form-action 'self'",
    "base-uri 'none'",
    "frame-ancestors 'none'",
  ].join("; "),
  "cross-origin-opener-policy": "same-origin",
  "cross-origin-resource-policy": "same-origin",
  // Not `no-referrer`, which would make browsers send `Origin: null` when they submit a form.
  "referrer-policy": "same-origin",
  "x-content-type-options": "nosniff",
  "x-frame-options": "DENY",
};

/** Adds the security headers, and forbids caching unless the response has its own policy. */
export function withSecurityHeaders(response: Response): Response {
  for (const [name, value] of Object.entries(SECURITY_HEADERS)) response.headers.set(name, value);
  if (!response.headers.has("cache-control")) response.headers.set("cache-control", "no-store");
  return response;
}

/** Creates a plain-text error response, for a request that is refused before it reaches a page. */
export function plainTextError(
  status: number,
  text: string,
  extraHeaders: Record<string, string> = {},
): Response {
  const headers = { "content-type": "text/plain; charset=utf-8", ...extraHeaders };
  return withSecurityHeaders(new Response(`${text}\n`, { status, headers }));
}

function requestHost(request: Request): string {
  return (request.headers.get("host") ?? new URL(request.url).host).toLowerCase();
}

/** Checks `Host` against `hosts`. IP addresses pass, because DNS rebinding needs a domain name. */
export function isKnownHost(request: Request, hosts: readonly string[]): boolean {
  const name = requestHost(request).replace(/:\d+$/, "");
  return /^(localhost|\d{1,3}(\.\d{1,3}){3}|\[[\da-f:.]+\])$/.test(name) || hosts.includes(name);
}

/**
 * Returns true if one of the inspector's own pages sent the request, whatever its content type. At
 * least one of `Sec-Fetch-Site` and `Origin` must confirm this, and neither may contradict it.
 */
export function isSameOrigin(request: Request, hosts: readonly string[]): boolean {
  const fetchSite = request.headers.get("sec-fetch-site");
  const origin = request.headers.get("origin");
  if (fetchSite !== null && fetchSite !== "same-origin") return false;
  if (origin === null || origin === "null") return fetchSite !== null;
  if (!URL.canParse(origin)) return false;
  const { host, hostname } = new URL(origin);
  // A proxy may have rewritten `Host`. Then trust `Sec-Fetch-Site`, if the origin is in `hosts`.
  return host === requestHost(request) || (fetchSite !== null && hosts.includes(hostname));
}

/**
 * Returns true for a GET with which the user moves from one of the inspector's pages to another. A
 * link on another site, a bookmark, a prefetch and a live update do not count.
 */
export function isOwnNavigation(request: Request): boolean {
  const { method, headers } = request;
  if (method !== "GET" || headers.has("sec-purpose") || headers.has("purpose")) return false;
  if (!headers.get("accept")?.includes("text/html")) return false;
  const fetchSite = headers.get("sec-fetch-site");
  if (fetchSite !== null) return fetchSite === "same-origin";
  // Browsers send `Sec-Fetch-Site` only over HTTPS and to localhost.
  const referrer = headers.get("referer") ?? "";
  return URL.canParse(referrer) && new URL(referrer).host === requestHost(request);
}
