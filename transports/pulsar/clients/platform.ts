/**
 * The platform's `WebSocket`, with two things that the standard lacks: the status of a refused handshake,
 * and a way to destroy the socket. A standard `close()` waits for the peer, so a silent peer keeps the
 * process alive. Deno and Node need their internals for this; where those are missing, only `close()` runs.
 *
 * @module
 */

/** A WebSocket that is connecting. */
export interface PlatformSocket {
  readonly socket: WebSocket;
  /** The HTTP status of a refused handshake, on Node. Other platforms write it into the error event. */
  status?: number | undefined;
  /** Releases the TCP connection at once. */
  terminate(): void;
}

type Options = Readonly<Record<string, unknown>>;
type Callbacks = Record<string, ((...args: unknown[]) => unknown) | undefined>;

/** The object that makes the HTTP requests of Node's `WebSocket`. */
interface Dispatcher {
  dispatch(request: unknown, callbacks: Callbacks): boolean;
}

/** The name of the platform, if its `WebSocket` takes options such as headers. */
export function serverPlatform(): string | undefined {
  const { navigator } = globalThis as { navigator?: { userAgent?: string } };
  return /^(Deno|Bun|Node)\b/.exec(navigator?.userAgent ?? "")?.[1];
}

/** Creates a WebSocket. Only Deno, Bun and Node use `options`. */
export function createSocket(url: string, options: Options): PlatformSocket {
  const platform = serverPlatform();
  if (platform === undefined) return { socket: new WebSocket(url), terminate: () => {} };
  if (platform === "Node") return createOnNode(url, options);
  const socket: WebSocket & { terminate?(): void } = Reflect.construct(WebSocket, [url, options]);
  return {
    socket,
    terminate: () => platform === "Deno" ? closeDenoResource(socket) : socket.terminate?.(),
  };
}

/** Puts a dispatcher before the real one, to see the response and its TCP socket. */
function createOnNode(url: string, options: Options): PlatformSocket {
  // Node loads its HTTP client, and creates the global dispatcher, at the first use of this name.
  const constructor = WebSocket;
  const [legacy, current] = [1, 2].map((version) =>
    (options["dispatcher"] ??
      Reflect.get(globalThis, Symbol.for(`undici.globalDispatcher.${version}`))) as
        | Dispatcher
        | undefined
  );
  let tcp: { destroy?(): void } | undefined;
  const dispatcher: Dispatcher | undefined = legacy && {
    dispatch(request, callbacks): boolean {
      observe(callbacks, ["onUpgrade", "onRequestUpgrade"], (args) => {
        tcp = args.at(-1) as typeof tcp;
      });
      observe(callbacks, ["onHeaders", "onResponseStart"], (args) => {
        created.status = args.find((arg) => typeof arg === "number");
      });
      // Each version of the dispatcher takes its own form of callbacks.
      return ("onHeaders" in callbacks ? legacy : current ?? legacy).dispatch(request, callbacks);
    },
  };
  const created: PlatformSocket = {
    socket: Reflect.construct(constructor, [url, { ...options, dispatcher }]),
    terminate: () => tcp?.destroy?.(),
  };
  return created;
}

/** Shows the arguments of a callback to `see`. The name of a callback depends on the version of Node. */
function observe(
  callbacks: Callbacks,
  names: readonly string[],
  see: (args: unknown[]) => void,
): void {
  for (const name of names) {
    const original = callbacks[name];
    if (original === undefined) continue;
    callbacks[name] = (...args): unknown => {
      see(args);
      return original.apply(callbacks, args);
    };
  }
}

function closeDenoResource(socket: WebSocket): void {
  const deno = Reflect.get(globalThis, "Deno") as unknown as {
    readonly internal: symbol;
    readonly [key: symbol]: { core?: { tryClose?(resource: number): void } } | undefined;
  };
  const key = Object.getOwnPropertySymbols(socket).find((one) => one.description === "[[rid]]");
  const resource: unknown = key && Reflect.get(socket, key);
  if (typeof resource === "number") deno[deno.internal]?.core?.tryClose?.(resource);
}
