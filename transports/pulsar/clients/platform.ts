/**
 * Wraps the platform's `WebSocket` for `socket.ts`, and adds two things that the standard omits:
 *
 * - The HTTP status of a refused handshake.
 * - A way to destroy the socket. The standard `close()` waits for the peer, so an unresponsive peer
 *   keeps the process alive. On Deno and Node this relies on runtime internals. If they are
 *   missing, `terminate` does nothing, and only `close()` takes effect.
 *
 * @module
 */

/** A `WebSocket` with its platform-specific extras. */
export interface PlatformSocket {
  readonly socket: WebSocket;
  /** The HTTP status of a refused handshake, on Node. Other platforms put it in the error event. */
  status?: number | undefined;
  /** Releases the TCP connection immediately. */
  terminate(): void;
}

type SocketOptions = Readonly<Record<string, unknown>>;
type DispatchCallbacks = Record<string, ((...args: unknown[]) => unknown) | undefined>;

/** The part of undici, Node's HTTP client, that sends the handshake request of a `WebSocket`. */
interface Dispatcher {
  dispatch(request: unknown, callbacks: DispatchCallbacks): boolean;
}

/**
 * Returns "Deno", "Bun" or "Node", whose `WebSocket` accepts options such as headers. Returns
 * undefined on any other platform.
 */
export function serverPlatform(): string | undefined {
  const { navigator } = globalThis as { navigator?: { userAgent?: string } };
  return /^(Deno|Bun|Node)\b/.exec(navigator?.userAgent ?? "")?.[1];
}

/** Returns true on workerd, where `fetch` can open a WebSocket with headers. */
export function isWorkerd(): boolean {
  return serverPlatform() === undefined && "WebSocketPair" in globalThis;
}

/** Creates a WebSocket. Only Deno, Bun and Node use `options`. */
export function createSocket(url: string, options: SocketOptions): PlatformSocket {
  const platform = serverPlatform();
  if (platform === undefined) return { socket: new WebSocket(url), terminate: () => {} };
  if (platform === "Node") return createOnNode(url, options);
  const socket: WebSocket & { terminate?(): void } = Reflect.construct(WebSocket, [url, options]);
  return {
    socket,
    terminate: () => platform === "Deno" ? closeDenoResource(socket) : socket.terminate?.(),
  };
}

/** Wraps undici's dispatcher, in order to capture the handshake's status and its TCP socket. */
function createOnNode(url: string, options: SocketOptions): PlatformSocket {
  // Reading `WebSocket` for the first time makes Node load undici and create the global dispatcher.
  const NodeWebSocket = WebSocket;
  // undici keeps a global dispatcher for each version of its interface. The user's takes priority.
  const [undiciV1, undiciV2] = [1, 2].map((version) =>
    (options["dispatcher"] ??
      Reflect.get(globalThis, Symbol.for(`undici.globalDispatcher.${version}`))) as
        | Dispatcher
        | undefined
  );
  let tcpSocket: { destroy?(): void } | undefined;
  const dispatcher: Dispatcher | undefined = undiciV1 && {
    dispatch(request, callbacks): boolean {
      spyOnCallback(callbacks, ["onUpgrade", "onRequestUpgrade"], (args) => {
        tcpSocket = args.at(-1) as typeof tcpSocket;
      });
      spyOnCallback(callbacks, ["onHeaders", "onResponseStart"], (args) => {
        platformSocket.status = args.find((arg) => typeof arg === "number");
      });
      // Each dispatcher version expects its own callback names. `onHeaders` belongs to version 1.
      return ("onHeaders" in callbacks ? undiciV1 : undiciV2 ?? undiciV1)
        .dispatch(request, callbacks);
    },
  };
  const platformSocket: PlatformSocket = {
    socket: Reflect.construct(NodeWebSocket, [url, { ...options, dispatcher }]),
    terminate: () => tcpSocket?.destroy?.(),
  };
  return platformSocket;
}

/**
 * Wraps a callback so that `listener` also gets its arguments. The callback's name depends on the
 * Node version, so `names` lists the alternatives.
 */
function spyOnCallback(
  callbacks: DispatchCallbacks,
  names: readonly string[],
  listener: (args: unknown[]) => void,
): void {
  for (const name of names) {
    const original = callbacks[name];
    if (original === undefined) continue;
    callbacks[name] = (...args): unknown => {
      listener(args);
      return original.apply(callbacks, args);
    };
  }
}

/** Closes the socket's underlying resource, whose id Deno keeps under a private symbol. */
function closeDenoResource(socket: WebSocket): void {
  const deno = Reflect.get(globalThis, "Deno") as unknown as {
    readonly internal: symbol;
    readonly [key: symbol]: { core?: { tryClose?(resource: number): void } } | undefined;
  };
  const resourceIdKey = Object.getOwnPropertySymbols(socket).find((symbol) =>
    symbol.description === "[[rid]]"
  );
  const resourceId: unknown = resourceIdKey && Reflect.get(socket, resourceIdKey);
  if (typeof resourceId === "number") deno[deno.internal]?.core?.tryClose?.(resourceId);
}
