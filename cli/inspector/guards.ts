/**
 * What a request must show before the inspector answers it, and the headers of each answer.
 *
 * @module
 */

const HEADERS: Readonly<Record<string, string>> = {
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
  // With `no-referrer`, browsers send `Origin: null` with a form.
  "referrer-policy": "same-origin",
  "x-content-type-options": "nosniff",
  "x-frame-options": "DENY",
};

/** Adds the headers that keep a page to itself and out of caches. */
export function secured(response: Response): Response {
  for (const [name, value] of Object.entries(HEADERS)) response.headers.set(name, value);
  if (!response.headers.has("cache-control")) response.headers.set("cache-control", "no-store");
  return response;
}

/** An answer in plain text, for a request that does not get a page. */
export function refusal(status: number, text: string, more: Record<string, string> = {}): Response {
  const headers = { "content-type": "text/plain; charset=utf-8", ...more };
  return secured(new Response(`${text}\n`, { status, headers }));
}

function hostOf(request: Request): string {
  return (request.headers.get("host") ?? new URL(request.url).host).toLowerCase();
}

/** Checks `Host`. Rebinding needs a name in the DNS, so an address is safe. */
export function isKnownHost(request: Request, hosts: readonly string[]): boolean {
  const name = hostOf(request).replace(/:\d+$/, "");
  return /^(localhost|\d{1,3}(\.\d{1,3}){3}|\[[\da-f:.]+\])$/.test(name) || hosts.includes(name);
}

/**
 * Checks that a page of the inspector sent the request, whatever its content type. At least one of
 * `Sec-Fetch-Site` and `Origin` must say so, and neither may disagree.
 */
export function isSameOrigin(request: Request, hosts: readonly string[]): boolean {
  const site = request.headers.get("sec-fetch-site");
  const origin = request.headers.get("origin");
  if (site !== null && site !== "same-origin") return false;
  if (origin === null || origin === "null") return site !== null;
  if (!URL.canParse(origin)) return false;
  const { host, hostname } = new URL(origin);
  // A proxy may have replaced `Host`; then the browser's own word counts, for a listed name.
  return host === hostOf(request) || (site !== null && hosts.includes(hostname));
}
