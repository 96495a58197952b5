/**
 * Makes the npm form of every package and proves it: packed, installed together into an empty
 * project, type-checked there, and used from Bun and Node. Leaves the tarballs in `.out/`.
 *
 * @module
 */

import { type Platform, platformPath } from "../tests/fixtures/harness.ts";
import { must, npmForm } from "./npm_form.ts";
import { deno, type Package, packages, report, root, run, type RunOptions } from "./shell.ts";

/** No import of `node:assert`, so that the type check needs no types of Node. */
const PROGRAM = `
import { BabelQueue, memory } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { otel } from "@bq/core/otel";
import { shutdownSignal } from "@bq/core/process";
import { mapProvider, schema } from "@bq/core/schema";
import { fakeClock } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";

const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
const seen: unknown[] = [];
const schemas = mapProvider({});
bq.use(otel()).use(idempotent(new InMemoryStore())).use(schema(schemas)).use(
  gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }),
);
bq.handle("urn:babel:orders:created", (order) => void seen.push(order));
await bq.publish("urn:babel:orders:created", { order_id: 1042 });
const { handled }: { readonly handled: number } = await bq.consume({ waitMs: 0 });
await bq.close();
console.log(JSON.stringify({ handled, seen, entries: [typeof shutdownSignal, typeof fakeClock] }));
`;
const PRINTED = `{"handled":1,"seen":[{"order_id":1042}],"entries":["function","function"]}`;

/** An expression that makes the transport of each package; none connects before it is used. */
const FACTORIES: Readonly<Record<string, string>> = {
  "@bq/redis": `redis("redis://127.0.0.1:1/0")`,
  "@bq/rabbitmq": `rabbitmq("amqp://127.0.0.1:1")`,
  "@bq/kafka": `kafka("kafka://127.0.0.1:1")`,
  "@bq/artemis": `artemis("artemis://127.0.0.1:1")`,
  "@bq/azure-service-bus": `serviceBus("sb://name:key@127.0.0.1:1")`,
  "@bq/sqs": `sqs("sqs://us-east-1?endpoint=http://127.0.0.1:1")`,
  "@bq/pulsar": `pulsar("ws://127.0.0.1:1")`,
};

const [, ...members] = packages();
const problems: string[] = [];
const scratch = await Deno.makeTempDir({ prefix: "bq-pack-" });
const project = `${scratch}/project`;
try {
  await Deno.mkdir(`${root}.out`, { recursive: true });
  const tarballs: string[] = [];
  for (const item of packages()) {
    const packed = await npmForm(item, scratch);
    tarballs.push(packed.tarball);
    problems.push(...packed.problems);
  }
  await install(tarballs);
  await use();
} finally {
  await Deno.remove(scratch, { recursive: true });
}
const names = packages().map(({ config }) => config.name).join(", ");
report(problems, `${names}: installed from their tarballs, they work on Bun and Node`);

async function install(tarballs: readonly string[]): Promise<void> {
  await Deno.mkdir(project);
  await Deno.writeTextFile(`${project}/package.json`, `{ "type": "module", "private": true }\n`);
  const args = ["install", "--prefer-offline", "--no-audit", "--no-fund", ...tarballs];
  let installed = await run("npm", args, { cwd: project });
  if (installed.code === 127) {
    installed = await deno(["run", "-A", "npm:npm@11", ...args], { cwd: project });
  }
  must("install", installed);
}

async function use(): Promise<void> {
  await Deno.writeTextFile(`${project}/main.ts`, `${PROGRAM}${members.map(using).join("")}`);
  const printed = [PRINTED, ...members.map(({ config }) => `${config.name} works`)];
  const options: RunOptions = { cwd: project, timeoutMs: 60_000 };
  const checked = await deno(["check", "--node-modules-dir=manual", "main.ts"], options);
  if (checked.code !== 0) problems.push(`types: ${checked.output}`);
  await checkTypes(options);
  const platforms: readonly Platform[] = ["bun", "node22", "node24"];
  for (const platform of platforms) {
    const program = platformPath(platform);
    if (program === null) {
      problems.push(`${platform}: not installed`);
      continue;
    }
    const { code, output } = await run(program, ["main.ts"], options);
    const missing = printed.filter((line) => !output.includes(line));
    if (code !== 0 || missing.length > 0) problems.push(`${platform}: ${output}`);
  }
}

/** The oldest TypeScript that is promised, and the newest, each without the types of Node and with them. */
async function checkTypes(options: RunOptions): Promise<void> {
  for (const compiler of ["typescript-5.6", "typescript"]) {
    for (const types of [[], ["node"]]) {
      const compilerOptions = {
        strict: true,
        skipLibCheck: false,
        noEmit: true,
        module: "nodenext",
        target: "es2022",
        lib: ["ES2022", "DOM"],
        types,
        typeRoots: [`${root}node_modules/@types`],
      };
      const config = JSON.stringify({ compilerOptions, files: ["main.ts"] });
      await Deno.writeTextFile(`${project}/tsconfig.json`, config);
      const tsc = `${root}node_modules/${compiler}/bin/tsc`;
      const { code, output } = await run(
        platformPath("node22") ?? "node",
        [tsc, "-p", "."],
        options,
      );
      if (code !== 0) problems.push(`${compiler}, types ${JSON.stringify(types)}: ${output}`);
    }
  }
}

/** Code that makes one broker's transport, and a client of it that never connects. */
function using({ config: { name } }: Package): string {
  const call = FACTORIES[name];
  if (call === undefined) {
    problems.push(`${name}: the tool does not say how its transport is made`);
    return "";
  }
  const factory = call.slice(0, call.indexOf("("));
  return `
import { ${factory} } from "${name}";
const ${factory}Transport: Transport = ${call};
await new BabelQueue(${factory}Transport).close();
console.log("${name} works");
`;
}
