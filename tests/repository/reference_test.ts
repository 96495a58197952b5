/**
 * Compares the tables in `docs/reference/client.md` with the declarations in the source, mostly in
 * `runtime/api/`. `client_defaults_test.ts` compares their `@default` tags with what the client
 * does.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { BabelQueue } from "@bq/core";
import { filesIn } from "../../tools/files.ts";
import { root } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

type Defaults = Record<string, string>;

const read = (path: string): string => readFileSync(root + path, "utf8");
const sections = read("docs/reference/client.md").split(/^#+ /m);
const source = [
  ...filesIn("runtime/api", ".ts"),
  ...filesIn("core", ".ts"),
  "transports/kit/transport.ts",
].map(read).join("");

const sectionOf = (heading: string): string =>
  sections.find((text) => text.startsWith(`${heading}\n`))!;
const namesIn = (text: string): string[] => text.match(/(?<=`)\w+/g) ?? [];

/** Maps each name in a section's table to its second column, which for an option is the default. */
function listed(heading: string): Defaults {
  const rows = [...sectionOf(heading).matchAll(/^\| (`.*?) +\| (.*?) +\|/gm)];
  return Object.fromEntries(
    rows.flatMap(([, names, value]) =>
      namesIn(names!).map((name) => [name, value!.replaceAll("`", "")])
    ),
  );
}

/** Returns the fields of a type with their defaults, including those that it inherits or picks. */
function declared(type: string): Defaults {
  const [, head, body = ""] = new RegExp(
    `^export (?:interface|type) ${type} (.*?)\\{(?:\\}|([^]*?)^\\})`,
    "m",
  ).exec(source)!;
  const parents = head!.match(/\b\w+Options/g) ?? [];
  const inherited = parents.flatMap((parent) => Object.entries(declared(parent)))
    .filter(([name]) => !head!.includes("Pick<") || head!.includes(`"${name}"`));
  const own = [...body.matchAll(/([^]*?)^ {2}readonly (\w+)(\?)?:/gm)].map(
    ([, comment, name, optional]) => {
      const value = optional ? /@default \{(.*)\}/.exec(comment!)?.[1] : "required";
      return [name, value === "undefined" ? "not set" : value];
    },
  );
  return Object.fromEntries([...inherited, ...own]);
}

/** In `run` and `consume`, the flow options default to the client's values. */
const flow = Object.fromEntries(
  Object.keys(declared("FlowOptions")).map((name) => [name, "the client's"]),
);
const TABLES: Record<string, Defaults> = {
  "Client options": {
    ...declared("BabelQueueOptions"),
    retry: "see [retry](#retry)",
    limits: "see [limits](#limits)",
  },
  retry: declared("RetryOptions"),
  deadLetter: declared("DeadLetterQueueOptions"),
  concurrency: declared("ConcurrencyOptions"),
  "concurrency.shared": declared("SharedCaps"),
  rateLimit: declared("RateLimitOptions"),
  circuitBreaker: declared("CircuitBreakerOptions"),
  limits: declared("BodyLimits"),
  publish: declared("PublishOptions"),
  publishMany: declared("SendOptions"),
  handle: declared("HandleOptions"),
  run: { ...declared("RunOptions"), ...flow },
  consume: { ...declared("ConsumeOptions"), ...flow },
  schedule: declared("ScheduleOptions"),
  size: declared("SizeOptions"),
  peek: declared("PeekOptions"),
};

for (const [heading, expected] of Object.entries(TABLES)) {
  test(`the reference has every option and default under "${heading}"`, () => {
    assert.deepEqual(listed(heading), expected);
  });
}

test("the reference has the options of handleBatch()", () => {
  assert.deepEqual(
    { ...listed("handle"), ...listed("handleBatch") },
    declared("HandleBatchOptions"),
  );
});

test("the reference has the options of publishRaw()", () => {
  assert.deepEqual(
    namesIn(sectionOf("publishRaw")).sort(),
    Object.keys(declared("PublishRawOptions")).sort(),
  );
});

test("the reference has every method of the client", () => {
  const methods = Object.getOwnPropertyNames(BabelQueue.prototype).filter((name) =>
    name !== "constructor"
  );
  assert.deepEqual(Object.keys(listed("Methods")).sort(), methods.sort());
});

test("the reference has every field of health()", () => {
  assert.deepEqual(Object.keys(listed("health")).sort(), Object.keys(declared("Health")).sort());
  assert.deepEqual(
    Object.keys(listed("Health of a queue")).sort(),
    Object.keys(declared("QueueHealth")).sort(),
  );
});
