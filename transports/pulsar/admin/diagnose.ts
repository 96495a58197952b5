/**
 * Implements the transport's `diagnose` (`bq doctor`): read-only checks for anything in Pulsar's
 * setup that would lose or stall messages.
 *
 * @module
 */

import {
  type Clock,
  type DiagnoseOptions,
  type Fault,
  type Finding,
  notChecked,
  runCheck,
  skewFaults,
} from "@bq/core/transport";
import { type Admin, noSubscriptionFault } from "../clients/admin_api.ts";
import type { ResolvedOptions } from "../options.ts";
import { Policies } from "./policy_faults.ts";
import { Topic } from "../connecting/topics.ts";

export interface DiagnoseSetup {
  readonly admin: Admin;
  readonly options: ResolvedOptions;
  readonly clock: Clock;
  /** Aborted when the transport closes. */
  readonly closing: AbortSignal;
}

/** Checks for clock skew, then checks the topics of each queue and of its dead-letter queue. */
export async function diagnose(
  setup: DiagnoseSetup,
  { queues, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const { admin, options, clock } = setup;
  // `runCheck` reports `ok` if a check finds no fault, and the advice `needs` if it cannot run.
  const accessAdvice =
    "set 'adminUrl' (for the CLI, admin_url= in the broker URL), and use a role with read " +
    "access to the namespace";
  const okMessage = "this machine's clock matches the broker's";
  const findings = await runCheck(
    { check: "clock", ok: okMessage, needs: accessAdvice },
    async () => {
      const requestedAtMs = clock.now();
      return skewFaults((await admin.topics()).dateMs, requestedAtMs, clock.now());
    },
  );
  // The usual advice, to start a worker, does not help for a dead-letter topic: a worker subscribes
  // to that topic only when it writes its first dead letter.
  const deadLetterCure =
    `create the subscription '${options.subscription}' on the topic, starting at the earliest ` +
    "position";
  const policies = new Policies(admin);
  for (const { queue, deadLetterQueue: dlq } of queues) {
    signal?.throwIfAborted();
    const missingTopicFault: Fault = {
      level: "warning",
      message: `the topic for '${queue}' does not exist`,
      cure: "check the queue's name, tenant and namespace. If they are correct, start a worker " +
        "before the first publish, so that the topic and its subscription are created",
    };
    findings.push(
      ...await runCheck(
        {
          check: "subscription",
          queue,
          ok: `'${queue}' has the subscription '${options.subscription}'`,
          needs: accessAdvice,
        },
        async () => await findTopicFaults(setup, Topic.of(queue, options)) ?? [missingTopicFault],
      ),
      // A worker creates the dead-letter topic and its subscription before the first dead letter.
      // So a missing topic is a fault only if the broker would not allow that.
      ...await runCheck(
        {
          check: "deadLetterQueue",
          queue,
          ok: `'${dlq}' has its subscription, or the broker allows the topic and subscription to ` +
            "be created",
          needs: accessAdvice,
        },
        async () =>
          await findTopicFaults(setup, Topic.of(dlq, options), deadLetterCure) ??
            await policies.creationFaults(Topic.of(dlq, options)),
      ),
      ...await runCheck(
        {
          check: "policies",
          queue,
          ok: `no policy deletes the messages or subscription of '${queue}'; the same is true of ` +
            `'${dlq}' if that topic exists`,
          needs: accessAdvice,
        },
        async () => {
          const [queueTopic, dlqTopic] = [Topic.of(queue, options), Topic.of(dlq, options)];
          if (await admin.subscriptions(queueTopic) === undefined) {
            return [
              notChecked(
                `the policies of '${queueTopic.name}', which does not exist`,
                "start a worker once to create the topic",
              ),
            ];
          }
          const faults = [
            ...await policies.deletionFaults(queueTopic),
            ...await policies.delayFaults(queueTopic, options.subscriptionType),
          ];
          if (await admin.subscriptions(dlqTopic) === undefined) return faults;
          return [...faults, ...await policies.deletionFaults(dlqTopic)];
        },
      ),
    );
  }
  return findings;
}

/**
 * Checks that a topic has the subscription and accepts messages. Returns undefined if the topic
 * does not exist. `customCure` replaces the default advice (`cure`) for a missing subscription.
 */
async function findTopicFaults(
  { admin, options, closing }: DiagnoseSetup,
  topic: Topic,
  customCure?: string,
): Promise<Fault[] | undefined> {
  const subscriptions = await admin.subscriptions(topic);
  if (subscriptions === undefined) return undefined;
  const faults: Fault[] = [];
  if (await admin.discardsMessages(topic, closing)) {
    faults.push({ ...noSubscriptionFault(topic), ...(customCure && { cure: customCure }) });
  } else if (!subscriptions.includes(options.subscription)) {
    faults.push({
      level: "warning",
      message: `'${topic.name}' has no subscription '${options.subscription}' ` +
        `(existing subscriptions: ${subscriptions.join(", ") || "none"})`,
      cure: "check that this client uses the same subscription as the workers; if it does, " +
        (customCure ?? "start a worker once to create the subscription"),
    });
  }
  const refusal = await admin.findProducerRefusal(topic, /* isConflict */ false, closing);
  if (refusal === undefined) return faults;
  const message = `'${topic.name}' is not accepting messages: ${refusal.message}`;
  return [...faults, {
    level: "error",
    message,
    cure: "if the backlog quota is exceeded, consume the backlog or raise the quota; if the " +
      "topic is terminated, replace the topic",
  }];
}
