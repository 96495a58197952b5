/**
 * The undocumented members of `@azure/service-bus`, and of `@azure/core-amqp` and rhea inside it. Tested with
 * `@azure/service-bus` 7.9 and 7.10. None has a fallback, so a version that lacks one is refused.
 *
 * The public API cannot connect without an entity, report a lost connection, destroy a socket
 * or give exact credit. Its `receiveMessages` waits one more second for a batch that is not full, and closes
 * the link, with all its locks, when a drain takes more than 200 ms.
 *
 * @module
 */

import { asError, ConnectionError } from "@bq/core/transport";
import type {
  Batch,
  NativeMessage,
  ReceivedMessage,
  Receiver,
  SdkClient,
  Sender,
} from "./client.ts";
import type { TokenProvider } from "./connecting/tokens.ts";

/** The newest version of `@azure/service-bus` that is tested. */
export const TESTED_VERSION = "7.10";

/** An AMQP error. */
interface AmqpError {
  readonly condition?: string;
  readonly description?: string;
}

interface Socket {
  setNoDelay?(on: boolean): void;
  on(event: "error", listener: () => void): void;
}

type Listener = (event: { readonly error?: unknown }) => void;

/** A connection of rhea, the AMQP library of the SDK. */
interface AmqpConnection {
  readonly socket?: Socket;
  readonly local: { readonly open: { idle_time_out: number } };
  /** Takes the bytes of the socket. */
  input(bytes: Uint8Array): void;
  create_session(): {
    begin(): void;
    close(): void;
    on(event: string, listener: () => void): void;
  };
  setMaxListeners(count: number): void;
  abort_socket(socket: Socket): void;
  on(event: string, listener: Listener): void;
  off(event: string, listener: Listener): void;
}

/** A receiving link of rhea. */
export interface CreditLink {
  readonly source?: { readonly address?: string };
  readonly credit: number;
  drain: boolean;
  addCredit(count: number): void;
  drainCredit(): void;
  on(event: "receiver_drained", listener: () => void): void;
}

interface RequestLink {
  readonly _responsesMap: Map<
    string,
    { cleanupBeforeResolveOrReject(): void; reject(error: Error): void }
  >;
}

interface SettlingLink {
  readonly link?: { readonly _link: { is_remote_open(): boolean; close(): void } };
  close(): Promise<void>;
  readonly _deliveryDispositionMap: Map<
    number,
    { timer?: number; resolve(): void; reject(error: Error): void }
  >;
}

/** A sender that the service has detached, with its link of rhea. */
interface DetachedSender {
  readonly error?: AmqpError;
  readonly _link: { close(): void; readonly session: { close(): void } };
}

interface ReceiverInternals {
  readonly _messageSession?: SettlingLink & {
    readonly link: CreditLink & { on(event: "message", listener: (event: object) => void): void };
    readonly _batchingReceiverLite: { _createServiceBusMessage(event: object): ReceivedMessage };
    _onError?(): void;
    _notifyError(): void;
  };
  readonly _streamingReceiver?: SettlingLink & {
    readonly link?: CreditLink;
    readonly _receiverHelper: { addCredit(): void; drain(): void };
    onDetached(error?: AmqpError): Promise<void>;
  };
}

/** Sends the requests about one entity, such as a renewal or a settlement by lock token. */
interface ManagementClient {
  /** Opens the link if necessary, and returns the options for the request. */
  initWithUniqueReplyTo(options?: object): Promise<object>;
}

/** The state that all links of a client share. */
interface ConnectionContext {
  readonly config: { readonly endpoint: string; readonly useDevelopmentEmulator?: boolean };
  readonly connection: { readonly _connection: AmqpConnection };
  readonly managementClients: Readonly<Record<string, { readonly link?: RequestLink }>>;
  readonly cbsSession: {
    readonly _cbsSenderReceiverLink?: RequestLink;
    init(): Promise<void>;
    negotiateClaim(audience: string, token: string, type: string): Promise<unknown>;
  };
  tokenCredential: TokenProvider;
  getManagementClient(entity: string): ManagementClient;
  readyToOpenLink(): Promise<void>;
  isConnectionClosing(): boolean;
}

/**
 * Checks that members exist.
 *
 * @throws {ConnectionError} `fatal` for a version of the SDK that has another shape.
 */
function need(...members: readonly unknown[]): void {
  if (!members.includes(undefined)) return;
  const why = `it must be of @azure/service-bus ${TESTED_VERSION}`;
  throw new ConnectionError(`Cannot use the client: ${why}`, { fatal: true });
}

function contextOf(client: SdkClient): ConnectionContext {
  const context = (client as { _connectionContext?: ConnectionContext })._connectionContext;
  need(
    context?.connection?._connection?.abort_socket,
    context?.cbsSession?.negotiateClaim,
    context?.config?.endpoint,
    context?.managementClients,
    context?.readyToOpenLink,
    context?.tokenCredential,
  );
  return context!;
}

