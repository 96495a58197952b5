/**
 * Tests the six promises of `docs/reference/promises.md` on Kafka (`transports/kafka/`).
 *
 * Each _trial_ disrupts worker processes, and then audits what happened to every message.
 * `trial.ts` explains the titles, and `audit.ts` explains the findings of a failed trial.
 *
 * @module
 * @level short
 * @slow
 */

import { absentKafka, startKafka, startProxy } from "../fixtures/brokers/mod.ts";
import { freePort } from "../fixtures/brokers/port.ts";
import { ledgerTests } from "./suite.ts";

await ledgerTests("kafka", await absentKafka({ own: true }), async (own) => {
  if (!own) return await startKafka();
  // Kafka clients connect to the advertised address, so the broker must advertise the proxy.
  const port = await freePort();
  const proxy = await startProxy(port);
  const broker = await startKafka({ proxied: { port, proxyPort: proxy.port } });
  return { ...broker, proxy, stop: () => proxy.close().then(() => broker.stop()) };
});
