/**
 * Maps queue names to Pulsar topic names and URL paths.
 *
 * @module
 */

import { assertQueueName, BabelQueueError } from "@bq/core/transport";

/** Where a queue's topic lives if the queue has a _bare_ name, such as `orders`. */
export interface TopicSpace {
  readonly tenant: string;
  readonly namespace: string;
  /** Prepended to a bare queue name. */
  readonly prefix: string;
}

const FULL_TOPIC_NAME = /^persistent:\/\/([^/]+)\/([^/]+)\/([^/]+)$/;

/** A persistent topic. */
export class Topic {
  readonly tenant: string;
  readonly namespace: string;
  /** The topic's name within its namespace. */
  readonly localName: string;

  private constructor(tenant: string, namespace: string, local: string) {
    this.tenant = tenant;
    this.namespace = namespace;
    this.localName = local;
  }

  /**
   * Returns a queue's topic. Unless the options say otherwise, a bare name maps to
   * `persistent://public/default/<queue>`. Contract: P2.
   *
   * @param queue A bare name, or a full name of the form `persistent://tenant/namespace/name`.
   * @param space The tenant, namespace and prefix to use for a bare name.
   * @throws {BabelQueueError} `invalid_option` for a name that no persistent topic can have.
   */
  static of(queue: string, space: TopicSpace): Topic {
    assertQueueName(queue);
    const match = FULL_TOPIC_NAME.exec(queue);
    if (match !== null) return new Topic(match[1]!, match[2]!, match[3]!);
    const problem = queue.startsWith("non-persistent://")
      ? "a non-persistent topic drops every message that no worker receives at once"
      : /\/|^\.\.?$/.test(queue)
      ? "a topic has a bare name, or one of the form persistent://tenant/namespace/name"
      : undefined;
    if (problem !== undefined) {
      throw new BabelQueueError("invalid_option", `Cannot use the queue '${queue}': ${problem}`);
    }
    return new Topic(space.tenant, space.namespace, space.prefix + queue);
  }

  get name(): string {
    return `persistent://${this.tenant}/${this.namespace}/${this.localName}`;
  }

  /** The topic's path in the URLs of the admin API and the WebSocket service. */
  get path(): string {
    const parts = [this.tenant, this.namespace, this.localName];
    return `persistent/${parts.map(encodeURIComponent).join("/")}`;
  }

  /** Returns one partition, which Pulsar names like a topic of its own. */
  partition(index: number): Topic {
    return new Topic(this.tenant, this.namespace, `${this.localName}-partition-${index}`);
  }
}

/**
 * Returns the queue name of a topic or partition, without a partition number. The name is bare
 * inside the `TopicSpace`, and otherwise full. Contract: P2.
 */
export function queueOfTopic(name: string, { tenant, namespace, prefix }: TopicSpace): string {
  const topic = name.replace(/-partition-\d+$/, "");
  const spacePrefix = `persistent://${tenant}/${namespace}/${prefix}`;
  return topic.startsWith(spacePrefix) ? topic.slice(spacePrefix.length) : topic;
}
