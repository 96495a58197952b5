/**
 * Finds the policies with which Pulsar deletes a topic or a subscription, refuses to make one, or mishandles delays.
 *
 * @module
 */

import { type Fault, messageOf, notChecked } from "@bq/core/transport";
import type { Admin } from "../clients/admin_api.ts";
import { isShared, type PulsarSubscriptionType } from "../policy.ts";
import type { Topic } from "../connecting/topics.ts";

/** Only the broker has this setting. */
const RANGES_SETTING = "managedLedgerMaxUnackedRangesToPersist";

/** The policies of a namespace. Where one is absent, the broker's setting holds. */
interface NamespacePolicies {
  readonly subscription_expiration_time_minutes?: number;
  readonly max_topics_per_namespace?: number;
  readonly autoTopicCreationOverride?: { readonly allowAutoTopicCreation: boolean };
  readonly autoSubscriptionCreationOverride?: { readonly allowAutoSubscriptionCreation: boolean };
}

/** Reads the policies of namespaces and the settings of the broker, each once. */
export class Policies {
  readonly #admin: Admin;
  readonly #answers: Map<string, Promise<unknown>> = new Map();

  constructor(admin: Admin) {
    this.#admin = admin;
  }

  /** Finds what deletes an existing topic, its subscription or its messages. */
  async deletionFaults(topic: Topic): Promise<Fault[]> {
    type Inactive = { deleteWhileInactive: boolean; inactiveTopicDeleteMode: string };
    const [retention, inactive, expiry] = await Promise.all([
      this.#admin.retentionFaults(topic, true),
      this.#admin.policy<Inactive>(topic, "inactiveTopicPolicies"),
      this.#expiryFaults(topic),
    ]);
    const faults = [...retention];
    if (
      inactive?.deleteWhileInactive &&
      inactive.inactiveTopicDeleteMode === "delete_when_subscriptions_caught_up"
    ) {
      faults.push({
        level: "warning",
        message:
          `the broker deletes '${topic.name}' with its subscription while it is empty and unused, and may then discard new messages`,
        cure: "set the mode of its inactive topic policy to delete_when_no_subscriptions",
      });
    }
    return faults.concat(expiry);
  }

  /** Finds what a worker warns of. It skips what it cannot read. */
  async workerFaults(topic: Topic, type: PulsarSubscriptionType): Promise<Fault[]> {
    const found = await Promise.all([
      this.#admin.retentionFaults(topic),
      this.#expiryFaults(topic).catch(() => []),
      isShared(type) ? this.#noDelayFaults(topic).catch(() => []) : [],
    ]);
    return found.flat().filter(({ unchecked }) => !unchecked);
  }

  /** Finds what ends the delays of a transport of this type at once, and what pending delays make the broker repeat. */
  async delayFaults(topic: Topic, type: PulsarSubscriptionType): Promise<Fault[]> {
    if (!isShared(type)) return [];
    const faults = await this.#noDelayFaults(topic);
    const active = await this.#admin.activeType(topic);
    if (active === "Failover" || active === "Exclusive") {
      faults.push({
        level: "warning",
        message:
          `the consumers of '${topic.name}' are of type ${active}, so the broker ignores every delay`,
        cure:
          `set 'subscriptionType' to ${active} in publishers and tools too, and delay with a companion`,
      });
    }
    const ranges = await this.#admin.acknowledgedRanges(topic);
    if (ranges === 0) return faults;
    return faults.concat(
      await this.#judge(undefined, RANGES_SETTING, (max) =>
        ranges > Number(max) && {
          level: "warning",
          message:
            `'${topic.name}' has ${ranges} ranges of acknowledged messages between delayed or ` +
            `unfinished ones, and the broker stores ${max}; it repeats the others when the topic moves`,
          cure: `raise the broker's ${RANGES_SETTING}, or keep long delays in a companion`,
        }),
    );
  }

  async #noDelayFaults(topic: Topic): Promise<Fault[]> {
    const policy = await this.#admin.policy<{ active?: boolean }>(topic, "delayedDelivery");
    if (policy?.active !== false) return [];
    return [{
      level: "warning",
      message:
        `delayed delivery is turned off for '${topic.name}', so delayed messages and retries run at once`,
      cure: "enable delayed delivery for the topic, its namespace or the broker",
    }];
  }

  async #expiryFaults(topic: Topic): Promise<Fault[]> {
    return await this.#judge(
      (await this.#namespace(topic)).subscription_expiration_time_minutes,
      "subscriptionExpirationTimeMinutes",
      (minutes) =>
        Number(minutes) > 0 && {
          level: "error",
          message:
            `the broker deletes a subscription of '${topic.name}' with its messages after ${minutes} min without a consumer`,
          cure: "set the subscription expiration time of the namespace to 0",
        },
    );
  }

  /** Finds what keeps a worker from making a missing topic and its subscription. */
  async creationFaults(topic: Topic): Promise<Fault[]> {
    const namespace = await this.#namespace(topic);
    const refusal = (why: string): Fault => ({
      level: "error",
      message: `'${topic.name}' does not exist, and ${why}`,
      cure: "create the topic and its subscription",
    });
    const topics = await this.#read<string[]>(`namespaces/${pathOf(topic)}/topics`) ?? [];
    // The broker's own topics begin with two underscores, and do not count.
    const { length } = topics.filter((name) => !/\/__[^/]*$/.test(name));
    return [
      ...await this.#judge(
        namespace.autoTopicCreationOverride?.allowAutoTopicCreation,
        "allowAutoTopicCreation",
        (allowed) => allowed === "false" && refusal("the broker creates no topic"),
      ),
      ...await this.#judge(
        namespace.autoSubscriptionCreationOverride?.allowAutoSubscriptionCreation,
        "allowAutoSubscriptionCreation",
        (allowed) => allowed === "false" && refusal("the broker creates no subscription"),
      ),
      ...await this.#judge(
        namespace.max_topics_per_namespace,
        "maxTopicsPerNamespace",
        (max) =>
          Number(max) > 0 && length >= Number(max) &&
          refusal(`its namespace has the most topics that it may have, ${max}`),
      ),
    ];
  }

  /** Judges the value of the namespace, else the broker's setting of that name. Only a superuser may read those. */
  async #judge(
    own: number | boolean | undefined,
    setting: string,
    find: (value: string) => Fault | false,
  ): Promise<Fault[]> {
    try {
      const value = own ??
        (await this.#read<Record<string, unknown>>("brokers/configuration/runtime"))?.[setting];
      if (value === undefined) throw new Error("the broker does not report it");
      const fault = find(String(value));
      return fault === false ? [] : [fault];
    } catch (error) {
      const cure = setting === RANGES_SETTING
        ? "run the check as a superuser"
        : "set that policy on the namespace, or run the check as a superuser";
      return [notChecked(`the broker's ${setting}; ${messageOf(error)}`, cure)];
    }
  }

  async #namespace(topic: Topic): Promise<NamespacePolicies> {
    return await this.#read<NamespacePolicies>(`namespaces/${pathOf(topic)}`) ?? {};
  }

  #read<T>(path: string): Promise<T | undefined> {
    if (!this.#answers.has(path)) {
      this.#answers.set(path, this.#admin.resource(`read ${path}`, path));
    }
    return this.#answers.get(path) as Promise<T | undefined>;
  }
}

function pathOf({ tenant, namespace }: Topic): string {
  return [tenant, namespace].map(encodeURIComponent).join("/");
}
