/**
 * Runs a user's program (`program/edge.ts`) in a route of Next.js with `runtime = "edge"`, where
 * `setImmediate` and `MessageChannel` exist but throw. Run this file with
 * `deno task test --all node -- <file>`.
 *
 * @module
 * @level long
 * @browser
 * @slow
 */

import { test } from "../../fixtures/harness.ts";
import { NEXT, NextProject } from "../../repository/nextjs_project.ts";
import { assertPublishesTwice } from "./edge_requests.ts";

const ROUTE = `export { POST } from "../../program/edge.js";
export const runtime = "edge";
`;

test(
  "on the edge runtime of Next.js, two requests in a row each publish 100 encrypted messages",
  async () => {
    const project = new NextProject();
    try {
      await project.install();
      project.copyAsJavaScript("program/signups.ts", "program/edge.ts");
      project.write("app/signups/route.js", ROUTE);
      await project.run(NEXT, "build");

      const { server, baseURL } = await project.serve();

      await assertPublishesTwice(`${baseURL}/signups`, server.output);
    } finally {
      await project.remove();
    }
  },
  { timeoutMs: 900_000 },
);
