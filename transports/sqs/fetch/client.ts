/**
 * A minimal client for the JSON protocol of SQS, which `sqsFetch` uses instead of the AWS SDK. It
 * signs each request and sends it with `fetch`.
 *
 * @module
 */

import { type Clock, neverConnected } from "@bq/core/transport";
import type { Call, ClientAdapter } from "../client.ts";
import { type AwsCredentialsOption, currentCredentials } from "../connecting/credentials.ts";
import { serviceError, unreachableError } from "../errors.ts";
import { signRequest } from "./sigv4.ts";

export interface FetchClientOptions {
  readonly region: string;
  readonly endpoint: string;
  readonly credentials: AwsCredentialsOption;
  readonly clock: Clock;
}

/** If a refusal shows that the signing time was off by more than this, the request is resent. */
const MAX_SKEW_MS = 60_000;
const utf8: TextEncoder = /* @__PURE__ */ new TextEncoder();

/** Creates a client. It has nothing to destroy, because the platform owns the connections. */
export function createFetchClient(options: FetchClientOptions): ClientAdapter {
  const { region, clock } = options;
  const url = new URL(options.endpoint);
  /** How far the clock of SQS is ahead of the local clock. It is 0 until a refusal reveals skew. */
  let skewMs = 0;
  const signAndSend = async (
    ...[name, input, signal, progress]: Parameters<Call>
  ): Promise<Response> => {
    // `progress` tells the caller whether the request may have reached SQS: only after `beforeSend`.
    progress?.onPrepare();
    const credentials = await currentCredentials(options.credentials, signal);
    const body = utf8.encode(JSON.stringify(input));
    const headers = await signRequest(
      {
        method: "POST",
        url,
        headers: {
          "content-type": "application/x-amz-json-1.0",
          "x-amz-target": `AmazonSQS.${name}`,
        },
        body,
      },
      credentials,
      { region, service: "sqs", nowMs: clock.now() + skewMs },
    );
    progress?.beforeSend();
    return await fetch(url, { method: "POST", headers, body, redirect: "manual", signal })
      .catch((cause) => {
        // `unreachableError` marks the request as never sent, so that it is safe to retry.
        throw neverConnected(cause) ? unreachableError(cause) : cause;
      });
  };
  return {
    call: async (...request) => {
      const usedSkewMs = skewMs;
      let response = await signAndSend(...request);
      // SQS refuses a signature whose time is several minutes off. If the `Date` header suggests
      // that cause, adopt the server's time and try once more. Without the header, the skew is NaN
      // and the request is not resent.
      const observedSkewMs = Date.parse(response.headers.get("date") ?? "") - clock.now();
      if (
        [400, 401, 403].includes(response.status) &&
        Math.abs(observedSkewMs - usedSkewMs) > MAX_SKEW_MS
      ) {
        skewMs = observedSkewMs;
        await response.body?.cancel();
        response = await signAndSend(...request);
      }
      const text = await response.text();
      if (response.ok) return JSON.parse(text === "" ? "{}" : text) as never;
      throw toServiceError(response, text);
    },
    // Only a credentials function can replace an expired session token.
    canRenewCredentials: typeof options.credentials === "function",
    skewMs: () => skewMs,
    destroy: () => {},
  };
}

/** Converts an error response to an SDK-style error. `__type` has the form `namespace#Code`. */
function toServiceError({ status }: Response, text: string): Error {
  const fallback = `HTTP status ${status}`;
  try {
    const { __type = "", message, Message } = JSON.parse(text);
    return serviceError(__type.split("#").at(-1), message || Message || fallback, status);
  } catch {
    return serviceError("", fallback, status);
  }
}
