/**
 * Checks the README, `docs/` and the other Markdown pages against the code: their links, paths,
 * tasks, error codes and events. Also tests the API reference's index (`tools/docs/name_index.ts`).
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { BabelQueueError } from "../../core/errors.ts";
import { RateLimitError } from "../../runtime/mod.ts";
import { filesIn } from "../../tools/files.ts";
import { listDocuments } from "../../tools/docs/samples.ts";
import { test } from "../fixtures/harness.ts";

const read = (path: string): string =>
  readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");
const pages = filesIn("", ".md");
const tasks: Readonly<Record<string, string>> = JSON.parse(read("deno.json")).tasks;
const scripts: Readonly<Record<string, string>> = JSON.parse(read("package.json")).scripts;

test("every Redis that a page starts has an append-only file", () => {
  const starts = pages.flatMap((page) => read(page).match(/docker run .* redis:.*/g) ?? []);
  assert.ok(starts.length >= 2, `only ${starts.length} Docker commands were found`);
  assert.deepEqual(starts.filter((line) => !line.includes("--appendonly yes")), []);
});

test("every container that a page starts publishes its ports only on loopback", () => {
  const starts = pages.flatMap((page) => read(page).match(/docker run .*/g) ?? []);
  assert.deepEqual(starts.filter((line) => / -p (?!127\.0\.0\.1:)/.test(line)), []);
});

test("docs/README.md links every page", () => {
  const index = read("docs/README.md");
  const names = pages.flatMap((page) => /^docs\/(?!README|contract\/)(.+)$/.exec(page)?.[1] ?? []);
  assert.ok(names.length > 25, `only ${names.length} pages were found`);
  assert.deepEqual(names.filter((name) => !index.includes(`](${name})`)), []);
});

test("no sample has a call commented out", () => {
  assert.deepEqual(listDocuments().filter((path) => /^[ *]*\/\/ await /m.test(read(path))), []);
});

