/**
 * Tests `transports/pulsar` in child processes: the examples, exiting while the broker does not
 * respond, a missing Deno permission, and the native client (the npm addon `pulsar-client`).
 *
 * @module
 */

import assert from "node:assert/strict";
import { absent, startProxy } from "../../../fixtures/brokers/mod.ts";
import { pulsarAddon } from "../../../fixtures/brokers/pulsar_addon.ts";
import { exampleTests } from "../../../fixtures/examples.ts";
import { absentPlatforms, child, IS_SHORT_RUN, test } from "../../../fixtures/harness.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { runProgram } from "../harness.ts";
import { broker, ignore, it } from "../shared_broker.ts";

exampleTests({
  name: "Pulsar",
  files: "pulsar",
  ignore,
  needs: [],
  url: () => broker().url,
  queue: freshQueue,
  prints: [/order 1042, attempt 2/, /reminded of order 1042/],
});

it(
  "a process exits after close() on every platform, although the broker is silent",
  async (fixture) => {
    const proxy = await startProxy(broker().port);
    fixture.onClose(() => proxy.close());
    const platforms = ["deno", "bun", "node"] as const;
    const url = `ws://127.0.0.1:${proxy.port}`;
    const exits = Promise.all(
      platforms.map((platform) => runProgram(platform, "silent.ts", [url, fixture.queue])),
    );
    // Each process publishes one message to this queue when it is ready for the stall.
    await fixture.holds(fixture.queue, platforms.length);
    proxy.stall();
    const outputs = await exits;
    for (const [index, platform] of platforms.entries()) {
      assert.equal(outputs[index], "closed", `${platform} printed: ${outputs[index]}`);
    }
  },
  absentPlatforms("bun", "node"),
);

it("Deno without --allow-net gets a fatal error that names the flag", async () => {
  const { stderr } = await child("deno", [
    "run",
    "--no-prompt",
    "--allow-read",
    "examples/pulsar_producer.ts",
  ]);
  assert.match(stderr, /Cannot connect to Pulsar: .*run Deno with --allow-net/);
});

// This test takes minutes, so the short run leaves it out.
test("the native client passes the transport suite and the contract's cases, on Node", async () => {
  const addon = await pulsarAddon();
  // libpulsar needs conda-forge's C++ library, but Node would load the system's older one.
  const env = {
    BQ_TEST_PULSAR_URL: broker().url,
    BQ_TEST_PULSAR_BINARY_URL: broker().binaryUrl,
    LD_LIBRARY_PATH: `${addon}/../../lib`,
  };
  const { code, stdout, stderr } = await child("node", [
    "--test-reporter=tap",
    "tests/transports/pulsar/programs/native.ts",
    addon,
    broker().binaryUrl,
    "--parent-broker",
  ], { env, timeoutMs: 600_000 });
  assert.equal(code, 0, stdout + stderr);
  // The lower bound catches a run that succeeds because it skips its tests.
  const passed = Number(/^# pass (\d+)/m.exec(stdout)?.[1]);
  assert.ok(passed > 60, `only ${passed} tests passed:\n${stdout}`);
}, {
  ignore: ignore || IS_SHORT_RUN || await absent("pulsar-client", pulsarAddon),
  timeoutMs: 620_000,
});
