/**
 * A client for the JSON protocol of SQS that needs only `fetch`.
 *
 * @module
 */

import { type Clock, neverConnected } from "@bq/core/transport";
import type { Call, ClientInUse } from "../client.ts";
import { type AwsCredentialsOption, currentCredentials } from "../connecting/credentials.ts";
import { serviceError, unreachable } from "../errors.ts";
import { signed } from "./sigv4.ts";

/** Options of {@linkcode fetchClient}. */
export interface FetchClientOptions {
  readonly region: string;
  readonly endpoint: string;
  readonly credentials: AwsCredentialsOption;
  readonly clock: Clock;
}

/** SQS refuses a signature whose time is some minutes off. */
const MAX_SKEW_MS = 60_000;
const utf8: TextEncoder = /* @__PURE__ */ new TextEncoder();

/** Makes a client. The platform owns its connections. */
export function fetchClient(options: FetchClientOptions): ClientInUse {
  const { region, clock } = options;
  const url = new URL(options.endpoint);
  let skewMs = 0;
  const send = async (...[name, input, signal, progress]: Parameters<Call>): Promise<Response> => {
    progress?.preparing();
    const credentials = await currentCredentials(options.credentials, signal);
    const body = utf8.encode(JSON.stringify(input));
    const headers = await signed(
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
    progress?.leaving();
    return await fetch(url, { method: "POST", headers, body, redirect: "manual", signal })
      .catch((cause) => {
        throw neverConnected(cause) ? unreachable(cause) : cause;
      });
  };
  return {
    call: async (...request) => {
      const usedMs = skewMs;
      let response = await send(...request);
      const seenMs = Date.parse(response.headers.get("date") ?? "") - clock.now();
      if ([400, 401, 403].includes(response.status) && Math.abs(seenMs - usedMs) > MAX_SKEW_MS) {
        skewMs = seenMs;
        await response.body?.cancel();
        response = await send(...request);
      }
      const text = await response.text();
      if (response.ok) return JSON.parse(text === "" ? "{}" : text) as never;
      throw refusal(response, text);
    },
    renews: typeof options.credentials === "function",
    skewMs: () => skewMs,
    destroy: () => {},
  };
}

function refusal({ status }: Response, text: string): Error {
  const fallback = `HTTP status ${status}`;
  try {
    const { __type = "", message, Message } = JSON.parse(text);
    return serviceError(__type.split("#").at(-1), message || Message || fallback, status);
  } catch {
    return serviceError("", fallback, status);
  }
}
