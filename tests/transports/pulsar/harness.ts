/**
 * Adapts Pulsar to the shared transport suite. Also has helpers that open a transport and run a
 * test program.
 *
 * @module
 */

import assert from "node:assert/strict";
import { pulsar, type PulsarOptions, type PulsarTransport } from "@bq/pulsar";
import type { TransportContext } from "@bq/core/transport";
import type { SuiteFeatures, TransportHarness } from "@bq/core/testing";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { context } from "../../fixtures/context.ts";
import type { RunningPulsar } from "../../fixtures/brokers/mod.ts";
import { child, type Platform } from "../../fixtures/harness.ts";
import { failSending, sendFrame } from "./peer.ts";

/** The optional parts of the suite that Pulsar supports. */
export const FEATURES: SuiteFeatures = {
  versionGate: true,
  restartBroker: true,
  failWrites: true,
  clockMs: 200,
  quietMs: 500,
  // The largest frame holds 786,400 bytes.
  bodyBytes: 780_000,
};

/** Opens a transport, which the caller must close. */
export async function openTransport(
  options: string | PulsarOptions,
  contextOverrides: Partial<TransportContext> = {},
): Promise<PulsarTransport> {
  const transport = pulsar(options);
  await transport.open(context(contextOverrides));
  return transport;
}

/** Prepares Pulsar for one test of the suite. */
export function pulsarHarness(
  broker: RunningPulsar,
  createTransport: () => PulsarTransport = () => pulsar(broker.url),
): TransportHarness {
  const queues: string[] = [];
  return {
    transport: createTransport,
    queue() {
      const queue = freshQueue();
      queues.push(queue);
      return queue;
    },
    async publishVersion(queue, body, version) {
      await sendFrame(broker, queue, {
        payload: btoa(String.fromCharCode(...body)),
        properties: { "bq-schema-version": version },
      });
    },
    async failWrites(on) {
      for (const queue of queues) await failSending(broker, `${queue}.dlq`, on);
    },
    restartBroker: () => broker.restart(),
  };
}

/** Runs a file in `programs/`, asserts that it exits with code 0, and returns its output. */
export async function runProgram(
  platform: Platform,
  name: string,
  args: readonly string[],
  env: Readonly<Record<string, string>> = {},
): Promise<string> {
  const runtimeArgs = platform === "deno" ? ["run", "--allow-net=127.0.0.1"] : [];
  const program = `tests/transports/pulsar/programs/${name}`;
  const { code, stdout, stderr } = await child(platform, [...runtimeArgs, program, ...args], {
    env,
    timeoutMs: 90_000,
  });
  assert.equal(code, 0, `${platform}: ${stdout}${stderr}`);
  return stdout.trim();
}
