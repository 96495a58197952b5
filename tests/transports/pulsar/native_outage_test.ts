/**
 * Tests `transports/pulsar/clients/native_outages.ts` with the real `pulsar-client` addon.
 *
 * The steps and their assertions are in `programs/native_outage.ts`, which runs on Node. It unloads
 * two workers' topics, as in a move to another broker, and then kills and restarts the broker.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { absent, absentPulsar } from "../../fixtures/brokers/mod.ts";
import { pulsarAddon } from "../../fixtures/brokers/pulsar_addon.ts";
import { child, test } from "../../fixtures/harness.ts";

test(
  "a native worker reports an outage for a killed broker but not for a moved topic, and resumes",
  async () => {
    const addon = await pulsarAddon();
    const { code, stdout, stderr } = await child(
      "node",
      ["tests/transports/pulsar/programs/native_outage.ts", addon],
      { env: { LD_LIBRARY_PATH: `${addon}/../../lib` }, timeoutMs: 600_000 },
    );
    assert.equal(code, 0, stdout + stderr);
    assert.match(stdout, /^resumed$/m);
  },
  {
    ignore: await absentPulsar({ own: true }) || await absent("pulsar-client", pulsarAddon),
    timeoutMs: 620_000,
  },
);
