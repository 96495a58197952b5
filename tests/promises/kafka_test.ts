/**
 * The six promises on Kafka.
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
  const port = await freePort();
  const proxy = await startProxy(port);
  const broker = await startKafka({ proxied: { port, proxyPort: proxy.port } });
  return { ...broker, proxy, stop: () => proxy.close().then(() => broker.stop()) };
});
