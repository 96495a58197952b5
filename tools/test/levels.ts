/**
 * Parses the tags in a test file's module comment, which decide when and where the file runs.
 *
 * - `@level unit`, `quick`, `short` or `long`: the lowest level that runs the file. `live` needs a
 *   cloud service, and runs only on request.
 * - `@portable short` or `long`: the file also runs on Bun and Node from that level up. Here
 *   `short` includes the quick run.
 * - `@portable smoke`: a transport suite. Bun and Node run eight smoke cases in the short run,
 *   and all cases in the long run.
 * - `@browser`: the file runs only on Node, because Playwright, or an install outside the checkout,
 *   needs every permission on Deno.
 * - `@slow`: the file takes minutes, so it starts first.
 *
 * @module
 */

/**
 * The smallest run that includes a file: `unit` (`deno test`), `quick` (`npm test`), `short`
 * (`npm test -- --short`) or `long` (`npm run test:all`). Each of these includes the ones before
 * it. `live` needs a cloud service, and runs only on request.
 */
export type Level = "unit" | "quick" | "short" | "long" | "live";

/** The tags of one test file. */
export interface Tags {
  /** `@level`: the only required tag. */
  readonly level: Level;
  /**
   * `@portable`: the smallest run in which the file also runs on Bun and Node. For this tag, the
   * quick run counts as `short`. `smoke` marks a transport suite: Bun and Node run a few of its
   * cases in the short run, and all of them in the long run.
   */
  readonly portable: "short" | "smoke" | "long" | undefined;
  /**
   * `@browser`: the file runs only on Node, because on Deno, Playwright or an install outside the
   * checkout needs every permission.
   */
  readonly browser: boolean;
  /** `@slow`: the file takes minutes, so it is started first. */
  readonly slow: boolean;
}

/** The values that each tag allows. `""` means that the tag takes no value. */
const ALLOWED_VALUES: ReadonlyMap<string, readonly string[]> = new Map([
  ["module", [""]],
  ["level", ["unit", "quick", "short", "long", "live"]],
  ["portable", ["short", "smoke", "long"]],
  ["browser", [""]],
  ["slow", [""]],
]);

/**
 * Reads the tags of a test file.
 *
 * @throws {Error} If the file has no `@level`, or has an unknown tag or value.
 */
export function readTags(file: string, source: string): Tags {
  const comment = source.slice(0, source.indexOf("*/"));
  const tags = new Map<string, string>();
  for (const [, name = "", value = ""] of comment.matchAll(/^ \* @(\w+) *(.*)$/gm)) {
    if (!ALLOWED_VALUES.get(name)?.includes(value)) {
      throw new Error(`Cannot run '${file}': '${`@${name} ${value}`.trim()}' is not a known tag`);
    }
    tags.set(name, value);
  }
  if (!tags.has("level")) {
    throw new Error(
      `Cannot run '${file}': its module comment needs '@level' with unit, quick, short or long`,
    );
  }
  return {
    level: tags.get("level") as Level,
    portable: tags.get("portable") as Tags["portable"],
    browser: tags.has("browser"),
    slow: tags.has("slow"),
  };
}