/** Returns the namespace of a client, and the source of its tokens. */
export function namespaceOfClient(
  client: SdkClient,
): { readonly endpoint: string; readonly emulator: boolean; readonly tokens: TokenProvider } {
  const { config: { endpoint, useDevelopmentEmulator }, tokenCredential } = contextOf(client);
  return { endpoint, emulator: useDevelopmentEmulator === true, tokens: tokenCredential };
}

/** Replaces the source of a client's tokens. */
export function useTokens(client: SdkClient, tokens: TokenProvider): void {
  contextOf(client).tokenCredential = tokens;
}

/**
 * Gives a signal and a timeout to the management requests that have none. The SDK would wait a minute for their
 * link, with timers that keep the process alive after the connection has ended.
 */
export function limitRequests(
  client: SdkClient,
  abortSignal: AbortSignal,
  timeoutInMs: number,
): void {
  const context = contextOf(client);
  need(context.getManagementClient);
  const managementOf = context.getManagementClient.bind(context);
  context.getManagementClient = (entity) => {
    const management = managementOf(entity);
    const { initWithUniqueReplyTo: init }: ManagementClient = Object.getPrototypeOf(management);
    management.initWithUniqueReplyTo = (options) =>
      init.call(management, { abortSignal, timeoutInMs, ...options });
    return management;
  };
}

/** Presents a shared access signature to the service, without a link. */
export async function presentSignature(
  client: SdkClient,
  audience: string,
  token: string,
): Promise<void> {
  const { cbsSession } = contextOf(client);
  await cbsSession.negotiateClaim(audience, token, "servicebus.windows.net:sastoken");
}

/** Connects, and reports the loss of this connection until the signal is aborted. */
export async function connect(
  client: SdkClient,
  signal: AbortSignal,
  lost: (cause: Error) => void,
): Promise<void> {
  const context = contextOf(client);
  await context.readyToOpenLink();
  signal.throwIfAborted();
  const amqp = context.connection._connection;
  await context.cbsSession.init();
  signal.throwIfAborted();
  // A settlement and the next credit are two small writes. The second must not wait for a TCP acknowledgement.
  amqp.socket?.setNoDelay?.(true);
  // Each session that is accepted or released adds a listener for a moment.
  amqp.setMaxListeners(0);
  const listener: Listener = ({ error }) => lost(asError(error ?? "the connection was closed"));
  for (const event of ["disconnected", "connection_close"]) {
    amqp.on(event, listener);
    signal.addEventListener("abort", () => amqp.off(event, listener));
  }
}

/** The signs of life of a connection. */
export interface Pulse {
  /** Returns the number of chunks that have arrived. */
  received(): number;
  /** Makes the service send a frame. It begins and ends an AMQP session, which needs no right. */
  ping(): void;
}

/** Returns the pulse of a client that has not connected yet. */
export function pulseOf(client: SdkClient): Pulse {
  const amqp = contextOf(client).connection._connection;
  need(amqp.input, amqp.create_session);
  const input = amqp.input.bind(amqp);
  let chunks = 0;
  amqp.input = (bytes) => {
    chunks++;
    input(bytes);
  };
  const ping = (): void => {
    const session = amqp.create_session();
    session.on("session_open", () => session.close());
    // Without a listener, rhea would report the end of this session as one of the connection.
    session.on("session_close", () => {});
    session.begin();
  };
  return { received: () => chunks, ping };
}

/** Destroys the socket and the timers of a client, whatever the service does. */
export function destroyClient(client: SdkClient, cause: Error): void {
  const context = contextOf(client);
  // A call that still waits must not open a new connection.
  context.isConnectionClosing = () => true;
  const links = Object.values(context.managementClients).map(({ link }) => link);
  for (const link of [context.cbsSession._cbsSenderReceiverLink, ...links]) {
    for (const request of link?._responsesMap.values() ?? []) {
      request.cleanupBeforeResolveOrReject();
      request.reject(cause);
    }
  }
  const amqp = context.connection._connection;
  // After a close frame of the service, rhea would start its idle timer again.
  amqp.local.open.idle_time_out = 0;
  if (amqp.socket !== undefined) {
    amqp.abort_socket(amqp.socket);
    amqp.socket.on("error", () => {});
  }
  client.close().catch(() => {});
}

/** Reports that the service detached a sender. The SDK only logs this, and lets each send time out. */
export function onSenderDetached(sender: Sender, detached: (cause: Error) => void): void {
  const { _sender } = sender as unknown as {
    _sender: { link?: object; _onAmqpError(event: { sender?: DetachedSender }): void };
  };
  need(_sender?._onAmqpError);
  _sender._onAmqpError = (event) => {
    // The answer to the detach must precede the end of its AMQP session, as in `closeReceiver`.
    event.sender?._link.close();
    // The SDK never gets hold of a link that was refused, so it would leave its AMQP session open.
    if (_sender.link === undefined) event.sender?._link.session.close();
    detached(detachError(event.sender?.error));
  };
}

/**
 * Returns the size limit of one message on an attached sender. The SDK shows only the limit of a
 * batch, which is lower on the premium tier.
 */
