/**
 * Checks that `deno.json` and `package.json` agree in every package, and that their dependencies
 * and tasks are consistent.
 *
 * The _root_ is the package at the top of the repository, `@bq/core`. The other packages are
 * _members_ of its workspace.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { isInFolders, place, PUBLISHED_FOLDERS } from "../../tools/house/folders.ts";
import { test } from "../fixtures/harness.ts";

interface Manifest {
  readonly name: string;
  readonly version: string;
  readonly license: string;
  readonly exports: Readonly<Record<string, string>>;
  readonly bin?: Readonly<Record<string, string>>;
  readonly workspace?: readonly string[];
  readonly workspaces?: readonly string[];
  readonly imports?: Readonly<Record<string, string>>;
  readonly scopes?: Readonly<Record<string, Readonly<Record<string, string>>>>;
  readonly tasks?: Readonly<Record<string, string>>;
  readonly scripts?: Readonly<Record<string, string>>;
  readonly dependencies?: Readonly<Record<string, string>>;
  readonly devDependencies?: Readonly<Record<string, string>>;
  readonly peerDependencies?: Readonly<Record<string, string>>;
  readonly peerDependenciesMeta?: Readonly<Record<string, unknown>>;
  readonly optionalDependencies?: Readonly<Record<string, string>>;
  readonly engines?: Readonly<Record<string, string>>;
  readonly publish?: { readonly include: readonly string[] };
}

const read = (path: string): string =>
  readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");
const denoJson: Manifest = JSON.parse(read("deno.json"));
const packageJson: Manifest = JSON.parse(read("package.json"));
const members = (denoJson.workspace ?? []).map((path) => path.replace(/^\.\/|\/$/g, ""));
const DEVELOPMENT = "tools/development";
const development: Manifest = JSON.parse(read(`${DEVELOPMENT}/package.json`));
const cli: Manifest = JSON.parse(read("cli/package.json"));
const nestjs: Manifest = JSON.parse(read("nestjs/package.json"));
const brokerFolders = members.filter((path) => path.startsWith("transports/"));
const brokers = brokerFolders.map((path): Manifest => JSON.parse(read(`${path}/package.json`)));

/** The transports use undocumented members of these clients, which a minor version may change. */
const CLIENTS_WITH_PATCHES = ["@azure/service-bus", "@platformatic/kafka", "kafkajs", "rhea"];

/**
 * The npm range for each Deno specifier below version 1. They differ because a caret would allow no
 * later minor version, and a Deno specifier cannot have two bounds.
 */
const PRE_1_0_RANGES: Readonly<Record<string, string>> = {
  "npm:@platformatic/wasm-utils@0": ">=0.2.1 <1",
};

/** The members' entry points, as subpaths of the root. The CLI's program is the root's `bin`. */
const subpaths = Object.fromEntries(
  members.flatMap((folder) => {
    const { name, exports }: Manifest = JSON.parse(read(`${folder}/package.json`));
    return Object.entries(typeof exports === "string" ? { ".": exports } : exports)
      .filter(([entry]) => entry !== "./bin")
      .map(([entry, file]) => [
        name.replace("@bq", ".") + entry.slice(1),
        `./${folder}${file.slice(1)}`,
      ]);
  }),
);

/** Returns the dependencies that are not packages of this repository. */
function thirdParty(ranges: Readonly<Record<string, string>>): [name: string, range: string][] {
  return Object.entries(ranges).filter(([name]) => !name.startsWith("@bq/"));
}

