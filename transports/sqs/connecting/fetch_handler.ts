/**
 * Sends the client's requests by `fetch`, on every platform.
 *
 * The SDK's handler uses `node:http`. There, Deno repeats a request that was aborted on a reused
 * connection, and the repeated long poll takes a message that no worker sees.
 *
 * @module
 */

/** A signed request of the SDK. */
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

/** A response in the form of the SDK. */
interface RawAnswer {
  readonly statusCode: number;
  readonly reason: string;
  readonly headers: Record<string, string>;
  readonly body: Uint8Array;
}

/** `fetch` sets these headers itself, to the signed values. */
const OF_FETCH: ReadonlySet<string> = new Set(["host", "content-length"]);

/** The request handler of a client that the transport makes. */
export class FetchHandler {
  /** The HTTP version, for the SDK. */
  readonly metadata: { readonly handlerProtocol: string } = { handlerProtocol: "http/1.1" };

  /** Sends one request and reads the whole answer. */
  async handle(
    request: SignedRequest,
    { abortSignal }: { readonly abortSignal?: unknown } = {},
  ): Promise<{ response: RawAnswer }> {
    const { protocol, hostname, port, path, method, headers, body } = request;
    const host = hostname.includes(":") && !hostname.startsWith("[") ? `[${hostname}]` : hostname;
    const query = new URLSearchParams();
    for (const [name, value] of Object.entries(request.query ?? {})) {
      for (const one of Array.isArray(value) ? value : [value ?? ""]) query.append(name, one);
    }
    const url = `${protocol}//${host}${port === undefined ? "" : `:${port}`}${path}` +
      (query.size === 0 ? "" : `?${query}`);
    const sent = Object.entries(headers).filter(([name]) => !OF_FETCH.has(name.toLowerCase()));
    const response = await fetch(url, {
      method,
      headers: sent,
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

  /** Does nothing: the platform owns the connections. */
  destroy(): void {}

  /** Ignores the SDK's settings. */
  updateHttpClientConfig(): void {}

  /** Returns no settings. */
  httpHandlerConfigs(): object {
    return {};
  }
}
