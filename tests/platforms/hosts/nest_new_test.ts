/**
 * Follows `docs/guides/nestjs.md` in projects from the real `nest new`: adds the guide's files, runs
 * its test, and builds and starts the application. A Redis with one waiting order stands for the
 * developer's real broker. Run this file with `deno task test --all node -- <file>`.
 *
 * @module
 * @level long
 * @browser
 * @slow
 */

import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { parseSampleFileName } from "../../../tools/docs/samples.ts";
import { absentRedis, startRedis } from "../../fixtures/brokers/mod.ts";
import { absentPlatforms, eventually, platformPath, test } from "../../fixtures/harness.ts";
import { guideBlocks, shutdownHooksSample, withExtensions } from "./nest_guide.ts";
import { UserProject } from "./user_project.ts";

/** Nest 12 would otherwise offer to add monitoring, and to download files for coding agents. */
const NEST_12_FLAGS = ["--no-interactive", "--no-observe", "--skip-skills"];

const TEMPLATES = [
  { name: "Nest 11 with Jest", major: 11, flags: [], isEsm: false },
  {
    name: "Nest 12 with Jest",
    major: 12,
    flags: [...NEST_12_FLAGS, "--type=cjs"],
    isEsm: false,
  },
  { name: "Nest 12 with Vitest", major: 12, flags: NEST_12_FLAGS, isEsm: true },
] as const;

type Template = typeof TEMPLATES[number];

const ignore = absentPlatforms("node") || await absentRedis({ own: true });

for (const template of TEMPLATES) {
  test(`in ${template.name}, the guide's files work, and its test leaves Redis alone`, async () => {
    const server = await startRedis({ own: true });
    const bq = new BabelQueue(redis(server.url));
    const project = new UserProject(platformPath("node")!);
    try {
      await followGuide(project, template);
      await bq.publish("urn:babel:orders:created", { id: 7 });
      Object.assign(project.env, { QUEUE_URL: server.url, WORKER: "true" });

      // The guide's command passes, also for the template's own end-to-end test.
      const command = guideBlocks("sh")[0]!.trim();
      assert.match(await project.run("sh", "-c", command), /shipping 1042/);
      await project.run("sh", "-c", command.replace("npm test", "npm run test:e2e"));

      // A developer who forgets the variables gets a failed test.
      await assert.rejects(project.run("npm", "test"), /expected.*memory|Expected: "memory"/);
      assert.equal((await bq.transport.size!("default")).ready, 1);

      // The application handles the waiting order, and stops at SIGTERM.
      await project.run("npm", "run", "build");
      const application = project.start("node", "dist/main.js");
      await eventually(() => assert.match(application.output(), /shipping 7/));
      application.child.kill("SIGTERM");
      await application.exitCode;
      assert.doesNotMatch(application.output(), /WARN|ERROR/);
      const { ready, inFlight } = await bq.transport.size!("default");
      assert.deepEqual({ ready, inFlight }, { ready: 0, inFlight: 0 });
    } finally {
      await project.remove();
      await bq.close();
      await server.stop();
    }
  }, { ignore, timeoutMs: 900_000 });
}

async function followGuide(project: UserProject, { major, flags, isEsm }: Template): Promise<void> {
  await project.run(
    ...["npx", "--yes", `@nestjs/cli@${major}`, "new", "shop", "--directory=."],
    ...["--package-manager=npm", "--skip-git", "--skip-install", ...flags],
  );
  await project.install("zod", "ioredis");

  for (const code of guideBlocks("typescript")) {
    const name = parseSampleFileName(code);
    if (name) project.write(`src/${name}`, isEsm ? withExtensions(code) : code);
  }
  // The guide's module replaces the template's, whose controller the end-to-end test calls.
  const extension = isEsm ? ".js" : "";
  edit(
    project,
    "src/app.module.ts",
    /@Module\(\{([^]*)providers: \[/,
    [
      `import { AppController } from "./app.controller${extension}";`,
      `import { AppService } from "./app.service${extension}";`,
      "@Module({$1controllers: [AppController], providers: [AppService, ",
    ].join("\n"),
  );
  const listen = 'await app.listen(0, "127.0.0.1");';
  edit(project, "src/main.ts", /await app\.listen.*/, shutdownHooksSample() + listen);

  if (major === 11) {
    const setting = guideBlocks("json")[0]!;
    edit(project, "package.json", /"jest": \{/, `$&${setting},`);
    edit(project, "test/jest-e2e.json", /\{/, `$&${setting},`);
  }
}

function edit(project: UserProject, file: string, pattern: RegExp, replacement: string): void {
  const text = project.read(file);
  assert.match(text, pattern);
  project.write(file, text.replace(pattern, replacement));
}
