/**
 * Workers on the real addon of `pulsar-client`, whose topics move and whose broker dies.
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
  "the native client reports an outage and resumes, and a topic that moves is none",
  async () => {
    const addon = await pulsarAddon();
    const { code, stdout, stderr } = await child(
      "node24",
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
