/**
 * The tables of `docs/benchmarks.md`: one row a case, one column a platform.
 *
 * @module
 */

/** The lowest value that meets a goal, or the highest; undefined when the case has no goal. */
export type Goal = number | { readonly atMost: number } | undefined;

const COLUMNS: readonly string[] = ["Case", "Deno", "Bun", "Node"];

/** Formats a figure with its goal. A figure that misses its goal is bold. */
export function cellOf(value: number, goal: Goal): string {
  const shown = value.toFixed(value >= 100 ? 0 : 2);
  if (goal === undefined) return shown;
  const [met, bound] = typeof goal === "number"
    ? [Number(shown) >= goal, `≥ ${goal}`]
    : [Number(shown) <= goal.atMost, `≤ ${goal.atMost}`];
  return `${met ? shown : `**${shown}**`} (${bound})`;
}

/**
 * Returns the page with one cell set, in the first table under the heading that names the bench. A new
 * case gets a new row.
 *
 * @throws {Error} when the page has no such table.
 */
export function withCell(
  page: string,
  bench: string,
  title: string,
  platform: string,
  cell: string,
): string {
  const sections = page.split(/^(?=## )/m);
  const at = sections.findIndex((section) => section.split("\n")[0]!.includes(`\`${bench}\``));
  const table = sections[at]?.match(/(^\|.*\n)+/m)?.[0] ?? "";
  const [head, , ...rows] = table.trimEnd().split("\n").map(cellsOf);
  if (head?.join() !== COLUMNS.join()) {
    throw new Error(
      `Cannot write '${title}': no heading names \`${bench}\` above a table of ${
        COLUMNS.join(", ")
      }`,
    );
  }
  if (!rows.some(([name]) => name === title)) rows.push([title, "", "", ""]);
  const column = COLUMNS.findIndex((name) => name.toLowerCase() === platform);
  const changed = rows.map((row) => row[0] === title ? row.with(column, cell) : row);
  return sections.with(at, sections[at]!.replace(table, () => tableOf(changed))).join("");
}

function cellsOf(line: string): string[] {
  return line.split("|").slice(1, -1).map((cell) => cell.trim());
}

/** Pads the cells as `deno fmt` does. */
function tableOf(rows: readonly (readonly string[])[]): string {
  const widths = COLUMNS.map((name, at) =>
    Math.max(name.length, ...rows.map((row) => row[at]!.length))
  );
  return [COLUMNS, widths.map((width) => "-".repeat(width)), ...rows]
    .map((row) => `| ${row.map((cell, at) => cell.padEnd(widths[at]!)).join(" | ")} |\n`)
    .join("");
}
