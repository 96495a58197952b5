/**
 * A plain AMQP 1.0 client, the _peer_, that shares no code with the transport. Tests use it to send
 * and inspect raw messages, and to call the Artemis management API.
 *
 * @module
 */

import rhea from "rhea";

/** An AMQP message as rhea represents it. */
export interface NativeMessage {
  readonly body?: unknown;
  readonly durable?: boolean;
  readonly delivery_count?: number;
  readonly correlation_id?: unknown;
  readonly creation_time?: unknown;
  readonly message_annotations?: Readonly<Record<string, unknown>>;
  readonly application_properties?: Readonly<Record<string, unknown>>;
  readonly [property: string]: unknown;
}

/** How to settle a message. `release` and `fail` requeue it, but only `fail` counts a delivery. */
export type Settling = "accept" | "release" | "fail";

/** A plain AMQP client with one connection. */
export class Peer {
  readonly #connection: rhea.Connection;

  private constructor(connection: rhea.Connection) {
    this.#connection = connection;
  }

  /** Connects to a port of 127.0.0.1. */
  static async connect(port: number): Promise<Peer> {
    return new Peer(await connect(port));
  }

  /**
   * Sends one message and waits until the broker has accepted it.
   *
   * @param queue The address.
   * @param capabilities The kind of address to request: `queue` (anycast) or `topic` (multicast).
   */
  send(
    queue: string,
    message: NativeMessage,
    capabilities: string[] = ["queue"],
  ): Promise<void> {
    return new Promise((resolve, reject) => {
      const sender = this.#connection.open_sender({ target: { address: queue, capabilities } });
      sender.once("sendable", () => {
        sender.send({ durable: true, ...message } as never);
      });
      const rejectWith = (reason: string) => (): void => {
        sender.close();
        reject(new Error(`Cannot send to '${queue}': ${reason}`));
      };
      sender.on("accepted", () => {
        sender.on("sender_close", () => resolve());
        sender.close();
      });
      sender.on("rejected", rejectWith("rejected"));
      sender.on("sender_error", rejectWith(sender.error?.toString() ?? "refused"));
    });
  }

  /** Waits for `count` messages, settles them, and returns them unchanged. */
  receive(
    queue: string,
    count: number = 1,
    settling: Settling = "accept",
  ): Promise<NativeMessage[]> {
    return new Promise((resolve, reject) => {
      const messages: NativeMessage[] = [];
      const receiver = this.#connection.open_receiver({
        source: { address: queue, capabilities: ["queue"] },
        credit_window: 0,
        autoaccept: false,
      });
      receiver.on("receiver_open", () => receiver.add_credit(count));
      receiver.on("receiver_error", () => reject(new Error(`Cannot receive from '${queue}'`)));
      receiver.on("receiver_close", () => resolve(messages));
      receiver.on("message", ({ message, delivery }: rhea.EventContext) => {
        messages.push(message as unknown as NativeMessage);
        if (settling === "accept") delivery?.accept();
        else if (settling === "release") delivery?.release();
        else delivery?.modified({ delivery_failed: true, undeliverable_here: false });
        if (messages.length === count) receiver.close();
      });
    });
  }

  /** Subscribes to an address with a temporary queue, which lasts until the peer disconnects. */
  subscribe(address: string): Promise<void> {
    return new Promise((resolve, reject) => {
      const source = { address, capabilities: ["topic"] };
      const receiver = this.#connection.open_receiver({ source });
      receiver.on("receiver_open", () => resolve());
      receiver.on("receiver_error", () => reject(new Error(`Cannot subscribe to '${address}'`)));
    });
  }

  /**
   * Calls an operation of the Artemis management API, and returns the reply's body.
   *
   * @param resource The operation's target: `broker`, `queue.NAME` or `address.NAME`.
   */
  manage(resource: string, operation: string, ...parameters: unknown[]): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const replies = this.#connection.open_receiver({ source: { dynamic: true } } as never);
      const requests = this.#connection.open_sender("activemq.management");
      replies.once("receiver_open", () => {
        requests.send({
          body: JSON.stringify(parameters),
          reply_to: replies.source.address,
          application_properties: {
            _AMQ_ResourceName: resource,
            _AMQ_OperationName: operation,
          },
        });
      });
      replies.once("message", ({ message }: rhea.EventContext) => {
        replies.close();
        requests.close();
        const properties = message?.application_properties ?? {};
        if (properties["_AMQ_OperationSucceeded"] !== false) return resolve(message?.body);
        reject(new Error(`Cannot ${operation} ${resource}: ${message?.body}`));
      });
    });
  }

  /** Disconnects. */
  close(): Promise<void> {
    return disconnect(this.#connection);
  }
}

/** Opens an anonymous rhea connection to a port of 127.0.0.1. It does not reconnect. */
export function connect(port: number): Promise<rhea.Connection> {
  return new Promise((resolve, reject) => {
    const connection = rhea.create_container().create_connection({
      host: "127.0.0.1",
      port,
      username: "anonymous",
      reconnect: false,
      tcp_no_delay: true,
    } as never);
    const onFailure = (context: rhea.EventContext): void =>
      reject(context.error ?? new Error("no connection"));
    connection.on("connection_open", () => resolve(connection));
    connection.on("connection_error", onFailure);
    connection.on("disconnected", onFailure);
    connection.connect();
  });
}

/** Closes a connection, and resolves when it is closed or lost. */
export function disconnect(connection: rhea.Connection): Promise<void> {
  return new Promise((resolve) => {
    connection.on("connection_close", () => resolve());
    connection.on("disconnected", () => resolve());
    connection.close();
  });
}
