/**
 * Tests the six promises of `docs/reference/promises.md` on RabbitMQ (`transports/rabbitmq/`).
 *
 * Each _trial_ disrupts worker processes, and then audits what happened to every message.
 * `trial.ts` explains the titles, and `audit.ts` explains the findings of a failed trial.
 *
 * @module
 * @level short
 * @slow
 */

import { absentRabbitmq, startRabbitmq } from "../fixtures/brokers/mod.ts";
import { QUORUM_HOST } from "./setups.ts";
import { ledgerTests } from "./suite.ts";

await ledgerTests("rabbitmq", await absentRabbitmq({ own: true }), async (own) => {
  if (!own) return await startRabbitmq();
  // RabbitMQ checks for consumer timeouts on each channel tick, by default only once a minute.
  const broker = await startRabbitmq({ vm: "-rabbit channel_tick_interval 500" });
  await broker.ctl("add_vhost", QUORUM_HOST, "--default-queue-type", "quorum");
  await broker.ctl("set_permissions", "-p", QUORUM_HOST, "guest", ".*", ".*", ".*");
  return broker;
});
