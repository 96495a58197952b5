/**
 * Tests `decide` (`runtime/delivery/decide.ts`) against a _decision table_ for each broker, which
 * sums up that broker's rules in `docs/contract/`. Contract: C140.
 *
 * A row is the outcome of a delivery, where `1/3` means the first of three attempts. A column is a
 * set of options: `onUnknownUrn`, if set, and then `deadLetter` (`on`, `off`) or `deadLetterQueue`
 * (`null`). A cell is the expected settlement with its attempt count, and a single cell applies to
 * every column. `decision_table.ts` has the full legend.
 *
 * Every message is received from `shop-eu`. If it is readable, its `meta.queue` is `shop`.
 *
 * @module
 * @level unit
 */

import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import { decisionTable, type RecordNames } from "./decision_table.ts";
import { POLICIES } from "./decisions.ts";

/** On most brokers, `original_queue` is the envelope's `meta.queue`. */
const ORIGIN_IS_META_QUEUE: RecordNames = { deadLetterQueue: "shop-eu.dlq", originalQueue: "shop" };

/** On Kafka, SQS and Service Bus, `original_queue` is the queue that the message came from. */
const ORIGIN_IS_SOURCE_QUEUE: RecordNames = {
  deadLetterQueue: "shop-eu.dlq",
  originalQueue: "shop-eu",
};

function policyOf(name: string): SettlementPolicy {
  const policy = POLICIES[name];
  if (policy === undefined) throw new Error(`no policy '${name}'`);
  return policy;
}

decisionTable(
  "memory",
  policyOf("memory"),
  ORIGIN_IS_META_QUEUE,
  `
|                    | on            | off     | null    | delete on | delete off | release on | release off | dead_letter off | dead_letter null |
| ok                 | ack |
| fails 1/3          | retry 1 |
| fails 3/3          | failed 3      | drop    | drop    | failed 3  | drop       | failed 3   | drop        | failed 3        | drop             |
| fails for good 1/3 | failed 1      | drop    | drop    | failed 1  | drop       | failed 1   | drop        | failed 1        | drop             |
| unknown URN 1/3    | retry 1       | retry 1 | retry 1 | drop      | drop       | release    | release     | unknown_urn 0   | drop             |
| unknown URN 3/3    | unknown_urn 3 | drop    | drop    | drop      | drop       | release    | release     | unknown_urn 2   | drop             |
| poison 1/3         | poison 0      | retry 1 | retry 1 | drop      | drop       | poison 0   | retry 1     | poison 0        | retry 1          |
| poison 3/3         | poison 2      | drop    | drop    | drop      | drop       | poison 2   | drop        | poison 2        | drop             |
| write fails        | return |
| shutdown           | return |
`,
);

decisionTable(
  "redis legacy",
  policyOf("redis legacy"),
  ORIGIN_IS_META_QUEUE,
  `
|                    | on            | off     | null    | delete on | delete off | release on  | release off | dead_letter off | dead_letter null |
| ok                 | ack |
| fails 1/3          | retry 1 |
| fails 3/3          | failed 3      | drop    | drop    | failed 3  | drop       | failed 3    | drop        | failed 3        | drop             |
| fails for good 1/3 | failed 1      | drop    | drop    | failed 1  | drop       | failed 1    | drop        | failed 1        | drop             |
| unknown URN 1/3    | retry 1       | retry 1 | retry 1 | drop      | drop       | release +1s | release +1s | unknown_urn 0   | drop             |
| unknown URN 3/3    | unknown_urn 3 | drop    | drop    | drop      | drop       | release +1s | release +1s | unknown_urn 2   | drop             |
| poison 1/3         | poison 0 |
| poison 3/3         | poison 2 |
| write fails        | leave |
| shutdown           | return |
`,
);

