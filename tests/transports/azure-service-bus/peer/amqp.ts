/**
 * Implements AMQP 1.0 for the _peer_, the simulated Service Bus: a client's connection, its tokens
 * and its links. Marks such as `[sdk]` cite the source of a rule (see README.md).
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { Socket } from "node:net";
import rhea, {
  type Connection,
  type Delivery,
  type EventContext,
  type Message,
  type Receiver,
  type Sender,
} from "rhea";
import { type Consumer, type Entity, type Lock, ServiceError } from "./entity.ts";
import { maxBytesOf, type Namespace, pathOf, type Right } from "./namespace.ts";
import { annotated, operate } from "./operations.ts";

/** The members of a link that rhea's type declarations omit. */
interface LinkState {
  credit: number;
  readonly delivery_count: number;
  readonly local: { readonly attach: Record<string, unknown> };
  readonly session: {
    readonly outgoing: { next_delivery_id: number; next_pending_delivery: number };
    _write_flow(link: object): void;
  };
  readonly connection: { _register(): void };
  _process?: () => void;
}

const SESSION_FILTER = "com.microsoft:session-filter";
/** [sdk] The format of a batch: each data section is one message. */
const BATCH_FORMAT = 0x80013700;
/** Smaller than the service's frames, so that a standard-tier message can span several frames. */
const MAX_FRAME_BYTES = 65_536;
/** [assumed] The service announces an idle timeout, so a client has a timer for heartbeats. */
const IDLE_TIMEOUT_MS = 240_000;
/** [live] The reply to a successful settlement repeats its outcome. */
const REPLY_OUTCOMES = { complete: "accepted", abandon: "modified", release: "released" };

// rhea returns only the decoded form of a message. The peer stores the original bytes, so this
// patch of `decode` remembers them.
const encodings = new WeakMap<object, Buffer>();
const { decode } = rhea.message;
rhea.message.decode = (bytes) => {
  const message = decode(bytes);
  encodings.set(message, bytes);
  return message;
};

/** One client connection. */
export class AmqpConnection {
  readonly #namespace: Namespace;
  readonly #connection: Connection;
  /** The last token for each entity. */
  readonly #tokens: Map<string, string> = new Map();
  readonly #senders: Map<Receiver, Entity> = new Map();
  readonly #consumers: Map<LinkConsumer, Entity> = new Map();

