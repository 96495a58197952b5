/**
 * Checks that `deno.json` and `package.json` agree in every package.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "../fixtures/harness.ts";

interface Manifest {
  readonly name: string;
  readonly version: string;
  readonly exports: Readonly<Record<string, string>>;
  readonly bin?: Readonly<Record<string, string>>;
  readonly workspace?: readonly string[];
  readonly workspaces?: readonly string[];
  readonly imports?: Readonly<Record<string, string>>;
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

/** The settings that the other gates rely on; without them they would check less and say nothing. */
const SETTINGS = {
  compilerOptions: {
    strict: true,
    noUncheckedIndexedAccess: true,
    exactOptionalPropertyTypes: true,
    isolatedDeclarations: true,
    noImplicitOverride: true,
    erasableSyntaxOnly: true,
  },
  lint: {
    // Only the type check leaves these out, because their packages are installed with the site.
    exclude: ["config.js", "search.js", "theme/"].map((name) => `!tools/site/.vitepress/${name}`),
    plugins: ["./tools/house/plugin.ts"],
    rules: { tags: ["recommended", "jsr"] },
  },
  // The negated pattern takes the samples of the documentation in; it leaves out no test.
  test: {
    exclude: ["!.out/samples/", "!.out/tutorial/", "!.out/unit/"],
    sanitizeOps: true,
    sanitizeResources: true,
  },
};

const read = (path: string): string =>
  readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");
const denoJson: Manifest = JSON.parse(read("deno.json"));
const packageJson: Manifest = JSON.parse(read("package.json"));
const members = (denoJson.workspace ?? []).map((path) => path.replace(/^\.\/|\/$/g, ""));
const DEVELOPMENT = "tools/development";
const development: Manifest = JSON.parse(read(`${DEVELOPMENT}/package.json`));
const cli: Manifest = JSON.parse(read("cli/package.json"));
const brokerFolders = members.filter((path) => path.startsWith("transports/"));
const brokers = brokerFolders.map((path): Manifest => JSON.parse(read(`${path}/package.json`)));

/** Before version 1, a caret allows no later minor version. A specifier of Deno cannot have two bounds. */
const BEFORE_ONE: Readonly<Record<string, string>> = {
  "npm:@platformatic/wasm-utils@0": ">=0.2.1 <1",
};

/** The entry points of the other packages, as subpaths of the root. The command's program is the root's `bin`. */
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

/** Packages of other people: everything but this repository's own names. */
function foreign(ranges: Readonly<Record<string, string>>): [name: string, range: string][] {
  return Object.entries(ranges).filter(([name]) => !name.startsWith("@bq/"));
}

for (const folder of ["", ...members.map((path) => `${path}/`)]) {
  const here: Manifest = JSON.parse(read(`${folder}deno.json`));
  const npm: Manifest = JSON.parse(read(`${folder}package.json`));

  test(`${folder}deno.json and package.json ask for the same packages in the same ranges`, () => {
    const imports = foreign(here.imports ?? {}).map(([name, target]) => {
      // An alias, such as `postgres-3`, is the whole specifier in both files.
      if (!target.startsWith(`npm:${name}@`)) return [name, target] as const;
      if (target in BEFORE_ONE) return [name, BEFORE_ONE[target]] as const;
      assert.ok(target.startsWith(`npm:${name}@^`), `${name}: ${target}`);
      return [name, target.slice(`npm:${name}@`.length)] as const;
    });
    assert.deepEqual(
      Object.fromEntries(imports),
      Object.fromEntries(
        foreign((folder === "" ? development.devDependencies : npm.dependencies) ?? {}),
      ),
    );
  });

  test(`${folder}deno.json and package.json agree on name, version and exports`, () => {
    assert.equal(npm.name, here.name);
    assert.equal(npm.version, here.version);
    assert.deepEqual(npm.exports, folder === "" ? { ...here.exports, ...subpaths } : here.exports);
  });

  test(`${folder}package.json asks for the same engines as the core`, () => {
    assert.deepEqual(npm.engines, packageJson.engines);
  });

  test(`${folder}package.json asks for the core as a peer, in this repository's version`, () => {
    const range = folder === "" ? undefined : `^${packageJson.version}`;
    assert.equal(npm.peerDependencies?.["@bq/core"], range);
    assert.equal(npm.dependencies?.["@bq/core"], undefined);
  });
}

test("deno.json and package.json list the same members of the workspace", () => {
  const workspaces = (packageJson.workspaces ?? []).map((path) => path.replace(/^\.\/|\/$/g, ""));
  assert.deepEqual(workspaces, [...members, DEVELOPMENT]);
});

