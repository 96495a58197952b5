/**
 * The server process of the _peer_, the simulated Service Bus. One port serves both AMQP and HTTP.
 * With a certificate, the next port serves both over TLS.
 *
 * Usage: `main.ts <port> [<certificate> <key>]`
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import http from "node:http";
import net from "node:net";
import process from "node:process";
import { buffer } from "node:stream/consumers";
import tls from "node:tls";
import { AmqpConnection, serviceError } from "./amqp.ts";
import { Control } from "./control.ts";
import { Namespace } from "./namespace.ts";
import { rest } from "./rest.ts";

const EXPIRY_INTERVAL_MS = 25;

const [port, cert, key] = process.argv.slice(2);
const namespace = new Namespace("journal");
const connections = new Set<AmqpConnection>();
const control = new Control(namespace, connections);

function handleHttp(request: http.IncomingMessage, body: Buffer): [number, string] {
  if (request.url !== "/$control") return rest(namespace, request, body);
  const [name, ...args] = JSON.parse(body.toString()) as [keyof Control, ...unknown[]];
  return [200, JSON.stringify(Reflect.apply(control[name], control, args) ?? null)];
}

const httpServer = http.createServer(async (request, response) => {
  const [status, text] = await buffer(request).then((body) => handleHttp(request, body)).catch(
    (error) => {
      const { status, message } = serviceError(error);
      return [status, `<Error><Code>${status}</Code><Detail>${message}</Detail></Error>`] as const;
    },
  );
  response.writeHead(status, { connection: "close" }).end(text);
});

function serve(socket: net.Socket): void {
  socket.setNoDelay(true).on("error", () => socket.destroy());
  socket.once("data", (firstChunk: Buffer) => {
    socket.pause().unshift(firstChunk);
    // An AMQP connection starts with the protocol header "AMQP".
    if (firstChunk.toString("latin1", 0, 1) === "A") {
      const connection = new AmqpConnection(namespace, socket);
      connections.add(connection);
      socket.on("close", () => connections.delete(connection));
    } else httpServer.emit("connection", socket);
    socket.resume();
  });
}

if (cert && key) tls.createServer({ cert, key }, serve).listen(Number(port) + 1, "127.0.0.1");
net.createServer(serve).listen(Number(port), "127.0.0.1");
setInterval(() => {
  for (const entity of namespace.entities.values()) {
    entity.activate();
    entity.expire(Date.now());
  }
}, EXPIRY_INTERVAL_MS);
