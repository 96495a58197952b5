/**
 * The six promises on RabbitMQ.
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
  // The broker looks for a consumer timeout at each tick, by default once a minute.
  const broker = await startRabbitmq({ vm: "-rabbit channel_tick_interval 500" });
  await broker.ctl("add_vhost", QUORUM_HOST, "--default-queue-type", "quorum");
  await broker.ctl("set_permissions", "-p", QUORUM_HOST, "guest", ".*", ".*", ".*");
  return broker;
});