export function maxMessageBytesOf(sender: Sender): number | undefined {
  const { _sender } = sender as unknown as { _sender: { link?: { maxMessageSize?: number } } };
  return _sender.link?.maxMessageSize;
}

/** Reports that the service detached a session. The SDK lets an open settlement wait for a minute. */
export function onSessionDetached(receiver: Receiver, detached: () => void): void {
  const session = (receiver as ReceiverInternals)._messageSession;
  // `_onError` is not set yet. `_notifyError` calls it.
  need(session?._notifyError, session?._deliveryDispositionMap);
  session!._onError = detached;
}

/** Returns the link of a session and reports its messages. The caller gives the credit. */
export function sessionLink(
  receiver: Receiver,
  arrived: (message: ReceivedMessage) => void,
): CreditLink {
  const session = (receiver as ReceiverInternals)._messageSession;
  need(session?._batchingReceiverLite?._createServiceBusMessage);
  const { link, _batchingReceiverLite: reader } = session!;
  link.on("message", (event) => arrived(reader._createServiceBusMessage(event)));
  return link;
}

/** Returns the bytes of a message on the wire. The size of a batch would also count its own envelope. */
export function encodedSize(empty: Batch, message: NativeMessage): number {
  const { constructor: Scale, _context } = empty as unknown as {
    constructor: new (
      context: unknown,
      maxBytes: number,
    ) => Batch & { _encodedMessages: Uint8Array[] };
    _context: unknown;
  };
  const scale = new Scale(_context, Infinity);
  scale.tryAddMessage(message);
  return scale._encodedMessages[0]!.length;
}

/**
 * Returns a message that the SDK settles by its lock token, on the management link. A link takes only one
 * disposition of a delivery, even when the service has refused it.
 */
export function byLockToken(receiver: Receiver, message: ReceivedMessage): ReceivedMessage {
  const inSession = (receiver as ReceiverInternals)._messageSession !== undefined;
  return Object.create(message, {
    delivery: { value: {} },
    sessionId: { value: inSession ? message.sessionId : undefined },
  });
}

/** Sends the outcome `released`, for which the SDK has no call. It waits for the answer until the receiver closes. */
export function releaseMessage(receiver: Receiver, message: ReceivedMessage): Promise<void> {
  const { delivery } = message as unknown as { delivery: { id: number; release(): void } };
  return new Promise((resolve, reject) => {
    const link = (receiver as ReceiverInternals)._streamingReceiver!;
    link._deliveryDispositionMap.set(delivery.id, { resolve, reject });
    delivery.release();
  });
}

/** The events of a link whose credit the caller gives. */
export interface LinkListener {
  attached(link: CreditLink): void;
  message(message: ReceivedMessage): void;
  failed(cause: Error): void;
}

/** Attaches a receiver. The SDK gives it no credit, does not drain it, and does not attach it again. */
export function attachWithoutCredit(
  receiver: Receiver,
  abortSignal: AbortSignal,
  listener: LinkListener,
): void {
  receiver.subscribe({
    processMessage: listener.message,
    processError: ({ error }: { error: Error }) => listener.failed(error),
    postInitialize: () => {
      // The service refuses a link by an attach without a source. A detach with the error follows.
      if (streaming.link?.source?.address) listener.attached(streaming.link);
      return Promise.resolve();
    },
  }, { autoCompleteMessages: false, abortSignal });
  const streaming = (receiver as ReceiverInternals)._streamingReceiver!;
  const helper = streaming?._receiverHelper;
  need(helper?.addCredit, helper?.drain, streaming?.onDetached, streaming?._deliveryDispositionMap);
  helper.addCredit = helper.drain = () => {};
  streaming.onDetached = (error) => Promise.resolve(listener.failed(detachError(error)));
}

/** Closes a receiver and rejects its open settlements, whose timers would keep the process alive. */
export async function closeReceiver(receiver: Receiver, cause: Error): Promise<void> {
  const { _messageSession, _streamingReceiver } = receiver as ReceiverInternals;
  const link = (_messageSession ?? _streamingReceiver)!;
  for (const { timer, reject } of link._deliveryDispositionMap.values()) {
    clearTimeout(timer);
    reject(cause);
  }
  // rhea answers a detach in a later tick, when the SDK may have ended the AMQP session. That protocol error
  // would end the connection and all its locks, so answer now.
  const amqpLink = link.link?._link;
  if (amqpLink?.is_remote_open() === false) amqpLink.close();
  // `receiver.close()` leaves the token timer of the link when the connection is down.
  await link.close().catch(() => {});
}

/** Returns a sequence number in the shape of the package `long`, as far as a peek reads it. */
export function asLong(value: bigint): object {
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigInt64(0, value);
  return { __isLong__: true, toBytesBE: () => bytes };
}

function detachError(error: AmqpError | undefined): Error {
  const message = error?.description ?? "the service detached the link";
  return Object.assign(new Error(message), { code: error?.condition });
}
