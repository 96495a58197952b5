/**
 * Finds the Pulsar policies that delete messages, topics or subscriptions, prevent their creation,
 * or break delayed delivery. `diagnose.ts` uses all of these checks, and a worker runs a subset
 * when it first subscribes.
 *
 * Each problem is reported as a `Fault`, with a `cure` that tells the operator how to fix it. Some
 * cures suggest a _companion_: a separate store that holds delayed messages for the broker.
 *
 * @module
 */

import { type Fault, messageOf, notChecked, rethrow } from "@bq/core/transport";
import type { Admin, BacklogQuotas } from "../clients/admin_api.ts";
import { isShared, type PulsarSubscriptionType } from "../policy.ts";
import type { Topic } from "../connecting/topics.ts";

/** This setting exists only on the broker. A namespace cannot override it. */
const MAX_RANGES_SETTING = "managedLedgerMaxUnackedRangesToPersist";

/** The policies of a namespace. If a policy is absent, the broker's setting applies. */
interface NamespacePolicies {
  readonly subscription_expiration_time_minutes?: number;
  readonly max_topics_per_namespace?: number;
  readonly autoTopicCreationOverride?: { readonly allowAutoTopicCreation: boolean };
  readonly autoSubscriptionCreationOverride?: { readonly allowAutoSubscriptionCreation: boolean };
}

/** Checks the policies that apply to topics. Namespace policies and broker settings are cached. */
export class Policies {
  readonly #admin: Admin;
  readonly #responsesByPath: Map<string, Promise<unknown>> = new Map();

  constructor(admin: Admin) {
    this.#admin = admin;
  }

  /** Finds the policies that would delete an existing topic, its subscription or its messages. */
  async deletionFaults(topic: Topic): Promise<Fault[]> {
    type InactivePolicy = { deleteWhileInactive: boolean; inactiveTopicDeleteMode: string };
    const [retentionFaults, inactivePolicy, expiryFaults] = await Promise.all([
      this.#checkRetention(topic, /* isStrict */ true),
      this.#admin.policy<InactivePolicy>(topic, "inactiveTopicPolicies"),
      this.#checkSubscriptionExpiry(topic),
    ]);
    const faults = [...retentionFaults];
    if (
      inactivePolicy?.deleteWhileInactive &&
      inactivePolicy.inactiveTopicDeleteMode === "delete_when_subscriptions_caught_up"
    ) {
      faults.push({
        level: "warning",
        message:
          `the broker deletes '${topic.name}' and its subscription when the topic is empty and ` +
          "inactive. Without the subscription, messages that are published later may be " +
          "discarded",
        cure: "set the delete mode of the inactive topic policy to delete_when_no_subscriptions",
      });
    }
    return faults.concat(expiryFaults);
  }

  /** Finds the faults that a worker warns about. Policies that cannot be read are skipped. */
  async workerFaults(topic: Topic, type: PulsarSubscriptionType): Promise<Fault[]> {
    const faults = await Promise.all([
      this.#checkRetention(topic),
      this.#checkSubscriptionExpiry(topic).catch(() => []),
      isShared(type) ? this.#checkDelayedDelivery(topic).catch(() => []) : [],
    ]);
    return faults.flat().filter(({ unchecked }) => !unchecked);
  }

