/**
 * Copies `examples/nextjs` to a folder outside the checkout, and runs programs there. Requires Node.
 *
 * @module
 */

import assert from "node:assert/strict";
import { cpSync, renameSync } from "node:fs";
import { root } from "../../tools/shell.ts";
import { eventually } from "../fixtures/harness.ts";
import { type Program, UserProject } from "../platforms/hosts/user_project.ts";

export const NEXT = "node_modules/.bin/next";

/** The example's settings, without the request for security advisories that a build may send. */
const OFFLINE_CONFIG = `import config from "./example.config.ts";
export default { ...config, experimental: { agentUpgrade: false } };
`;

/** A temporary copy of the example. */
export class NextProject extends UserProject {
  constructor() {
    super();
    cpSync(`${root}examples/nextjs`, this.folder, { recursive: true });
    renameSync(`${this.folder}/next.config.ts`, `${this.folder}/example.config.ts`);
    this.write("next.config.ts", OFFLINE_CONFIG);
  }

  /** Serves the production build on a free port. */
  async serve(): Promise<{ server: Program; baseURL: string }> {
    const server = this.start(NEXT, "start", "--hostname", "127.0.0.1", "--port", "0");
    await eventually(() => assert.match(server.output(), /Ready/));
    const [baseURL] = /http:\/\/127\.0\.0\.1:\d+/.exec(server.output())!;
    return { server, baseURL };
  }
}
