/**
 * Runs a user's program (`program/edge.ts`) on workerd, the runtime of Cloudflare Workers.
 *
 * @module
 * @level short
 */

import { test } from "../../fixtures/harness.ts";
import { absentWorkerd, startWorkerd } from "../../fixtures/workerd_program.ts";
import { assertPublishesTwice } from "./edge_requests.ts";

test("on workerd, two requests in a row each publish 100 encrypted messages", async () => {
  const server = await startWorkerd("tests/platforms/hosts/program/edge.ts");
  try {
    await assertPublishesTwice(server.url, server.log);
  } finally {
    await server.stop();
  }
}, { ignore: absentWorkerd() });
