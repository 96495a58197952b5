/**
 * Makes the AWS SDK send its requests with `fetch`, on every platform.
 *
 * The SDK's default handler uses `node:http`. With that module, Deno resends a request that was
 * aborted on a reused connection. A resent long poll then takes a message that no worker sees.
 *
 * @module
 */

/** A request that the SDK has signed. */
interface SignedRequest {
  readonly protocol: string;
  readonly hostname: string;
  readonly port?: number;
  readonly path: string;
  readonly method: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly query?: Readonly<Record<string, string | readonly string[] | null>>;
  readonly body?: string | Uint8Array<ArrayBuffer>;
}

interface SdkResponse {
  readonly statusCode: number;
  readonly reason: string;
  readonly headers: Record<string, string>;
  readonly body: Uint8Array;
}

/** `fetch` sets these headers itself, to the same values that the SDK signed. */
const HEADERS_SET_BY_FETCH: ReadonlySet<string> = new Set(["host", "content-length"]);

/** The `requestHandler` of the `SQSClient` that the transport creates. */
export class FetchHandler {
  /** Tells the SDK which HTTP version the handler uses. */
  readonly metadata: { readonly handlerProtocol: string } = { handlerProtocol: "http/1.1" };

  /** Sends one request and reads the whole response. */
  async handle(
    request: SignedRequest,
    { abortSignal }: { readonly abortSignal?: unknown } = {},
  ): Promise<{ response: SdkResponse }> {
    const { protocol, hostname, port, path, method, headers, body } = request;
    // An IPv6 address needs brackets in a URL.
    const host = hostname.includes(":") && !hostname.startsWith("[") ? `[${hostname}]` : hostname;
    const query = new URLSearchParams();
    for (const [name, value] of Object.entries(request.query ?? {})) {
      for (const item of Array.isArray(value) ? value : [value ?? ""]) query.append(name, item);
    }
    const url = `${protocol}//${host}${port === undefined ? "" : `:${port}`}${path}` +
      (query.size === 0 ? "" : `?${query}`);
    const headersToSend = Object.entries(headers).filter(([name]) =>
      !HEADERS_SET_BY_FETCH.has(name.toLowerCase())
    );
    const response = await fetch(url, {
      method,
      headers: headersToSend,
      ...(body === undefined || method === "GET" ? {} : { body }),
      ...(abortSignal === undefined ? {} : { signal: abortSignal as AbortSignal }),
    });
    return {
      response: {
        statusCode: response.status,
        reason: response.statusText,
        headers: Object.fromEntries(response.headers),
        body: new Uint8Array(await response.arrayBuffer()),
      },
    };
  }

  /** Does nothing, because the platform owns the connections. */
  destroy(): void {}

  /** The SDK's handler interface requires this method and the next, but there are no settings. */
  updateHttpClientConfig(): void {}

  httpHandlerConfigs(): object {
    return {};
  }
}
