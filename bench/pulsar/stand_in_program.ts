/**
 * A fake of the consumer side of Pulsar's WebSocket service, for `workloads/pulsar.ts`. It uses
 * little CPU time, so clients run as if the broker had a machine of its own.
 *
 * A topic's name is a number: the size of the backlog that each consumer receives. In _pull mode_
 * the consumer asks for messages with `permit` frames. Otherwise the server pushes
 * `receiverQueueSize` messages at first, and one more for each acknowledgement.
 *
 * The program runs on Bun, prints its port, and exits when its standard input closes.
 *
 * @module
 */

import process from "node:process";
import { bareFrame } from "./bare.ts";

/** A consumer's WebSocket, as Bun presents it. `data` is the state of that connection. */
interface ConsumerSocket {
  readonly data: { readonly url: URL; readonly backlog: number; sent: number };
  send(frame: string): void;
}

interface BunServer {
  readonly port: number;
  upgrade(request: Request, options: Pick<ConsumerSocket, "data">): boolean;
}

declare const Bun: { serve(options: object): BunServer };

/** Frames cached by position in the backlog. They are built during the benchmark's warm-up. */
const frameCache: string[] = [];

function buildFrame(entryId: number): string {
  // A message id is a Protobuf message: here ledger 1, then the entry as a three-byte varint.
  const idBytes = [0x08, 1, 0x10, entryId & 0x7f | 0x80, entryId >> 7 & 0x7f | 0x80, entryId >> 14];
  const messageId = btoa(String.fromCharCode(...idBytes));
  return JSON.stringify({ ...JSON.parse(bareFrame(entryId)), messageId, redeliveryCount: 0 });
}

function deliver(consumer: ConsumerSocket, count: number): void {
  const { data } = consumer;
  const endPosition = Math.min(data.sent + count, data.backlog);
  for (; data.sent < endPosition; data.sent++) {
    frameCache[data.sent] ??= buildFrame(data.sent);
    consumer.send(frameCache[data.sent]!);
  }
}

function isPullMode({ data }: ConsumerSocket): boolean {
  return data.url.searchParams.has("pullMode");
}

const server: BunServer = Bun.serve({
  hostname: "127.0.0.1",
  port: 0,
  fetch(request: Request): Response | undefined {
    const url = new URL(request.url);
    // A consumer's path ends in `/<topic>/<subscription>`.
    const backlog = Number(url.pathname.split("/").at(-2));
    const isUpgraded = server.upgrade(request, { data: { url, backlog, sent: 0 } });
    if (isUpgraded) return undefined;
    // Lookups report an unpartitioned topic. Any other HTTP request is refused as forbidden.
    const isLookup = url.pathname.startsWith("/lookup/") || url.pathname.endsWith("/partitions");
    return isLookup ? Response.json({ partitions: 0 }) : new Response(null, { status: 403 });
  },
  websocket: {
    open(consumer: ConsumerSocket): void {
      if (isPullMode(consumer)) return;
      deliver(consumer, Number(consumer.data.url.searchParams.get("receiverQueueSize")));
    },
    message(consumer: ConsumerSocket, frame: string): void {
      // The transport sends `isEndOfTopic` as its ping. A frame with no type is an acknowledgement.
      const { type, permitMessages } = JSON.parse(frame);
      if (type === "permit") deliver(consumer, permitMessages);
      else if (type === "isEndOfTopic") consumer.send('{"endOfTopic":false}');
      else if (!isPullMode(consumer)) deliver(consumer, 1);
    },
  },
});
console.log(String(server.port));
process.stdin.on("end", () => process.exit(0)).resume();