decisionTable(
  "redis zset",
  policyOf("redis zset"),
  ORIGIN_IS_META_QUEUE,
  `
|                    | on            | off     | null    | delete on | delete off | release on | release off | dead_letter off | dead_letter null |
| ok                 | ack |
| fails 1/3          | retry 1 |
| fails 3/3          | failed 3      | drop    | drop    | failed 3  | drop       | failed 3   | drop        | failed 3        | drop             |
| fails for good 1/3 | failed 1      | drop    | drop    | failed 1  | drop       | failed 1   | drop        | failed 1        | drop             |
| unknown URN 1/3    | retry 1       | retry 1 | retry 1 | drop      | drop       | release    | release     | unknown_urn 0   | drop             |
| unknown URN 3/3    | unknown_urn 3 | drop    | drop    | drop      | drop       | release    | release     | unknown_urn 2   | drop             |
| poison 1/3         | poison 0 |
| poison 3/3         | poison 2 |
| write fails        | leave |
| shutdown           | return |
`,
);

decisionTable(
  "rabbitmq",
  policyOf("rabbitmq"),
  ORIGIN_IS_META_QUEUE,
  `
|                    | on            | off     | null    | delete on | delete off | release on | release off | dead_letter off | dead_letter null |
| ok                 | ack |
| fails 1/3          | retry 1 |
| fails 3/3          | failed 3      | drop    | drop    | failed 3  | drop       | failed 3   | drop        | failed 3        | drop             |
| fails for good 1/3 | failed 1      | drop    | drop    | failed 1  | drop       | failed 1   | drop        | failed 1        | drop             |
| unknown URN 1/3    | retry 1       | retry 1 | retry 1 | drop      | drop       | release    | release     | unknown_urn 0   | drop             |
| unknown URN 3/3    | unknown_urn 3 | drop    | drop    | drop      | drop       | release    | release     | unknown_urn 2   | drop             |
| poison 1/3         | poison 0      | retry 1 | retry 1 | drop      | drop       | poison 0   | retry 1     | poison 0        | retry 1          |
| poison 3/3         | poison 2      | drop    | drop    | drop      | drop       | poison 2   | drop        | poison 2        | drop             |
| write fails        | return +1s |
| shutdown           | return |
`,
);

decisionTable(
  "sqs",
  policyOf("sqs"),
  { ...ORIGIN_IS_SOURCE_QUEUE, deadLetterQueue: "shop-eu-dlq" },
  `
|                    | on            | off     | null    | delete on | delete off | release on | release off | dead_letter off | dead_letter null |
| ok                 | ack |
| fails 1/3          | retry 1 |
| fails 3/3          | failed 3      | drop    | drop    | failed 3  | drop       | failed 3   | drop        | failed 3        | drop             |
| fails for good 1/3 | failed 1      | drop    | drop    | failed 1  | drop       | failed 1   | drop        | failed 1        | drop             |
| unknown URN 1/3    | retry 1       | retry 1 | retry 1 | drop      | drop       | release    | release     | unknown_urn 0   | drop             |
| unknown URN 3/3    | unknown_urn 3 | drop    | drop    | drop      | drop       | release    | release     | unknown_urn 2   | drop             |
| poison 1/3         | poison 0      | leave   | leave   | drop      | drop       | poison 0   | leave       | poison 0        | leave            |
| poison 3/3         | poison 2      | leave   | leave   | drop      | drop       | poison 2   | leave       | poison 2        | leave            |
| gated 1/3          | raw           | leave   | leave   | drop      | drop       | raw        | leave       | raw             | leave            |
| gated 3/3          | raw           | leave   | leave   | drop      | drop       | raw        | leave       | raw             | leave            |
| write fails        | leave |
| shutdown           | return |
`,
);