for (const folder of ["", ...members.map((path) => `${path}/`)]) {
  const deno: Manifest = JSON.parse(read(`${folder}deno.json`));
  const npm: Manifest = JSON.parse(read(`${folder}package.json`));

  test(`${folder}deno.json and package.json depend on the same packages in the same ranges`, () => {
    const denoRanges = folder === "" ? deno.scopes?.["file:///"] : deno.imports;
    const imports = thirdParty(denoRanges ?? {}).map(([name, target]) => {
      // An alias, such as `postgres-3`, is the whole specifier in both files.
      if (!target.startsWith(`npm:${name}@`)) return [name, target] as const;
      if (target in PRE_1_0_RANGES) return [name, PRE_1_0_RANGES[target]] as const;
      const operator = CLIENTS_WITH_PATCHES.includes(name) ? "~" : "^";
      assert.ok(target.startsWith(`npm:${name}@${operator}`), `${target} lacks '${operator}'`);
      return [name, target.slice(`npm:${name}@`.length)] as const;
    });
    // Deno has no peers, and a project that links the clone does not see the root's `scopes`. So
    // the CLI and the NestJS module list their peers as imports, in the ranges that the tests use.
    const hasLinkedPeers = folder === "cli/" || folder === "nestjs/";
    const peers = Object.keys(hasLinkedPeers ? npm.peerDependencies! : {})
      .map((name) => [name, development.devDependencies![name]]);
    const npmRanges = folder === ""
      ? development.devDependencies
      : { ...npm.dependencies, ...Object.fromEntries(peers) };
    assert.deepEqual(Object.fromEntries(imports), Object.fromEntries(thirdParty(npmRanges ?? {})));
  });

  test(`${folder}deno.json and package.json agree on name, version, licence and exports`, () => {
    assert.equal(npm.name, deno.name);
    assert.equal(npm.version, deno.version);
    assert.equal(npm.license, deno.license);
    assert.deepEqual(npm.exports, folder === "" ? { ...deno.exports, ...subpaths } : deno.exports);
  });

  test(`${folder}package.json requires the same engines as the core`, () => {
    assert.deepEqual(npm.engines, packageJson.engines);
  });

  test(`${folder}package.json depends on the core only as a peer, at this repository's version`, () => {
    const range = folder === "" ? undefined : `^${packageJson.version}`;
    assert.equal(npm.peerDependencies?.["@bq/core"], range);
    assert.equal(npm.dependencies?.["@bq/core"], undefined);
  });
}

test("the root deno.json has no imports, which a project that links the clone would download", () => {
  assert.equal(denoJson.imports, undefined, "move these packages to 'scopes'");
});

test("deno.json and package.json list the same members of the workspace", () => {
  const workspaces = (packageJson.workspaces ?? []).map((path) => path.replace(/^\.\/|\/$/g, ""));
  assert.deepEqual(workspaces, [...members, DEVELOPMENT]);
});

test("the root has NestJS and every broker's client as optional peers, in any version, so none blocks an install", () => {
  const clients = Object.assign(
    {},
    ...[...brokers, nestjs].map(({ dependencies, peerDependencies = {} }) => ({
      ...dependencies,
      ...Object.fromEntries(thirdParty(peerDependencies)),
    })),
  );
  assert.deepEqual(
    packageJson.peerDependencies,
    Object.fromEntries(Object.keys(clients).map((name) => [name, "*"])),
  );
  assert.deepEqual(
    packageJson.peerDependenciesMeta,
    Object.fromEntries(Object.keys(clients).map((name) => [name, { optional: true }])),
  );
});

test("from a registry, the CLI fetches its SQL clients in the ranges of its peer dependencies", () => {
  const fetched = read("cli/setup/companions.ts").matchAll(/"npm:(\w+)@([^"/]+)/g);
  const { peerDependencies = {} } = cli;
  assert.deepEqual(
    Object.fromEntries([...fetched].map(([, name, range]) => [name, range])),
    Object.fromEntries(thirdParty(peerDependencies)),
  );
});

test("an install from a git URL needs only the bundler and the compiler to build", () => {
  assert.deepEqual(Object.keys(packageJson.devDependencies ?? {}), ["rolldown", "typescript-5.6"]);
  assert.equal(packageJson.optionalDependencies, undefined);
});

