/**
 * Tests that `transports/rabbitmq/` and `transports/redis/` read getters in the TLS options again
 * for each connection, so that a running worker picks up a renewed client certificate.
 *
 * @module
 * @level long
 * @portable long
 */

import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Transport } from "@bq/core/transport";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";
import { root } from "../../tools/shell.ts";
import { SAMPLE_URN } from "../contract/vectors.ts";
import {
  absent,
  absentRabbitmq,
  absentRedis,
  type Certificates,
  makeCertificates,
  startRabbitmq,
  startRedis,
  TLS_OFFSET,
} from "../fixtures/brokers/mod.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { QueueFixture } from "../fixtures/queue_fixture.ts";

const hasNoOpenssl = await absent("openssl", () => makeCertificates());

/** A broker that requires a client certificate on its TLS port. */
interface TlsBroker {
  /** A transport without TLS. */
  readonly plain: Transport;
  secure(tls: Certificates): Transport;
  /** Makes the broker trust only this authority for clients, and closes its connections. */
  trustOnly(ca: string): Promise<void>;
}

async function assertReconnectsAfterRenewal(
  fixture: QueueFixture,
  original: Certificates,
  { plain, secure, trustOnly }: TlsBroker,
): Promise<void> {
  let current = original;
  const { bq: worker } = fixture.clientOn(secure({
    ca: original.ca,
    get cert(): string {
      return current.cert;
    },
    get key(): string {
      return current.key;
    },
  }));
  const { bq: publisher } = fixture.clientOn(plain);
  const handled = new Set<unknown>();
  const running = worker.handle(SAMPLE_URN, ({ when }) => void handled.add(when)).run();
  await worker.publish(SAMPLE_URN, { when: "before" });
  await eventually(() => handled.has("before"));

  // The broker stops trusting the first certificate, so only the renewed one can reconnect.
  current = await makeCertificates();
  await trustOnly(current.ca);
  await publisher.publish(SAMPLE_URN, { when: "after" });
  await eventually(() => handled.has("after"), { timeoutMs: 60_000 });
  await Promise.all([worker.close(), running]);
}

test(
  "RabbitMQ: a worker reconnects with a renewed certificate",
  () =>
    new QueueFixture().run(async (fixture) => {
      const original = await makeCertificates();
      const conf = ["ssl_options.verify = verify_peer", "ssl_options.fail_if_no_peer_cert = true"];
      const server = await startRabbitmq({ tls: original, conf });
      fixture.onClose(() => server.stop());
      await assertReconnectsAfterRenewal(fixture, original, {
        plain: rabbitmq(server.url),
        secure: (tls) => rabbitmq(server.tlsUrl, { clientOptions: tls }),
        async trustOnly(ca) {
          await server.ctl(
            "eval",
            `{ok, Tls} = application:get_env(rabbit, ssl_options),
           ok = file:write_file(proplists:get_value(cacertfile, Tls), ${JSON.stringify(ca)}),
           ssl:clear_pem_cache().`,
          );
          await server.ctl("close_all_connections", "renewal");
        },
      });
    }),
  { ignore: hasNoOpenssl || await absentRabbitmq({ own: true }), timeoutMs: 300_000 },
);

test(
  "Redis: a worker reconnects with a renewed certificate",
  () =>
    new QueueFixture().run(async (fixture) => {
      const original = await makeCertificates();
      const server = await startRedis({ own: true, tls: original });
      fixture.onClose(() => server.stop());
      const admin = new Redis(server.url);
      fixture.onClose(() => admin.disconnect());
      await mkdir(`${root}.out`, { recursive: true });
      const folder = await mkdtemp(`${root}.out/tls-`);
      fixture.onClose(() => rm(folder, { recursive: true }));
      await admin.config("SET", "tls-auth-clients", "yes");
      await assertReconnectsAfterRenewal(fixture, original, {
        plain: redis(server.url),
        secure: (tls) =>
          redis(`rediss://127.0.0.1:${server.port + TLS_OFFSET}`, { clientOptions: { tls } }),
        async trustOnly(ca) {
          await writeFile(join(folder, "ca.pem"), ca);
          await admin.config("SET", "tls-ca-cert-file", join(folder, "ca.pem"));
          await admin.call("CLIENT", "KILL", "TYPE", "normal");
        },
      });
    }),
  { ignore: hasNoOpenssl || await absentRedis({ own: true }) },
);
