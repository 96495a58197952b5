/** TLS: `wss://`, with an authority that the environment of the process names. */

import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { BabelQueue } from "@bq/core";
import { pulsar } from "@bq/pulsar";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import {
  absent,
  absentPulsar,
  brokerOfFile,
  type Certificates,
  makeCertificates,
  PULSAR_TLS_OFFSET,
  startPulsar,
} from "../../fixtures/brokers/mod.ts";
import { child, test } from "../../fixtures/harness.ts";

let certificates: Certificates = { ca: "", cert: "", key: "" };
const ignore = await absentPulsar({ own: true }) || await absent("openssl", async () => {
  certificates = await makeCertificates();
});
const broker = brokerOfFile(ignore, () => startPulsar({ own: true, certificates }));

function url(): string {
  return `wss://127.0.0.1:${broker().port + PULSAR_TLS_OFFSET}`;
}

for (const platform of ["deno", "node22", "node24"] as const) {
  test(`a message of half a megabyte goes over TLS and comes back, on ${platform}`, async () => {
    const folder = fileURLToPath(new URL("../../../.out/pulsar-tls/", import.meta.url));
    mkdirSync(folder, { recursive: true });
    const authority = `${folder}${platform}-${crypto.randomUUID()}.pem`;
    writeFileSync(authority, certificates.ca);
    const program = "tests/transports/pulsar/programs/tls.ts";
    const { code, stdout, stderr } = await child(
      platform,
      [...platform === "deno" ? ["run", "-A"] : [], program, url(), freshQueue()],
      { env: { DENO_CERT: authority, NODE_EXTRA_CA_CERTS: authority } },
    );
    assert.deepEqual([code, stdout.trim()], [0, "524288"], stderr);
  }, { ignore });
}

test("an authority that is not known is an error of the connection", async () => {
  const bq = new BabelQueue(pulsar(url()), { onEvent: () => {} });
  await assert.rejects(bq.publish("urn:babel:a:b", {}, { queue: "q", timeoutMs: 3_000 }));
  await bq.close();
}, { ignore });