decisionTable(
  "service bus",
  policyOf("service bus"),
  ORIGIN_IS_SOURCE_QUEUE,
  `
|                    | on            | off     | null    | delete on | delete off | release on  | release off | dead_letter off | dead_letter null |
| ok                 | ack |
| fails 1/3          | retry 1 |
| fails 3/3          | failed 3      | native  | native  | failed 3  | native     | failed 3    | native      | failed 3        | native           |
| fails for good 1/3 | failed 1      | native  | native  | failed 1  | native     | failed 1    | native      | failed 1        | native           |
| unknown URN 1/3    | retry 1       | retry 1 | retry 1 | drop      | drop       | release +1s | release +1s | unknown_urn 0   | drop             |
| unknown URN 3/3    | unknown_urn 3 | native  | native  | drop      | drop       | release +1s | release +1s | unknown_urn 2   | drop             |
| poison 1/3         | poison 0      | native  | native  | drop      | drop       | poison 0    | native      | poison 0        | native           |
| poison 3/3         | poison 2      | native  | native  | drop      | drop       | poison 2    | native      | poison 2        | native           |
| gated 1/3          | raw           | native  | native  | drop      | drop       | raw         | native      | raw             | native           |
| gated 3/3          | raw           | native  | native  | drop      | drop       | raw         | native      | raw             | native           |
| write fails        | return +1s |
| shutdown           | return |
`,
);

decisionTable(
  "pulsar shared",
  policyOf("pulsar shared"),
  ORIGIN_IS_META_QUEUE,
  `
|                    | on            | off     | null    | delete on | delete off | release on    | release off | dead_letter off | dead_letter null |
| ok                 | ack |
| fails 1/3          | retry 1 |
| fails 3/3          | failed 3      | drop    | drop    | failed 3  | drop       | failed 3      | drop        | failed 3        | drop             |
| fails for good 1/3 | failed 1      | drop    | drop    | failed 1  | drop       | failed 1      | drop        | failed 1        | drop             |
| unknown URN 1/3    | retry 1       | retry 1 | retry 1 | drop      | drop       | retry 1       | retry 1     | unknown_urn 0   | drop             |
| unknown URN 3/3    | unknown_urn 3 | drop    | drop    | drop      | drop       | unknown_urn 3 | drop        | unknown_urn 2   | drop             |
| poison 1/3         | poison 0      | retry 1 | retry 1 | drop      | drop       | poison 0      | retry 1     | poison 0        | drop             |
| poison 3/3         | poison 2      | drop    | drop    | drop      | drop       | poison 2      | drop        | poison 2        | drop             |
| gated 1/3          | raw           | drop    | drop    | drop      | drop       | raw           | drop        | raw             | drop             |
| gated 3/3          | raw           | drop    | drop    | drop      | drop       | raw           | drop        | raw             | drop             |
| write fails        | return |
| shutdown           | leave |
`,
);

decisionTable(
  "pulsar exclusive",
  policyOf("pulsar exclusive"),
  ORIGIN_IS_META_QUEUE,
  `
|                    | on            | off     | null    | delete on | delete off | release on    | release off | dead_letter off | dead_letter null |
| ok                 | ack |
| fails 1/3          | retry 1 |
| fails 3/3          | failed 3      | drop    | drop    | failed 3  | drop       | failed 3      | drop        | failed 3        | drop             |
| fails for good 1/3 | failed 1      | drop    | drop    | failed 1  | drop       | failed 1      | drop        | failed 1        | drop             |
| unknown URN 1/3    | retry 1       | retry 1 | retry 1 | drop      | drop       | retry 1 +1s   | retry 1 +1s | unknown_urn 0   | drop             |
| unknown URN 3/3    | unknown_urn 3 | drop    | drop    | drop      | drop       | unknown_urn 3 | drop        | unknown_urn 2   | drop             |
| poison 1/3         | poison 0      | retry 1 | retry 1 | drop      | drop       | poison 0      | retry 1     | poison 0        | drop             |
| poison 3/3         | poison 2      | drop    | drop    | drop      | drop       | poison 2      | drop        | poison 2        | drop             |
| gated 1/3          | raw           | drop    | drop    | drop      | drop       | raw           | drop        | raw             | drop             |
| gated 3/3          | raw           | drop    | drop    | drop      | drop       | raw           | drop        | raw             | drop             |
| write fails        | return |
| shutdown           | leave |
`,
);