test("no sample of the README, a guide or a broker's page calls run() without a signal", () => {
  const folders = ["guides", "brokers", "operations", "getting-started"];
  const samples = ["README.md", ...folders.flatMap((folder) => filesIn(`docs/${folder}`, ".md"))]
    .flatMap((page) => read(page).match(/```ts[^]*?```/g) ?? []);
  const calls = samples.flatMap((sample) => sample.match(/\b(bq|relay)\.run\([^;]*/g) ?? []);
  assert.deepEqual(calls.filter((call) => !/\bsignal\b/.test(call)), []);
});

test("docs/contributing/testing.md lists every test folder that does not mirror the source", () => {
  const page = read("docs/contributing/testing.md");
  const folders = new Set(filesIn("tests", ".ts").map((path) => path.split("/", 2).join("/")));
  const exceptions = [...folders].filter((folder) =>
    !existsSync(new URL(`../../${folder.replace("tests/", "")}`, import.meta.url))
  );
  assert.deepEqual(exceptions.filter((folder) => !page.includes(`- \`${folder}\``)), []);
});

test("docs/benchmarks.md or bench/README.md names every bench", () => {
  // The links in `bench/README.md` are relative to its folder.
  const page = read("docs/benchmarks.md") + read("bench/README.md").replaceAll("](", "](bench/");
  assert.deepEqual(filesIn("bench", ".bench.ts").filter((path) => !page.includes(path)), []);
});

/** Returns the anchors of a page's headings. */
function anchorsOf(page: URL): string[] {
  const headings = readFileSync(page, "utf8").match(/(?<=^#+ ).*/gm) ?? [];
  return headings.map((text) => text.toLowerCase().replace(/[^\w -]/g, "").replaceAll(" ", "-"));
}

for (const page of pages) {
  test(`the links of ${page} lead to files and headings that exist`, () => {
    for (const [link, path = "", anchor] of read(page).matchAll(/\]\(([^)#\s]*)#?([^)]*)\)/g)) {
      if (/^[a-z]+:/.test(path)) continue;
      const target = new URL(path, new URL(`../../${page}`, import.meta.url));
      assert.ok(existsSync(target), `${link} points to a missing file`);
      if (anchor && target.href.endsWith(".md")) {
        assert.ok(anchorsOf(target).includes(anchor), `${link} points to a missing heading`);
      }
    }
  });

  test(`the files and folders that ${page} names exist`, () => {
    const folders = "core|features|internal|runtime|transports|tests|tools|bench|examples|docs";
    const paths = new RegExp(`\`((?:${folders})/[\\w./-]*)\``, "g");
    for (const [, path = ""] of read(page).matchAll(paths)) {
      assert.ok(existsSync(new URL(`../../${path}`, import.meta.url)), `${path} does not exist`);
    }
  });

  test(`the tasks that ${page} names exist`, () => {
    for (const [, name = ""] of read(page).matchAll(/\bdeno task ([a-z][\w:-]*)/g)) {
      assert.ok(name in tasks, `deno.json has no task '${name}'`);
    }
    for (const [, name = ""] of read(page).matchAll(/\bnpm run ([a-z][\w:-]*)/g)) {
      assert.ok(name in scripts, `package.json has no script '${name}'`);
    }
  });
}

/** Returns the cells of the table rows whose first cell is code. */
function rowsOf(page: string): [name: string, ...cells: string[]][] {
  return page.split("\n").filter((line) => line.startsWith("| `")).map((line) => {
    const [first = "", ...cells] = line.split("|").slice(1, -1).map((cell) => cell.trim());
    return [first, ...cells];
  });
}

test("docs/reference/errors.md lists every code, and no other", () => {
  const union = /export type ErrorCode =([^;]*);/.exec(read("core/errors.ts"))?.[1] ?? "";
  const codes = [...union.matchAll(/"(\w+)"/g)].map(([, code]) => `\`${code}\``);
  assert.ok(codes.length > 10, `only ${codes.length} codes were found`);
  const listed = rowsOf(read("docs/reference/errors.md")).map(([name]) => name);
  assert.deepEqual(listed.sort(), codes.sort());
});

test("docs/reference/errors.md has every exported error class in the row of its code", async () => {
  const entries: string[] = Object.values(JSON.parse(read("deno.json")).exports);
  const modules = await Promise.all(entries.map((entry) => import(`../../${entry}`)));
  const classes = new Set(
    modules.flatMap((module) => Object.entries(module))
      .filter(([, value]) => Object.prototype.isPrototypeOf.call(BabelQueueError, value as object))
      .map(([name]) => name),
  );
  assert.ok(classes.size > 10, `only ${classes.size} error classes were found`);
  const sources = [
    "core/errors.ts",
    "features/redrive/result.ts",
    "features/operations/filter/error.ts",
  ].map(read).join("");
  const codeOf = (name: string) =>
    name === "RateLimitError"
      ? new RateLimitError().code
      : new RegExp(`class ${name} [^]*?super\\(\\s*"(\\w+)"`).exec(sources)?.[1];
  const listed = rowsOf(read("docs/reference/errors.md")).flatMap(([code, names = ""]) =>
    names.match(/\w+/g)!.filter((name) => name !== "BabelQueueError").map((name) =>
      `${name} ${code}`
    )
  );
  assert.deepEqual(listed.sort(), [...classes].map((name) => `${name} \`${codeOf(name)}\``).sort());
});

test("docs/reference/events.md lists every type of event, and no other", () => {
  const members = read("runtime/api/events.ts").match(/(?<=readonly type: )"\w+"( \| "\w+")*/g) ??
    [];
  const types = members.join().match(/\w+/g)?.map((type) => `\`${type}\``);
  const [events = ""] = read("docs/reference/events.md").split("\n## Warnings\n");
  assert.deepEqual(rowsOf(events).map(([type]) => type).sort(), types?.sort());
});
