/**
 * Runs whole programs on every platform: the Service Bus producer and worker in `examples/`, and
 * `programs/tls.ts`, which connects over TLS with a token credential. The _peer_ (`peer/`)
 * simulates the service.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { makeCertificates } from "../../fixtures/brokers/certificates.ts";
import { brokerOfFile } from "../../fixtures/brokers/lifetime.ts";
import { exampleTests } from "../../fixtures/examples.ts";
import { child, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";
import { absentPeer, controlOf, startPeer } from "./peer/mod.ts";

const CA_FILE = `.out/service-bus-${crypto.randomUUID()}.pem`;
const ignore = absentPeer();
const peer = brokerOfFile(ignore, async () => {
  const certificates = await makeCertificates();
  mkdirSync(".out", { recursive: true });
  writeFileSync(CA_FILE, certificates.ca);
  const started = await startPeer(certificates);
  const call = controlOf(started.url);
  await call("configure", "orders", {});
  // The peer accepts the name of a policy without a key as a token. `programs/tls.ts` sends the
  // requested scope as its token.
  await call("policy", "https://servicebus.azure.net//.default", { rights: ["Send", "Listen"] });
  return started;
});

exampleTests({
  name: "Service Bus",
  files: "service_bus",
  ignore,
  needs: ["--allow-env", "--allow-sys=osRelease"],
  url: () => peer().url,
  queue: () => "orders",
  prints: [/order 1042, attempt 1/, /reminder for order 1042/],
});

// The short run starts only the examples.
for (const platform of IS_SHORT_RUN ? [] : ["deno", "bun", "node"] as const) {
  test(
    `service bus: TLS works on ${platform}, and only with a trusted certificate`,
    () =>
      withFixture(peer().url, async ({ queue }) => {
        const args = [
          ...(platform === "deno" ? ["run", "-A"] : []),
          "tests/transports/azure-service-bus/programs/tls.ts",
          // The peer serves TLS on the next port.
          `sb://localhost:${peer().port + 1}`,
          queue,
        ];
        const env = { NODE_EXTRA_CA_CERTS: CA_FILE, DENO_CERT: CA_FILE };
        const trusted = await child(platform, args, { env, timeoutMs: 60_000 });
        assert.equal(trusted.code, 0, `exit code ${trusted.code}: ${trusted.stderr}`);
        assert.equal(trusted.stdout, "handled 2\n");

        // Without `env`, the program does not trust the peer's certificate.
        const untrusted = await child(platform, args, { timeoutMs: 60_000 });
        assert.match(untrusted.stderr, /Cannot connect to Service Bus: .*(certificate|issuer)/i);
      }),
    { ignore },
  );
}
