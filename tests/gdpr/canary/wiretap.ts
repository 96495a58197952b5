/**
 * Records all that clients send to a store. A dump at the end would miss data that the store held
 * only briefly, such as a retry, an outbox row or the backlog of a fair queue.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";

/** A recording proxy in front of a server. */
export interface Wiretap {
  /** The server's URL, with the port of the proxy. */
  readonly url: string;
  /** Returns everything that clients have sent so far. Replies are not recorded. */
  recorded(): string;
  close(): Promise<void>;
}

/** Starts a wiretap for the server at this URL. */
export async function startWiretap(serverUrl: string): Promise<Wiretap> {
  const url = new URL(serverUrl);
  const target = { host: url.hostname, port: Number(url.port) };
  const connections: Buffer[][] = [];
  const sockets: Socket[] = [];
  const proxy = createServer((client) => {
    const server = connect(target);
    const chunks: Buffer[] = [];
    connections.push(chunks);
    client.on("data", (chunk) => chunks.push(Buffer.from(chunk)));
    for (const [from, to] of [[client, server], [server, client]] as const) {
      sockets.push(from);
      from.setNoDelay();
      from.on("error", () => to.destroy());
      from.pipe(to);
    }
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  url.port = String((proxy.address() as AddressInfo).port);
  return {
    url: url.href,
    recorded: () => connections.map((chunks) => Buffer.concat(chunks).toString()).join("\n"),
    async close(): Promise<void> {
      for (const socket of sockets) socket.destroy();
      await once(proxy.close(), "close");
    },
  };
}