  /**
   * Finds the reasons why the broker would ignore delays, or would redeliver acknowledged messages
   * because of pending delays. `type` is the transport's subscription type.
   */
  async delayFaults(topic: Topic, type: PulsarSubscriptionType): Promise<Fault[]> {
    if (!isShared(type)) return [];
    const faults = await this.#checkDelayedDelivery(topic);
    const activeType = await this.#admin.activeType(topic);
    if (activeType === "Failover" || activeType === "Exclusive") {
      faults.push({
        level: "warning",
        message:
          `the consumers of '${topic.name}' use the subscription type ${activeType}, on which ` +
          `the broker ignores delays. This client is configured for ${type} and leaves delays ` +
          "to the broker, so its delayed messages run immediately",
        cure: "give publishers and tools a companion store, and set their 'subscriptionType' to " +
          `${activeType} so that they keep delayed messages in that store instead of relying on ` +
          "the broker",
      });
    }
    // Delayed messages stay unacknowledged, and so split the acknowledged messages into ranges. The
    // broker persists only a limited number of ranges, and redelivers the messages of the others
    // when the topic moves to another broker.
    const rangeCount = await this.#admin.acknowledgedRanges(topic);
    if (rangeCount === 0) return faults;
    return faults.concat(
      await this.#checkSetting(undefined, MAX_RANGES_SETTING, (max) =>
        rangeCount > Number(max) && {
          level: "warning",
          message:
            "the broker tracks acknowledged messages as contiguous ranges and persists only " +
            `${max} ranges, but '${topic.name}' has ${rangeCount} because delayed or unfinished ` +
            "messages leave gaps. If the topic moves to another broker, the acknowledged " +
            "messages in the unsaved ranges are delivered again",
          cure: `raise the broker's ${MAX_RANGES_SETTING}`,
        }),
    );
  }

  /**
   * Finds the policies that let the broker drop messages. A policy that cannot be read is skipped,
   * or throws if `isStrict` is true.
   */
  async #checkRetention(topic: Topic, isStrict: boolean = false): Promise<readonly Fault[]> {
    const readPolicy = <T>(policy: string): Promise<T | undefined> =>
      this.#admin.policy<T>(topic, policy).catch(isStrict ? rethrow : () => undefined);
    const [ttlSeconds = 0, quotas = {}, compactionThreshold = 0] = await Promise.all([
      readPolicy<number>("messageTTL"),
      readPolicy<BacklogQuotas>("backlogQuotaMap"),
      readPolicy<number>("compactionThreshold"),
    ]);
    const evictsBacklog = Object.values(quotas).some(({ policy, limitSize, limitTime }) =>
      policy === "consumer_backlog_eviction" && Math.max(limitSize, limitTime) >= 0
    );
    const warning = (message: string, cure: string): Fault => ({ level: "warning", message, cure });
    return [
      ttlSeconds > 0 &&
      warning(
        `the broker drops messages from '${topic.name}' after they have waited ${ttlSeconds} s ` +
          "(message TTL)",
        "set the topic's message TTL to 0",
      ),
      evictsBacklog &&
      warning(
        `the broker drops the oldest messages from '${topic.name}' when the backlog quota is ` +
          "reached",
        "set the backlog quota's policy to producer_exception",
      ),
      compactionThreshold > 0 && warning(
        `'${topic.name}' is compacted, and a retry is republished with its original key, so ` +
          "readers of the compacted view see the retry instead of any newer message with that " +
          "key. The worker itself still reads every message",
        "set the topic's compaction threshold to 0",
      ),
    ].filter((fault) => fault !== false);
  }

  async #checkDelayedDelivery(topic: Topic): Promise<Fault[]> {
    const policy = await this.#admin.policy<{ active?: boolean }>(topic, "delayedDelivery");
    if (policy?.active !== false) return [];
    return [{
      level: "warning",
      message:
        `delayed delivery is disabled for '${topic.name}', so delayed messages and retries run ` +
        "immediately",
      cure: "enable delayed delivery for the topic, its namespace or the broker",
    }];
  }

  async #checkSubscriptionExpiry(topic: Topic): Promise<Fault[]> {
    return await this.#checkSetting(
      (await this.#getNamespacePolicies(topic)).subscription_expiration_time_minutes,
      "subscriptionExpirationTimeMinutes",
      (minutes) =>
        Number(minutes) > 0 && {
          level: "error",
          message:
            `the broker deletes a subscription to '${topic.name}', including its messages, after ` +
            `${minutes} min without a consumer`,
          cure: "set the namespace's subscription expiration time to 0",
        },
    );
  }

  /** Finds the policies that would keep a worker from creating a topic and its subscription. */
  async creationFaults(topic: Topic): Promise<Fault[]> {
    const namespacePolicies = await this.#getNamespacePolicies(topic);
    const creationFault = (reason: string): Fault => ({
      level: "error",
      message: `'${topic.name}' does not exist, and ${reason}`,
      cure: "create the topic and its subscription",
    });
    const topics = await this.#getCached<string[]>(`namespaces/${namespacePath(topic)}/topics`) ??
      [];
    // The broker's system topics begin with two underscores, and do not count towards the limit.
    const { length: topicCount } = topics.filter((name) => !/\/__[^/]*$/.test(name));
    return [
      ...await this.#checkSetting(
        namespacePolicies.autoTopicCreationOverride?.allowAutoTopicCreation,
        "allowAutoTopicCreation",
        (allowed) => allowed === "false" && creationFault("automatic topic creation is disabled"),
      ),
      ...await this.#checkSetting(
        namespacePolicies.autoSubscriptionCreationOverride?.allowAutoSubscriptionCreation,
        "allowAutoSubscriptionCreation",
        (allowed) =>
          allowed === "false" && creationFault("automatic subscription creation is disabled"),
      ),
      ...await this.#checkSetting(
        namespacePolicies.max_topics_per_namespace,
        "maxTopicsPerNamespace",
        (max) =>
          Number(max) > 0 && topicCount >= Number(max) &&
          creationFault(`its namespace has reached its topic limit of ${max}`),
      ),
    ];
  }

  /**
   * Passes a setting's effective value to `toFault`: `namespaceValue` if it is set, and otherwise
   * `brokerSetting`'s. Only a superuser may read the broker's settings. If the value cannot be
   * read, the result is a "not checked" fault.
   */
  async #checkSetting(
    namespaceValue: number | boolean | undefined,
    brokerSetting: string,
    toFault: (value: string) => Fault | false,
  ): Promise<Fault[]> {
    try {
      const value = namespaceValue ??
        (await this.#getCached<Record<string, unknown>>("brokers/configuration/runtime"))
          ?.[brokerSetting];
      if (value === undefined) throw new Error("the broker did not report this setting");
      const fault = toFault(String(value));
      return fault === false ? [] : [fault];
    } catch (error) {
      const cure = brokerSetting === MAX_RANGES_SETTING
        ? "run the check as a superuser"
        : "run the check as a superuser, who can read the broker's settings, or override this " +
          "setting with a namespace policy";
      return [notChecked(`the broker's ${brokerSetting}; ${messageOf(error)}`, cure)];
    }
  }

  async #getNamespacePolicies(topic: Topic): Promise<NamespacePolicies> {
    return await this.#getCached<NamespacePolicies>(`namespaces/${namespacePath(topic)}`) ?? {};
  }

  #getCached<T>(path: string): Promise<T | undefined> {
    if (!this.#responsesByPath.has(path)) {
      this.#responsesByPath.set(path, this.#admin.resource(`read ${path}`, path));
    }
    return this.#responsesByPath.get(path) as Promise<T | undefined>;
  }
}

function namespacePath({ tenant, namespace }: Topic): string {
  return [tenant, namespace].map(encodeURIComponent).join("/");
}
