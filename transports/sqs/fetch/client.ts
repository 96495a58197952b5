/**
 * A client for the JSON protocol of SQS that needs only `fetch`.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { ClientInUse } from "../client.ts";
import { type AwsCredentialsOption, currentCredentials } from "../credentials.ts";
import { serviceError } from "../errors.ts";
import { signed } from "./sigv4.ts";

/** Options of {@linkcode fetchClient}. */
export interface FetchClientOptions {
  readonly region: string;
  readonly endpoint: string;
  readonly credentials: AwsCredentialsOption;
  readonly clock: Clock;
}

const utf8: TextEncoder = /* @__PURE__ */ new TextEncoder();

/** Makes a client. The platform owns its connections. */
export function fetchClient(options: FetchClientOptions): ClientInUse {
  const { region, clock } = options;
  const url = new URL(options.endpoint);
  return {
    call: async (name, input, signal) => {
      const credentials = await currentCredentials(options.credentials, signal);
      const body = utf8.encode(JSON.stringify(input));
      const headers = {
        "content-type": "application/x-amz-json-1.0",
        "x-amz-target": `AmazonSQS.${name}`,
      };
      const request = { method: "POST", url, headers, body };
      const scope = { region, service: "sqs", nowMs: clock.now() };
      const response = await fetch(url, {
        method: "POST",
        headers: await signed(request, credentials, scope),
        body,
        redirect: "manual",
        signal,
      });
      const text = await response.text();
      if (response.ok) return JSON.parse(text === "" ? "{}" : text) as never;
      throw refusal(response, text);
    },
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