decisionTable(
  "kafka",
  policyOf("kafka"),
  ORIGIN_IS_SOURCE_QUEUE,
  `
|                    | on            | off     | null    | delete on | delete off | release on    | release off | dead_letter off | dead_letter null |
| ok                 | ack |
| fails 1/3          | retry 1 |
| fails 3/3          | failed 3      | drop    | drop    | failed 3  | drop       | failed 3      | drop        | failed 3        | drop             |
| fails for good 1/3 | failed 1      | drop    | drop    | failed 1  | drop       | failed 1      | drop        | failed 1        | drop             |
| unknown URN 1/3    | retry 1       | retry 1 | retry 1 | drop      | drop       | retry 1       | retry 1     | unknown_urn 0   | drop             |
| unknown URN 3/3    | unknown_urn 3 | drop    | drop    | drop      | drop       | unknown_urn 3 | drop        | unknown_urn 2   | drop             |
| poison 1/3         | poison 0      | retry 1 | retry 1 | drop      | drop       | poison 0      | retry 1     | poison 0        | drop             |
| poison 3/3         | poison 2      | drop    | drop    | drop      | drop       | poison 2      | drop        | poison 2        | drop             |
| gated 1/3          | raw           | drop    | drop    | drop      | drop       | raw           | drop        | raw             | drop             |
| gated 3/3          | raw           | drop    | drop    | drop      | drop       | raw           | drop        | raw             | drop             |
| write fails        | return +1s |
| shutdown           | return |
`,
);

decisionTable(
  "kafka without tiers",
  policyOf("kafka without tiers"),
  ORIGIN_IS_SOURCE_QUEUE,
  `
|                    | on            | off        | null       | delete on | delete off | release on    | release off | dead_letter off | dead_letter null |
| ok                 | ack |
| fails 1/3          | again 1 |
| fails 3/3          | failed 3      | drop       | drop       | failed 3  | drop       | failed 3      | drop        | failed 3        | drop             |
| fails for good 1/3 | failed 1      | drop       | drop       | failed 1  | drop       | failed 1      | drop        | failed 1        | drop             |
| unknown URN 1/3    | again 1       | again 1    | again 1    | drop      | drop       | again 1 +1s   | again 1 +1s | unknown_urn 0   | drop             |
| unknown URN 3/3    | unknown_urn 3 | drop       | drop       | drop      | drop       | unknown_urn 3 | drop        | unknown_urn 2   | drop             |
| poison 1/3         | poison 0      | drop       | drop       | drop      | drop       | poison 0      | drop        | poison 0        | drop             |
| poison 3/3         | poison 2      | drop       | drop       | drop      | drop       | poison 2      | drop        | poison 2        | drop             |
| gated 1/3          | raw           | drop       | drop       | drop      | drop       | raw           | drop        | raw             | drop             |
| gated 3/3          | raw           | drop       | drop       | drop      | drop       | raw           | drop        | raw             | drop             |
| write fails        | return +1s |
| shutdown           | return |
`,
);

decisionTable(
  "artemis",
  policyOf("artemis"),
  ORIGIN_IS_META_QUEUE,
  `
|                    | on            | off     | null    | delete on | delete off | release on | release off | dead_letter off | dead_letter null |
| ok                 | ack |
| fails 1/3          | retry 1 |
| fails 3/3          | failed 3      | drop    | drop    | failed 3  | drop       | failed 3   | drop        | failed 3        | drop             |
| fails for good 1/3 | failed 1      | drop    | drop    | failed 1  | drop       | failed 1   | drop        | failed 1        | drop             |
| unknown URN 1/3    | retry 1       | retry 1 | retry 1 | drop      | drop       | release    | release     | unknown_urn 0   | drop             |
| unknown URN 3/3    | unknown_urn 3 | drop    | drop    | drop      | drop       | release    | release     | unknown_urn 2   | drop             |
| poison 1/3         | poison 0      | drop    | drop    | drop      | drop       | poison 0   | drop        | poison 0        | drop             |
| poison 3/3         | poison 2      | drop    | drop    | drop      | drop       | poison 2   | drop        | poison 2        | drop             |
| gated 1/3          | raw           | drop    | drop    | drop      | drop       | raw        | drop        | raw             | drop             |
| gated 3/3          | raw           | drop    | drop    | drop      | drop       | raw        | drop        | raw             | drop             |
| write fails        | return +1s |
| shutdown           | return |
`,
);
