/**
 * Holds the entities and access keys of the _peer_, the simulated Service Bus, and decides whether
 * a send is accepted. Changes to entities are appended to a _journal_ file, so that they survive a
 * kill. Marks such as `[sdk]` cite the source of a rule (see README.md).
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import { createHmac } from "node:crypto";
import { openSync, readFileSync, writeSync } from "node:fs";
import rhea from "rhea";
import { Entity, ServiceError } from "./entity.ts";

/** [guide: Claims-based authorization] The three rights. */
export type Right = "Send" | "Listen" | "Manage";

/** A shared access policy. Without a key, its name is a valid Entra ID token. */
export interface Policy {
  readonly key?: string;
  readonly rights: readonly Right[];
  /** Restricts the policy to this entity. */
  readonly entity?: string;
}

/** All state of the peer. */
export class Namespace {
  readonly entities: Map<string, Entity> = new Map();
  readonly policies: Map<string, Policy> = new Map([
    ["root", { key: "c2VjcmV0+/8=", rights: ["Send", "Listen", "Manage"] }],
  ]);
  readonly #journal: number;

  /** Replays the journal. A kill can leave its last line incomplete. */
  constructor(file: string) {
    this.#journal = openSync(file, "a");
    for (const line of readFileSync(file, "utf8").split("\n")) {
      if (!line.endsWith("}]")) continue;
      const [path, change] = JSON.parse(line);
      this.create(path).apply(change);
    }
  }

  /**
   * Returns an entity, and creates it if necessary. [dead-letter] Its sub-queue is created with it.
   */
  create(name: string): Entity {
    const path = pathOf(name);
    const entity = this.entities.get(path) ?? new Entity(
      (change) => writeSync(this.#journal, `\n${JSON.stringify([path, change])}`),
      path.includes("$") ? undefined : this.create(`${path}/$deadletterqueue`),
    );
    this.entities.set(path, entity);
    return entity;
  }

  /**
   * Returns an existing entity. [sdk] The SDK recognizes the error for a missing entity by its
   * text.
   */
  find(address: string): Entity {
    const entity = this.entities.get(pathOf(address));
    if (entity !== undefined) return entity;
    throw new ServiceError(
      404,
      "amqp:not-found",
      `The messaging entity '${address}' could not be found.`,
    );
  }

  /**
   * [guide: Claims-based authorization] A token has the rights of the policy whose key signed it.
   */
  authorize(token: string, address: string, right?: Right): void {
    const policy = this.#policyOf(token, pathOf(address));
    if (policy && (right === undefined || policy.rights.includes(right))) return;
    const why = policy
      ? `The token lacks the '${right}' claim.`
      : "The token has an invalid signature.";
    throw new ServiceError(401, "amqp:unauthorized-access", why);
  }

  /**
   * Throws if the entity is throttled. [throttling] The service does not process a throttled
   * request.
   */
  throttle(entity: Entity): void {
    const { throttle = 0 } = entity.settings;
    if (throttle === 0) return;
    entity.change({ settings: { throttle: throttle - 1 } });
    throw new ServiceError(
      503,
      "com.microsoft:server-busy",
      "The entity is throttled. Error code: 50009.",
    );
  }

  /** Stores the messages of one send. [batches] It stores all of them or none. */
  send(address: string, encoded: readonly Buffer[], bytes: number): void {
    const path = pathOf(address);
    const entity = this.find(path);
    const { sendDisabled, sessions, partitioned, duplicateDetection, topic } = entity.settings;
    const refuse = (why: string): ServiceError => new ServiceError(400, "amqp:not-allowed", why);
    this.throttle(entity);
    // [dead-letter] Only the dead-letter operation adds to a sub-queue.
    if (/\$|\/subscriptions\//.test(path)) throw refuse("The entity accepts no sends.");
    if (sendDisabled) {
      throw new ServiceError(400, "com.microsoft:entity-disabled", "The entity is disabled.");
    }
    // [rest] Status 403 means too large.
    if (bytes > maxBytesOf(entity)) {
      throw new ServiceError(
        403,
        "amqp:link:message-size-exceeded",
        `${bytes} bytes exceed the limit of ${maxBytesOf(entity)}.`,
      );
    }
    const messages = encoded.map((encoding) => rhea.message.decode(encoding));
    // [sessions] Every message must have a session id.
    if (sessions && messages.some((message) => !message["group_id"])) {
      throw refuse("The SessionId is not set.");
    }
    // [batches] A batch cannot span partitions. With duplicate detection, the message id is the
    // default key.
    const keys = messages.map((message) =>
      message["group_id"] ?? message["message_annotations"]?.["x-opt-partition-key"] ??
        (duplicateDetection ? message["message_id"] : "")
    );
    if (partitioned && new Set(keys).size > 1) {
      throw refuse("The batch has distinct partition keys.");
    }
    // [guide: Links] A subscription has the node name <topic>/subscriptions/<name>.
    const targets = !topic ? [entity] : [...this.entities]
      .filter(([name]) => name.startsWith(`${path}/subscriptions/`) && !name.includes("$"))
      // [assumed] Forwarding moves the message unchanged.
      .map(([, subscription]) => {
        const { forwardTo } = subscription.settings;
        return forwardTo === undefined ? subscription : this.entities.get(forwardTo.toLowerCase())!;
      });
    entity.sends.push(messages.length);
    for (const [index, message] of messages.entries()) {
      // [duplicates] A known id is accepted and dropped. With partitions, the key is part of the
      // id.
      const id = `${message["message_id"]} ${partitioned ? keys[index] : ""}`;
      if (entity.seen.has(id)) continue;
      if (duplicateDetection) entity.seen.add(id);
      for (const target of targets) {
        target.change({ add: encoded[index]!.toString("base64"), count: 0 });
      }
    }
  }

  /**
   * Returns a token's policy, or undefined if the token is not valid for `path`. [rest] defines the
   * signature's fields, and [sdk] the text that is signed.
   */
  #policyOf(token: string, path: string): Policy | undefined {
    const fields = new URLSearchParams(/^SharedAccessSignature (.*)/.exec(token)?.[1]);
    const policy = this.policies.get(fields.get("skn") ?? token.replace(/^Bearer /, ""));
    if (policy?.key === undefined) return policy;
    const signed = `${/\bsr=([^&]*)/.exec(token)?.[1]}\n${fields.get("se")}`;
    const valid =
      createHmac("sha256", policy.key).update(signed).digest("base64") === fields.get("sig") &&
      Number(fields.get("se")) * 1_000 > Date.now() &&
      path.startsWith(pathOf(fields.get("sr") ?? "")) && path.startsWith(policy.entity ?? "");
    return valid ? policy : undefined;
  }
}

/** [dead-letter] The limit of the standard tier is 256 KB. */
export function maxBytesOf(entity: Entity): number {
  return entity.settings.maxBytes ?? 262_144;
}

/** Returns the lower-case entity path in an AMQP node name or a URL. */
export function pathOf(address: string): string {
  return address.toLowerCase().replace(/^\w+:\/\/[^/]*\/?/, "").replace(/\/\$management$/, "");
}
