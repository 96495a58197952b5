/**
 * Runs a user's tests (`program/suite.ts`) with Jest and Vitest, in a project that has installed the
 * library from a git URL. Jest's two files come from `docs/getting-started/frameworks.md`. Run this
 * file with `deno task test --all node -- <file>`.
 *
 * Vitest and jsdom discard the timers that a test leaves, so only plain Jest can show a leak.
 *
 * @module
 * @level long
 * @browser
 * @slow
 */

import { after, before } from "node:test";
import { readSamples } from "../../../tools/docs/samples.ts";
import { test } from "../../fixtures/harness.ts";
import {
  assertPassed,
  describeTimers,
  WITH_ADVANCED_TIMERS,
  WITH_REAL_TIMERS,
} from "./runner_results.ts";
import { UserProject } from "./user_project.ts";

/** Jest compiles the library during the first test, which can exceed the default of 5 s. */
const TIMEOUT = "--testTimeout=60000";
const JEST = ["node_modules/.bin/jest", TIMEOUT, "--testRegex=runners/jest.js$"];
const JEST_WITH_JSDOM = [...JEST, "--env=jsdom", "--setupFiles=./jest.setup.js"];
const VITEST = ["node_modules/.bin/vitest", "run", TIMEOUT, "--reporter=default"];

const RUNNERS = [
  { name: "Jest", command: JEST, withFakeTimers: WITH_ADVANCED_TIMERS, showsLeaks: true },
  {
    name: "Jest with jsdom",
    command: JEST_WITH_JSDOM,
    // `docs/guides/test-tools.md` says that `drain` hangs here.
    withFakeTimers: ["publish"],
  },
  {
    name: "Jest with jsdom and Node's MessageChannel",
    command: [...JEST_WITH_JSDOM, "--setupFiles=./message_channel.js"],
    withFakeTimers: WITH_ADVANCED_TIMERS,
  },
  { name: "Vitest", command: VITEST, withFakeTimers: WITH_ADVANCED_TIMERS },
  {
    name: "Vitest with jsdom",
    command: [...VITEST, "--environment=jsdom"],
    withFakeTimers: WITH_ADVANCED_TIMERS,
  },
];

const project = new UserProject();

before(async () => {
  project.write("package.json", '{ "private": true }');
  await project.install("jest", "jest-environment-jsdom", "@babel/preset-env@7", "vitest", "jsdom");
  project.copyAsJavaScript(
    ...["program/signups.ts", "program/suite.ts", "runners/jest.js", "runners/vitest.js"],
  );
  for (const { code } of readSamples("docs/getting-started/frameworks.md")) {
    const name = /^\/\/ (jest\.\w+\.js)\n/.exec(code)?.[1];
    if (name) project.write(name, code);
  }
  project.write(
    "message_channel.js",
    'globalThis.MessageChannel = require("node:worker_threads").MessageChannel;',
  );
  project.write(
    "vitest.config.mjs",
    'export default { test: { include: ["runners/vitest.js"] } };',
  );
}, { timeout: 900_000 });

after(() => project.remove());

for (const { name, command, withFakeTimers, showsLeaks } of RUNNERS) {
  for (const fakeTimers of ["never", "before", "after"] as const) {
    const titles = fakeTimers === "never" ? WITH_REAL_TIMERS : withFakeTimers;
    const tests = titles.length === 1 ? `${titles[0]} test` : "tests";
    const ending = showsLeaks ? ", and exits by itself" : "";

    test(
      `${name} passes a user's ${tests} with ${describeTimers(fakeTimers)}${ending}`,
      async () => {
        project.env["FAKE_TIMERS"] = fakeTimers;

        const runner = project.start(...command);

        assertPassed(await runner.exitCode, runner.output(), titles);
      },
      { timeoutMs: 300_000 },
    );
  }
}
