/**
 * Signs a request with Signature Version 4 of AWS, on WebCrypto.
 *
 * @module
 */

import { signHmac, toHex } from "@bq/core/transport";
import type { AwsCredentials } from "../connecting/credentials.ts";

/** A request without its signature. */
export interface UnsignedRequest {
  readonly method: string;
  /** Without a query: the calls of SQS have none. */
  readonly url: URL;
  /** All headers except `host`. */
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array<ArrayBuffer>;
}

/** The region, the service and the time of a signature. */
export interface SigningScope {
  readonly region: string;
  readonly service: string;
  /** Now, in Unix milliseconds. */
  readonly nowMs: number;
}

const ALGORITHM = "AWS4-HMAC-SHA256";
const utf8: TextEncoder = /* @__PURE__ */ new TextEncoder();

/**
 * Signs a request.
 *
 * @param request The request.
 * @param credentials The access key.
 * @param scope Region, service and time.
 * @returns The headers to send: those of the request, the date, the session token and the signature.
 */
export async function signed(
  { method, url, headers, body }: UnsignedRequest,
  { accessKeyId, secretAccessKey, sessionToken }: AwsCredentials,
  { region, service, nowMs }: SigningScope,
): Promise<Record<string, string>> {
  const time = new Date(nowMs).toISOString().replace(/[-:]|\.\d{3}/g, "");
  const date = time.slice(0, 8);
  const sent: Record<string, string> = {
    ...headers,
    "x-amz-date": time,
    ...(sessionToken === undefined ? {} : { "x-amz-security-token": sessionToken }),
  };
  const lines = Object.entries({ ...sent, host: url.host })
    .map(([name, value]) => [name.toLowerCase(), value.trim().replace(/ +/g, " ")] as const)
    .sort(([one], [other]) => (one < other ? -1 : 1));
  const names = lines.map(([name]) => name).join(";");
  const canonical = [
    method,
    // Every service except S3 expects a second encoding.
    url.pathname.split("/").map(encodeURIComponent).join("/"),
    "",
    ...lines.map(([name, value]) => `${name}:${value}`),
    "",
    names,
    toHex(await crypto.subtle.digest("SHA-256", body)),
  ].join("\n");
  const place = `${date}/${region}/${service}/aws4_request`;
  const digest = toHex(await crypto.subtle.digest("SHA-256", utf8.encode(canonical)));
  let key = utf8.encode(`AWS4${secretAccessKey}`);
  for (const part of place.split("/")) key = await signHmac(key, utf8.encode(part));
  const toSign = utf8.encode([ALGORITHM, time, place, digest].join("\n"));
  const signature = toHex(await signHmac(key, toSign));
  const authorization =
    `${ALGORITHM} Credential=${accessKeyId}/${place}, SignedHeaders=${names}, Signature=${signature}`;
  return { ...sent, authorization };
}
