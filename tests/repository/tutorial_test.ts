/**
 * Follows `docs/getting-started/tutorial.md` on a real Redis.
 *
 * A _step_ is a sample or a `text` block. A sample is saved under the file name in its first line.
 * A `text` block is the expected output of the file named in the paragraph above it. After "Run",
 * that file runs to completion. After "Start", it runs until Ctrl-C.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { root } from "../../tools/shell.ts";
import { absentRedis, startRedis } from "../fixtures/brokers/mod.ts";
import {
  absentPlatforms,
  environment,
  eventually,
  type Platform,
  platformPath,
  test,
  testedPlatforms,
} from "../fixtures/harness.ts";
import { absentPython, python } from "../fixtures/interop/python.ts";

const page = readFileSync(`${root}docs/getting-started/tutorial.md`, "utf8");
const SAMPLE = /^```(?:ts ignore|python)\n(?:\/\/|#) (?<saveAs>\S+)\n(?<code>[^]*?)^```/;
const RUN = /^(?<verb>Run|Start) `(?<file>\S+)`.*\n\n```text\n(?<output>[^]*?)\n```/;
const steps = [...page.matchAll(new RegExp(`${SAMPLE.source}|${RUN.source}`, "gm"))].map((
  { groups },
) => groups!);

/**
 * Returns the page's command for a file. On Deno, it limits the network to loopback, and skips the
 * type check, because all samples are type-checked separately.
 */
function commandOf(platform: Platform, file: string): string[] {
  if (file.endsWith(".py")) return ["python3", file];
  const example = file.endsWith(".test.ts") ? file : "worker.ts";
  const [, flags] = new RegExp(`\\| \`${platform.replace(/\d+/, "")} ([^\`]*)${example}\``).exec(
    page,
  )!;
  const args = flags!.replace("--allow-net", "$&=127.0.0.1").split(" ").filter(Boolean);
  return [platformPath(platform)!, ...args, ...platform === "deno" ? ["--no-check"] : [], file];
}

/** Asserts that a program prints the lines, and exits without an error. */
async function assertPrints(
  [program, ...args]: string[],
  cwd: string,
  lines: string,
  shouldInterrupt: boolean,
): Promise<void> {
  const inherited = ["PATH", "HOME", "DENO_DIR", "XDG_CACHE_HOME"].map((
    name,
  ) => [name, environment(name)]);
  const env = {
    ...Object.fromEntries(inherited.filter(([, value]) => value !== undefined)),
    ...program === "python3" && { PYTHONPATH: await python(), PYTHONDONTWRITEBYTECODE: "1" },
    NO_COLOR: "1",
  };
  const subprocess = spawn(program!, args, { cwd, env, stdio: ["ignore", "pipe", "pipe"] });
  let stdout = "";
  let stderr = "";
  let hasExited = false;
  subprocess.stdout.setEncoding("utf8").on("data", (text) => stdout += text);
  subprocess.stderr.setEncoding("utf8").on("data", (text) => stderr += text);
  // The page omits the worker's own log lines.
  const hasPrinted = (): boolean => stdout.replace(/^BabelQueue .*\n/gm, "").includes(lines);
  const closed = new Promise((resolve) => subprocess.on("close", resolve)).then(() =>
    hasExited = true
  );
  try {
    await eventually(() => hasExited || hasPrinted(), { timeoutMs: 60_000 });
    // After `subprocess.kill`, Deno reports the signal in place of the exit code.
    if (shouldInterrupt && !hasExited) Deno.kill(subprocess.pid!, "SIGINT");
    await eventually(() => hasExited);
    assert.ok(hasPrinted(), `the output was:\n${stdout}`);
    assert.equal(subprocess.exitCode, 0);
  } catch (cause) {
    throw new Error(
      `${args.at(-1)} should print\n${lines}\nand exit. It printed\n${stdout}${stderr}`,
      { cause },
    );
  } finally {
    if (!hasExited) subprocess.kill("SIGKILL");
    await closed;
  }
}

test("every sample and every output of the tutorial is parsed as a step", () => {
  assert.equal(steps.length, page.match(/^```(ts|python|text)/gm)!.length);
});

const absent = await absentRedis({ own: true }) || await absentPython();

for (const platform of testedPlatforms(["deno", "bun", "node"])) {
  test(`the tutorial's programs print their documented output on ${platform}`, async () => {
    // `test.exclude` in `deno.json` lets `deno test` see this folder.
    mkdirSync(`${root}.out/tutorial`, { recursive: true });
    const folder = mkdtempSync(`${root}.out/tutorial/shop-`);
    const redis = await startRedis({ own: true });
    try {
      if (platform !== "deno") {
        writeFileSync(`${folder}/package.json`, /save `(.*)` as `package.json`/.exec(page)![1]!);
      }
      for (const { saveAs, code, verb, file, output } of steps) {
        if (code === undefined) {
          await assertPrints(commandOf(platform, file!), folder, output!, verb === "Start");
          continue;
        }
        const source = platform === "deno"
          ? code
          : code.replace(/"\S+"; \/\/ on Bun and Node: /, "");
        writeFileSync(`${folder}/${saveAs}`, source.replace(/redis:\/\/[^"]+/g, redis.url));
      }
    } finally {
      await redis.stop();
      rmSync(folder, { recursive: true });
    }
  }, { ignore: absent || absentPlatforms(platform), timeoutMs: 300_000 });
}
