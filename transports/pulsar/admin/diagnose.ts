/**
 * Checks Pulsar topics for what loses or stalls messages. It only reads.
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
import { type Admin, noSubscription } from "../clients/admin_api.ts";
import type { ResolvedOptions } from "../options.ts";
import { Policies } from "./policy_faults.ts";
import { Topic } from "../connecting/topics.ts";

/** The parts that the checks work with. */
export interface DiagnoseSetup {
  readonly admin: Admin;
  readonly options: ResolvedOptions;
  readonly clock: Clock;
  readonly closing: AbortSignal;
}

/** Checks the clock, and the topic of each queue and of its dead-letter queue. */
export async function diagnose(
  setup: DiagnoseSetup,
  { queues, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const { admin, options, clock } = setup;
  const needs =
    "set 'adminUrl' (admin_url= in the URL of a tool), and use a role that may read the namespace";
  const ok = "the clocks of the broker and of this machine agree";
  const findings = await runCheck({ check: "clock", ok, needs }, async () => {
    const askedMs = clock.now();
    return skewFaults((await admin.topics()).dateMs, askedMs, clock.now());
  });
  // Starting a worker does not help here: it subscribes only at its own first dead letter.
  const deadLetterCure =
    `create the subscription '${options.subscription}' on it, from the earliest position`;
  const policies = new Policies(admin);
  for (const { queue, deadLetterQueue: dead } of queues) {
    signal?.throwIfAborted();
    const missing: Fault = {
      level: "warning",
      message: `the topic of '${queue}' does not exist`,
      cure: "check the name, the tenant and the namespace; start a worker before the first publish",
    };
    findings.push(
      ...await runCheck(
        {
          check: "subscription",
          queue,
          ok: `'${queue}' has the subscription '${options.subscription}'`,
          needs,
        },
        async () => await topicFaults(setup, Topic.of(queue, options)) ?? [missing],
      ),
      // A worker makes the topic and its subscription before it writes the first record.
      ...await runCheck(
        {
          check: "deadLetterQueue",
          queue,
          ok: `'${dead}' has its subscription, or the broker allows both to be created`,
          needs,
        },
        async () =>
          await topicFaults(setup, Topic.of(dead, options), deadLetterCure) ??
            await policies.creationFaults(Topic.of(dead, options)),
      ),
      ...await runCheck(
        {
          check: "policies",
          queue,
          ok:
            `no policy deletes the messages or the subscription of '${queue}', or of '${dead}' if that exists`,
          needs,
        },
        async () => {
          const [work, deadLetters] = [Topic.of(queue, options), Topic.of(dead, options)];
          if (await admin.subscriptions(work) === undefined) {
            return [
              notChecked(
                `the policies of '${work.name}', which does not exist`,
                "start a worker once",
              ),
            ];
          }
          const faults = [
            ...await policies.deletionFaults(work),
            ...await policies.delayFaults(work, options.subscriptionType),
          ];
          if (await admin.subscriptions(deadLetters) === undefined) return faults;
          return [...faults, ...await policies.deletionFaults(deadLetters)];
        },
      ),
    );
  }
  return findings;
}

/** The faults of a topic; undefined when it does not exist. `cure` replaces the advice for a missing subscription. */
async function topicFaults(
  { admin, options, closing }: DiagnoseSetup,
  topic: Topic,
  cure?: string,
): Promise<Fault[] | undefined> {
  const names = await admin.subscriptions(topic);
  if (names === undefined) return undefined;
  const faults: Fault[] = [];
  if (await admin.keepsNothing(topic, closing)) {
    faults.push({ ...noSubscription(topic), ...(cure && { cure }) });
  } else if (!names.includes(options.subscription)) {
    faults.push({
      level: "warning",
      message: `'${topic.name}' has no subscription '${options.subscription}'; it has ${
        names.join(", ") || "none"
      }`,
      cure: `use the subscription of the workers, or ${cure ?? "start a worker once"}`,
    });
  }
  const refusal = await admin.refusal(topic, false, closing);
  if (refusal === undefined) return faults;
  const message = `'${topic.name}' accepts no messages: ${refusal.message}`;
  return [...faults, {
    level: "error",
    message,
    cure: "consume the backlog or raise its quota; replace a terminated topic",
  }];
}