test("the root has the client of every broker as an optional peer, in any version, so none blocks an install", () => {
  const clients = Object.assign(
    {},
    ...brokers.map(({ dependencies, peerDependencies = {} }) => ({
      ...dependencies,
      ...Object.fromEntries(foreign(peerDependencies)),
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

test("from a registry, the command fetches its clients of SQL in the ranges of its peers", () => {
  const fetched = read("cli/setup/companions.ts").matchAll(/"npm:(\w+)@([^"/]+)/g);
  const { peerDependencies = {} } = cli;
  assert.deepEqual(
    Object.fromEntries([...fetched].map(([, name, range]) => [name, range])),
    Object.fromEntries(foreign(peerDependencies)),
  );
});

test("an install from a git URL needs only the compiler to build", () => {
  assert.deepEqual(Object.keys(packageJson.devDependencies ?? {}), ["typescript-5.6"]);
  assert.equal(packageJson.optionalDependencies, undefined);
});

// Contract: C319. `deno task pack` checks that the packed core has none of them.
test("the root has the command's dependencies, and none of its own", () => {
  assert.deepEqual(packageJson.dependencies, cli.dependencies);
});

test("the root's only program is babelqueue, because bq would hide Google's in npm scripts", () => {
  assert.deepEqual(Object.keys(packageJson.bin ?? {}), ["babelqueue"]);
  assert.match(read(packageJson.bin!["babelqueue"]!), /^#!\/usr\/bin\/env bun\n/);
});

test("the changelog begins with the package's version, or with what is not released yet", () => {
  const [, newest] = /^## \[?([^\],\s]+)/m.exec(read("CHANGELOG.md")) ?? [];
  assert.ok(newest === denoJson.version || newest === "Unreleased", newest);
});

test("every npm script runs the deno task of its name", () => {
  for (const [name, command] of Object.entries(packageJson.scripts ?? {})) {
    // npm runs it before Deno is installed.
    if (name === "prepare") continue;
    assert.ok(denoJson.tasks?.[name], `no deno task '${name}'`);
    const same = command === `deno task ${name}` ||
      command.replace(/^npx -y deno@\S+/, "deno") === denoJson.tasks?.[name];
    assert.ok(same, `${name}: ${command}`);
  }
});

test("every task names the permissions it needs", () => {
  for (const [name, command] of Object.entries(denoJson.tasks ?? {})) {
    assert.doesNotMatch(command, /(^| )(-A|--allow-all)( |$)/, name);
  }
});

test("every file that a task names exists", () => {
  for (const [name, command] of Object.entries(denoJson.tasks ?? {})) {
    for (const [path] of command.matchAll(/\b[\w/-]+\.(ts|json)\b/g)) {
      assert.doesNotThrow(() => read(path), `${name}: ${path}`);
    }
  }
});

test("the compiler, the linter and the tests are as strict as they were set", () => {
  const { compilerOptions, lint, test: { include: _, ...tests } } = JSON.parse(read("deno.json"));
  assert.deepEqual({ compilerOptions, lint, test: tests }, SETTINGS);
  const { lib, ...web } = JSON.parse(read("tools/check/web.json")).compilerOptions;
  assert.deepEqual([lib, web], [["esnext", "webworker"], SETTINGS.compilerOptions]);
});

test("the core publishes its entry points and its rooms, and nothing else", () => {
  const included = denoJson.publish?.include ?? [];
  const covers = (path: string): boolean =>
    included.some((one) => one === path || (one.endsWith("/") && path.startsWith(one)));
  const entries = Object.values(denoJson.exports).map((path) => path.replace("./", ""));
  for (const path of [...entries, "core/mod.ts", "README.md", "LICENSE"]) {
    assert.ok(covers(path), path);
  }
  for (
    const path of [
      "tests/fixtures/harness.ts",
      "tools/test/main.ts",
      "transports/redis/mod.ts",
      ".ci/run",
    ]
  ) {
    assert.ok(!covers(path), path);
  }
});

test("the top of each broker's package has the same source files", () => {
  const same =
    "client connection errors message mod options policy publisher subscription transport";
  assert.equal(brokerFolders.length, 7);
  for (const folder of brokerFolders) {
    const names = readdirSync(new URL(`../../${folder}`, import.meta.url))
      .filter((name) => name.endsWith(".ts") && !["compat.ts", "internals.ts"].includes(name));
    assert.deepEqual(names.sort(), same.split(" ").map((name) => `${name}.ts`), folder);
  }
});
