/**
 * Maps queue names to Pulsar topic names and URL paths.
 *
 * @module
 */

import { assertQueueName, BabelQueueError } from "@bq/core/transport";

/** The place of topics whose queue has a bare name. */
export interface TopicSpace {
  readonly tenant: string;
  readonly namespace: string;
  /** Put before a bare queue name. */
  readonly prefix: string;
}

const FULL = /^persistent:\/\/([^/]+)\/([^/]+)\/([^/]+)$/;

/** A persistent topic. */
export class Topic {
  readonly tenant: string;
  readonly namespace: string;
  /** Its name within the namespace. */
  readonly local: string;

  private constructor(tenant: string, namespace: string, local: string) {
    this.tenant = tenant;
    this.namespace = namespace;
    this.local = local;
  }

  /**
   * The topic of a queue. Contract: P2.
   *
   * @param queue A bare name, or a full one of the form `persistent://tenant/namespace/name`.
   * @param space The place of bare names.
   * @throws {BabelQueueError} `invalid_option` for a name that no persistent topic can have.
   */
  static of(queue: string, space: TopicSpace): Topic {
    assertQueueName(queue);
    const full = FULL.exec(queue);
    if (full !== null) return new Topic(full[1]!, full[2]!, full[3]!);
    const why = queue.startsWith("non-persistent://")
      ? "a non-persistent topic drops every message that no worker receives at once"
      : /\/|^\.\.?$/.test(queue)
      ? "a topic has a bare name, or one of the form persistent://tenant/namespace/name"
      : undefined;
    if (why !== undefined) {
      throw new BabelQueueError("invalid_option", `Cannot use the queue '${queue}': ${why}`);
    }
    return new Topic(space.tenant, space.namespace, space.prefix + queue);
  }

  /** The full name. */
  get name(): string {
    return `persistent://${this.tenant}/${this.namespace}/${this.local}`;
  }

  /** The path in URLs of the broker. */
  get path(): string {
    const parts = [this.tenant, this.namespace, this.local];
    return `persistent/${parts.map(encodeURIComponent).join("/")}`;
  }

  /** One of its partitions. */
  partition(index: number): Topic {
    return new Topic(this.tenant, this.namespace, `${this.local}-partition-${index}`);
  }
}

/** Returns the name by which a transport knows a topic, or one of its partitions. */
export function queueOfTopic(name: string, { tenant, namespace, prefix }: TopicSpace): string {
  const topic = name.replace(/-partition-\d+$/, "");
  const start = `persistent://${tenant}/${namespace}/${prefix}`;
  return topic.startsWith(start) ? topic.slice(start.length) : topic;
}