  constructor(namespace: Namespace, socket: Socket) {
    this.#namespace = namespace;
    const container = rhea.create_container({
      autoaccept: false,
      treat_modified_as_released: false,
    });
    // [sdk] JavaScript offers ANONYMOUS and Python MSSBCBS. The token follows on $cbs.
    container.sasl_server_mechanisms.enable_anonymous();
    container.sasl_server_mechanisms["MSSBCBS"] = container.sasl_server_mechanisms["ANONYMOUS"];
    container.on(
      "receiver_open",
      ({ receiver }) => attach(receiver, () => this.#openInbound(receiver)),
    );
    container.on("sender_open", ({ sender }) => attach(sender, () => this.#openOutbound(sender)));
    for (const event of ["disconnected", "error"]) container.on(event, () => socket.destroy());
    socket.on("close", () => this.#consumers.forEach((_, consumer) => consumer.leave()));
    const options = { max_frame_size: MAX_FRAME_BYTES, idle_time_out: IDLE_TIMEOUT_MS };
    const connection = this.#connection = container.create_connection(options as never);
    // rhea splits a message only at the client's frame size limit, and the JavaScript SDK announces
    // none.
    connection.on(
      "connection_open",
      () => connection["remote"].open.max_frame_size = MAX_FRAME_BYTES,
    );
    connection["accept"](socket);
  }

  /** Number of open AMQP sessions. */
  get sessions(): number {
    return Object.keys(this.#connection["remote_channel_map"]).length;
  }

  /** [assumed] The service closes an idle connection, and all connections at an upgrade. */
  close(): void {
    this.#connection.close({ condition: "amqp:connection:forced", description: "It was idle." });
  }

  /** Accepts the next AMQP session and closes the connection, both in one write to the socket. */
  closeAtNextSession(): void {
    const socket: Socket = this.#connection["socket"];
    this.#connection.once("session_open", () => {
      socket.cork();
      this.close();
      setImmediate(() => socket.uncork());
    });
  }

  /** Detaches the links of an entity with an error. */
  detach(entity: Entity, error: ServiceError): void {
    for (const [link, target] of this.#senders) if (target === entity) link.close(amqpError(error));
    for (const [consumer, source] of this.#consumers) if (source === entity) consumer.detach(error);
  }

  #openInbound(link: Receiver): void {
    const { address } = link.target;
    if (isRequestNode(address)) link.on("message", (event) => this.#handleRequest(address, event));
    else {
      const entity = this.#authorizedEntity(address, "Send");
      this.#senders.set(link, entity);
      // [sdk] The SDK reads the size limit from the link.
      const announced = stateOf(link).local.attach["max_message_size"] = maxBytesOf(entity);
      link.on("message", ({ message, delivery }) => {
        if (!link.is_open()) return;
        const batch = delivery.format === BATCH_FORMAT;
        const bytes: Buffer = batch ? message : encodings.get(message);
        // [amqp] An oversize transfer gets no answer: it closes the link.
        if (bytes.length > announced) {
          const description = `The message of ${bytes.length} bytes exceeds the limit of the link.`;
          return link.close({ condition: "amqp:link:message-size-exceeded", description });
        }
        const parts = batch ? [decode(bytes)["body"].content].flat() : [bytes];
        runAndReply(delivery, () => this.#namespace.send(address, parts, bytes.length));
      });
    }
    echoTermini(link);
  }

  #openOutbound(link: Sender): void {
    const { address, filter = {} } = link.source;
    if (isRequestNode(address)) return echoTermini(link);
    const entity = this.#authorizedEntity(address, "Listen");
    // [sessions] An entity with sessions serves only session receivers.
    if (SESSION_FILTER in (filter ?? {}) !== (entity.settings.sessions ?? false)) {
      throw new ServiceError(
        400,
        "amqp:not-allowed",
        "The receiver and the entity differ in their use of sessions.",
      );
    }
    this.#consumers.set(new LinkConsumer(link, entity), entity);
  }

  /**
   * [guide: Claims-based authorization] A sender needs the Send right and a receiver the Listen
   * right.
   */
  #authorizedEntity(address: string, right: Right): Entity {
    this.#namespace.authorize(this.#tokens.get(pathOf(address)) ?? "", address, right);
    return this.#namespace.find(address);
  }

  /**
   * [guide: AMQP management] The response has the id of the request, and uses the link of
   * `reply-to`.
   */
  #handleRequest(node: string, { message, delivery, session }: EventContext): void {
    delivery!.accept();
    // To imitate an emulator, ignore the login check (a token that names no entity) of the policy
    // `unanswered`.
    if (
      node === "$cbs" && String(message!.body).includes("skn=unanswered") &&
      pathOf(String(message!.application_properties?.["name"])) === ""
    ) return;
    const isRenewal = message!.application_properties?.["operation"] === "com.microsoft:renew-lock";
    if (isRenewal && this.#namespace.entities.get(pathOf(node))?.settings.ignoresRenewals) return;
    let status = 202;
    let body: unknown = null;
    let error: ServiceError | undefined;
    try {
      if (node === "$cbs") this.#putToken(message!);
      else {
        const entity = this.#authorizedEntity(node, "Listen");
        [status, body] = operate(this.#namespace, entity, message!);
      }
    } catch (thrown) {
      error = serviceError(thrown);
    }
    const [codeKey, descriptionKey, conditionKey] = node === "$cbs"
      ? ["status-code", "status-description", "error-condition"] as const
      : ["statusCode", "statusDescription", "errorCondition"] as const;
    // [sdk] Both SDKs put the two links of a node on one AMQP session.
    session!.find_sender((link: Sender) => link.source.address === node)?.send({
      correlation_id: message!.message_id!,
      body,
      application_properties: {
        [codeKey]: rhea.types.wrap_int(error?.status ?? status),
        [descriptionKey]: error?.message ?? "OK",
        ...(error && { [conditionKey]: error.condition }),
      },
    });
  }

  /** [guide: Claims-based authorization] `put-token` ties a token to the entity in `name`. */
  #putToken({ body, application_properties: { name } = {} }: Message): void {
    this.#namespace.authorize(String(body), String(name));
    this.#tokens.set(pathOf(String(name)), String(body));
  }
}

/** The link on which a client receives. */
class LinkConsumer implements Consumer {
  session?: { readonly id: string; untilMs: number };
  readonly #link: Sender;
  readonly #entity: Entity;
  readonly #tokens: WeakMap<Delivery, string> = new WeakMap();
  #sessionTimeout: ReturnType<typeof setTimeout> | undefined;
  #isDraining = false;

  constructor(link: Sender, entity: Entity) {
    this.#link = link;
    this.#entity = entity;
    stateOf(link).local.attach["rcv_settle_mode"] = 1;
    link.on("sender_flow", () => {
      // A flow that crosses a transfer can make the credit negative. rhea would drain that in an
      // endless loop.
      stateOf(link).credit = Math.max(stateOf(link).credit, 0);
      this.#isDraining = false;
      entity.dispatch();
    });
    link.on("sender_draining", () => {
      if (entity.settings.lateDrains) return;
      if (entity.settings.crossing) this.#crossDrain(entity.settings.crossing);
      else this.#isDraining = true;
    });
    link.on("sender_close", () => this.leave());
    // [guide: Flow control] Accepted removes the message. [sdk] Modified abandons it; rejected
    // dead-letters it.
    link.on("accepted", ({ delivery }) => this.#settle(delivery, "complete"));
    link.on("released", ({ delivery }) => this.#release(delivery));
    link.on("modified", ({ delivery }) => this.#settle(delivery, "abandon"));
    link.on(
      "rejected",
      ({ delivery }) => this.#settle(delivery, delivery.remote_state.error?.info ?? {}),
    );
    entity.consumers.add(this);
    entity.dispatch();
    if (entity.settings.sessions) this.#awaitSession();
    else echoTermini(link);
  }

  credit(): number {
    const { credit, session: { outgoing } } = stateOf(this.#link);
    const queued = outgoing.next_delivery_id - outgoing.next_pending_delivery;
    return this.#link.sendable() ? credit - queued : 0;
  }

  /**
   * [operations: Message Renew Lock] The delivery tag is the lock token. [sdk] It uses .NET's byte
   * order for GUIDs.
   */
  transfer({ token, stored, untilMs }: Lock): void {
    const tag = Buffer.from(token, "hex");
    for (const [from, to] of [[0, 4], [4, 6], [6, 8]]) tag.subarray(from, to).reverse();
    this.#tokens.set(this.#link.send(annotated(stored, untilMs), tag), token);
  }

  served(): void {
    if (!this.#isDraining) return;
    this.#isDraining = false;
    this.#link.set_drained(true);
    stateOf(this.#link).connection._register();
  }

  /** [sdk] The attach names the session, and its lock's expiry in .NET ticks. */
  accepted(): void {
    const { id, untilMs } = this.session!;
    const ticks = Buffer.alloc(8);
    ticks.writeBigInt64BE(BigInt(untilMs) * 10_000n + 621_355_968_000_000_000n);
    stateOf(this.#link).local.attach["properties"] = {
      "com.microsoft:locked-until-utc": rhea.types.wrap_long(ticks),
    };
    echoTermini(this.#link, { filter: { [SESSION_FILTER]: id } });
    this.#answerAttach();
  }

  detach(error: ServiceError): void {
    this.#link.close(amqpError(error));
    this.leave();
  }

  leave(): void {
    this.#answerAttach();
    this.#entity.leave(this);
  }

  /**
   * [sdk] The service delays its attach until a session is free, or until the timeout of the link.
   */
  #awaitSession(): void {
    this.#entity.sessionRequests++;
    stateOf(this.#link)._process = () => {};
    this.#sessionTimeout = setTimeout(
      () => this.detach(new ServiceError(408, "com.microsoft:timeout", "No session is free.")),
      this.#link.properties?.["com.microsoft:timeout"] ?? 60_000,
    );
  }

  /**
   * Sends a message (`add`, in base64) as if it had been in transit when the drain arrived, and
   * delays the drain's reply until the next flow frame. [assumed] A drain gets a reply even if a
   * message took the last credit.
   */
  #crossDrain(add: string): void {
    this.#entity.change({ settings: { crossing: "" } });
    this.#entity.change({ add, count: 0 });
    this.#link.once("sender_flow", () => {
      const { session, local, delivery_count } = stateOf(this.#link);
      session._write_flow({ local, delivery_count, credit: 0, _get_drain: () => true });
    });
  }

  #answerAttach(): void {
    clearTimeout(this.#sessionTimeout);
    delete stateOf(this.#link)._process;
    stateOf(this.#link).connection._register();
  }

  #release(delivery: Delivery): void {
    const { releases } = this.#entity.settings;
    if (releases === "ignored") return;
    if (releases === "unanswered") this.#entity.settle(this.#tokens.get(delivery)!, "release");
    else this.#settle(delivery, "release");
  }

  #settle(delivery: Delivery, outcome: Parameters<Entity["settle"]>[1]): void {
    if (this.#entity.settings.detachesAtSettle) {
      return this.detach(new ServiceError(500, "amqp:link:detach-forced", "The link is detached."));
    }
    const echo = typeof outcome === "string" ? REPLY_OUTCOMES[outcome] : "rejected";
    runAndReply(delivery, () => this.#entity.settle(this.#tokens.get(delivery)!, outcome), echo);
  }
}

/**
 * Runs `work`, and reports its outcome to the client. [guide: Send (success), Send (error)] [locks]
 * A failure is `rejected` with an error.
 */
function runAndReply(delivery: Delivery, work: () => void, success: string = "accepted"): void {
  const outcomes = rhea.message as unknown as Record<
    string,
    (fields?: object) => { described(): unknown }
  >;
  const update = (outcome: string, fields?: object): void => {
    delivery.update(true, outcomes[outcome]!(fields).described());
    Object.assign(delivery, { remote_settled: true });
  };
  try {
    work();
    // Any other outcome needs its own event-loop turn, or rhea merges it with the previous reply.
    if (success === "accepted") update(success);
    else setImmediate(() => update(success, {}));
  } catch (error) {
    setImmediate(() => update("rejected", { error: amqpError(error) }));
  }
}

/**
 * [guide: Create message sender (error)] A refusal is an attach without termini (source and
 * target), followed by a detach.
 */
function attach(link: Sender | Receiver, open: () => void): void {
  try {
    open();
  } catch (error) {
    link.close(amqpError(error));
  }
}

function echoTermini(link: Sender | Receiver, source: object = {}): void {
  link.set_source({ address: link.source?.address, ...source });
  link.set_target({ address: link.target?.address });
}

function isRequestNode(address: string): boolean {
  return address === "$cbs" || address.endsWith("$management");
}

function stateOf(link: Sender | Receiver): LinkState {
  return link as unknown as LinkState;
}

function amqpError(error: unknown): { condition: string; description: string } {
  const { condition, message } = serviceError(error);
  return { condition, description: message };
}

/** Converts an unexpected error (a bug in the peer) to an internal error that the test shows. */
export function serviceError(error: unknown): ServiceError {
  if (error instanceof ServiceError) return error;
  return new ServiceError(500, "amqp:internal-error", String((error as Error).stack));
}
