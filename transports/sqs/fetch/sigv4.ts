/**
 * Signs requests with AWS Signature Version 4, using WebCrypto, for the client in `client.ts`.
 *
 * @module
 */

import { signHmac, toHex } from "@bq/core/transport";
import type { AwsCredentials } from "../connecting/credentials.ts";

export interface UnsignedRequest {
  readonly method: string;
  /** Must not have a query, because the signature assumes none. SQS calls never have one. */
  readonly url: URL;
  /** All headers except `host`. */
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array<ArrayBuffer>;
}

/** What a signature is valid for. */
export interface SigningScope {
  readonly region: string;
  readonly service: string;
  /** The current time, in Unix milliseconds. */
  readonly nowMs: number;
}

const ALGORITHM = "AWS4-HMAC-SHA256";
const utf8: TextEncoder = /* @__PURE__ */ new TextEncoder();

/** Returns the headers to send: the request's own, plus the date, session token and signature. */
export async function signRequest(
  { method, url, headers, body }: UnsignedRequest,
  { accessKeyId, secretAccessKey, sessionToken }: AwsCredentials,
  { region, service, nowMs }: SigningScope,
): Promise<Record<string, string>> {
  // The format is `YYYYMMDDTHHMMSSZ`.
  const timestamp = new Date(nowMs).toISOString().replace(/[-:]|\.\d{3}/g, "");
  const date = timestamp.slice(0, 8);
  const headersToSend: Record<string, string> = {
    ...headers,
    "x-amz-date": timestamp,
    ...(sessionToken === undefined ? {} : { "x-amz-security-token": sessionToken }),
  };
  // Step 1: build the canonical request. The first `""` is the query; the second ends the headers.
  const canonicalHeaders = Object.entries({ ...headersToSend, host: url.host })
    .map(([name, value]) => [name.toLowerCase(), value.trim().replace(/ +/g, " ")] as const)
    .sort(([a], [b]) => (a < b ? -1 : 1));
  const signedHeaders = canonicalHeaders.map(([name]) => name).join(";");
  const canonicalRequest = [
    method,
    // Every service except S3 expects the path, which is already encoded, to be encoded again.
    url.pathname.split("/").map(encodeURIComponent).join("/"),
    "",
    ...canonicalHeaders.map(([name, value]) => `${name}:${value}`),
    "",
    signedHeaders,
    toHex(await crypto.subtle.digest("SHA-256", body)),
  ].join("\n");
  const scope = `${date}/${region}/${service}/aws4_request`;
  const requestHash = toHex(await crypto.subtle.digest("SHA-256", utf8.encode(canonicalRequest)));
  // Step 2: derive the signing key from the secret, with one HMAC for each part of the scope.
  let signingKey = utf8.encode(`AWS4${secretAccessKey}`);
  for (const part of scope.split("/")) signingKey = await signHmac(signingKey, utf8.encode(part));
  // Step 3: sign the canonical request's hash, together with the time and the scope.
  const stringToSign = utf8.encode([ALGORITHM, timestamp, scope, requestHash].join("\n"));
  const signature = toHex(await signHmac(signingKey, stringToSign));
  const authorization =
    `${ALGORITHM} Credential=${accessKeyId}/${scope}, SignedHeaders=${signedHeaders}, Signature=${signature}`;
  return { ...headersToSend, authorization };
}
