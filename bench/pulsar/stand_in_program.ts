/**
 * A stand-in for the consumers of Pulsar's WebSocket service. It needs little CPU time, like a
 * broker on a machine of its own. A topic's name is the size of the backlog that each consumer gets.
 * It runs on Bun, prints its port, and ends with its standard input.
 *
 * @module
 */

import process from "node:process";
import { bareFrame } from "./bare.ts";

interface Consumer {
  readonly data: { readonly url: URL; readonly backlog: number; sent: number };
  send(frame: string): void;
}

interface Server {
  readonly port: number;
  upgrade(request: Request, options: Pick<Consumer, "data">): boolean;
}

declare const Bun: { serve(options: object): Server };

/** The frames by entry. The first round makes them, and that one only warms up. */
const frames: string[] = [];

function frameOf(entry: number): string {
  // An id is a Protobuf message. This one has ledger 1, and the entry as a varint of three bytes.
  const id = [0x08, 1, 0x10, entry & 0x7f | 0x80, entry >> 7 & 0x7f | 0x80, entry >> 14];
  const messageId = btoa(String.fromCharCode(...id));
  return JSON.stringify({ ...JSON.parse(bareFrame(entry)), messageId, redeliveryCount: 0 });
}

function deliver(consumer: Consumer, count: number): void {
  const { data } = consumer;
  const end = Math.min(data.sent + count, data.backlog);
  for (; data.sent < end; data.sent++) {
    frames[data.sent] ??= frameOf(data.sent);
    consumer.send(frames[data.sent]!);
  }
}

function pulls({ data }: Consumer): boolean {
  return data.url.searchParams.has("pullMode");
}

const server: Server = Bun.serve({
  hostname: "127.0.0.1",
  port: 0,
  fetch(request: Request): Response | undefined {
    const url = new URL(request.url);
    const backlog = Number(url.pathname.split("/").at(-2));
    const isUpgraded = server.upgrade(request, { data: { url, backlog, sent: 0 } });
    if (isUpgraded) return undefined;
    const isLookup = url.pathname.startsWith("/lookup/") || url.pathname.endsWith("/partitions");
    return isLookup ? Response.json({ partitions: 0 }) : new Response(null, { status: 403 });
  },
  websocket: {
    open(consumer: Consumer): void {
      if (pulls(consumer)) return;
      deliver(consumer, Number(consumer.data.url.searchParams.get("receiverQueueSize")));
    },
    message(consumer: Consumer, frame: string): void {
      const { type, permitMessages } = JSON.parse(frame);
      if (type === "permit") deliver(consumer, permitMessages);
      else if (type === "isEndOfTopic") consumer.send('{"endOfTopic":false}');
      else if (!pulls(consumer)) deliver(consumer, 1);
    },
  },
});
console.log(String(server.port));
process.stdin.on("end", () => process.exit(0)).resume();