// Contract: C319. `deno task pack` checks that the packed core has none of them.
test("the root has the CLI's dependencies, and none of its own", () => {
  assert.deepEqual(packageJson.dependencies, cli.dependencies);
});

test("the root's only program is babelqueue, because bq would hide Google's in npm scripts", () => {
  assert.deepEqual(Object.keys(packageJson.bin ?? {}), ["babelqueue"]);
  assert.match(read(packageJson.bin!["babelqueue"]!), /^#!\/usr\/bin\/env bun\n/);
});

test("the changelog begins with the package's version, or with 'Unreleased'", () => {
  const [, newest] = /^## \[?([^\],\s]+)/m.exec(read("CHANGELOG.md")) ?? [];
  assert.ok(
    newest === denoJson.version || newest === "Unreleased",
    `the first section is '${newest}'`,
  );
});

test("every npm script runs the deno task of the same name", () => {
  for (const [name, command] of Object.entries(packageJson.scripts ?? {})) {
    // npm runs it before Deno is installed.
    if (name === "prepare") continue;
    assert.ok(denoJson.tasks?.[name], `no deno task '${name}'`);
    const runsTask = command === `deno task ${name}` ||
      command.replace(/^npx -y deno@\S+/, "deno") === denoJson.tasks?.[name];
    assert.ok(runsTask, `the script '${name}' runs '${command}'`);
  }
});

// Each release of Deno fetches its own version of the `jsr` package to pack and to publish.
test("the install page packs, and the workflow publishes, with the Deno of the lock file", () => {
  const { version } = JSON.parse(read("package-lock.json")).packages["node_modules/deno"];
  const packs = /npx -y deno@(\S+) task pack/.exec(read("docs/getting-started/install.md"))?.[1];
  const [, publishJob] = read(".github/workflows/ci.yml").split("\n  publish:\n");
  const publishes = /deno-version: v(\S+)/.exec(publishJob!)?.[1];
  assert.deepEqual({ packs, publishes }, { packs: version, publishes: version });
});

test("every file that a task names exists", () => {
  for (const [name, command] of Object.entries(denoJson.tasks ?? {})) {
    for (const [path] of command.matchAll(/\b[\w/-]+\.(ts|json)\b/g)) {
      assert.doesNotThrow(() => read(path), `${name}: ${path}`);
    }
  }
});

test("the web type check uses only the ESNext and web worker libraries, with the same strict settings", () => {
  const { lib, ...web } = JSON.parse(read("tools/check/web.json")).compilerOptions;
  assert.deepEqual(lib, ["esnext", "webworker"]);
  assert.deepEqual(web, JSON.parse(read("deno.json")).compilerOptions);
});

test("the core publishes its entry points and its source folders, and nothing else", () => {
  const included = denoJson.publish?.include ?? [];
  const isPublished = (path: string): boolean =>
    included.some((entry) => entry === path || (entry.endsWith("/") && path.startsWith(entry)));
  const entries = Object.values(denoJson.exports).map((path) => path.replace("./", ""));
  for (const path of [...entries, "core/mod.ts", "README.md", "LICENSE"]) {
    assert.ok(isPublished(path), `${path} is not published`);
  }
  const excluded = [
    "tests/fixtures/harness.ts",
    "tools/test/main.ts",
    "transports/redis/mod.ts",
    ".ci/run",
  ];
  for (const path of excluded) {
    assert.ok(!isPublished(path), `${path} is published`);
  }

  const isSource = (entry: string): boolean =>
    /(\/|\.ts)$/.test(entry) && isInFolders(place(entry).folder, PUBLISHED_FOLDERS);
  const otherFiles = included.filter((entry) => !isSource(entry));
  assert.deepEqual(otherFiles.sort(), ["CHANGELOG.md", "LICENSE", "README.md", "deno.json"]);
  assert.deepEqual(members.filter((folder) => isPublished(`${folder}/`)), []);
});
