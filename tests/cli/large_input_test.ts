/**
 * Input past the limits is refused before it fills a small heap.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { redrivenBody } from "../features/operations/records.ts";
import { child, test } from "../fixtures/harness.ts";
import { folderWith } from "./command.ts";

const CONFIG = `import { memory } from "${import.meta.resolve("@bq/core")}";
export default { transport: memory() };`;
const values = (between: string) => `[${`{},${between}`.repeat(6_000_000)}{}]`;
const FILES: Record<string, () => string> = {
  "one line": () => `{"data":${values("")}}`,
  "many lines": () => `{"data":${values("\n")}}`,
  "nested arrays": () => `[${values("")}]`,
  "arrays that never close": () => `{"data":${`${"[".repeat(100)}\n`.repeat(60_000)}`,
  "one string": () => `{"data":"${"0123456789".repeat(30_000_000)}"}`,
};

for (const [name, text] of Object.entries(FILES)) {
  test(`import and publish refuse too much data in ${name}`, async () => {
    const folder = folderWith({ "big.json": text(), "bq.config.js": CONFIG });
    const bq = [
      "run",
      "-A",
      "--v8-flags=--max-old-space-size=256",
      "cli/bin.ts",
      `--config=${folder}/bq.config.js`,
    ];
    for (
      const command of [["import", `${folder}/big.json`, "-y"], [
        "publish",
        "urn:babel:a:b",
        `@${folder}/big.json`,
      ]]
    ) {
      const { code, stderr } = await child("deno", [...bq, ...command]);
      assert.match(stderr, name === "one string" ? /limits\.maxBytes/ : /limits\.maxValues/);
      assert.equal(code, 1);
    }
    rmSync(folder, { recursive: true });
  });
}

for (
  const [start, outcome] of [["x", /Imported 1 of 1/], [
    "€",
    /line 1: .* too large for this process's heap/,
  ]] as const
) {
  test(`import of 60 MB that begin with ${start} does not run out of a small heap`, async () => {
    const body = redrivenBody("a", { data: `{"s":"${start}${"x".repeat(60_000_000)}"}` });
    const folder = folderWith({ "big.json": body, "bq.config.js": CONFIG });
    const { code, stdout, stderr } = await child("deno", [
      ...["run", "-A", "--v8-flags=--max-old-space-size=256", "cli/bin.ts"],
      ...[`--config=${folder}/bq.config.js`, "import", `${folder}/big.json`, "-y"],
    ]).finally(() => rmSync(folder, { recursive: true }));
    assert.match(stdout + stderr, outcome);
    assert.equal(code, start === "x" ? 0 : 1);
  });
}
