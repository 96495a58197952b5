/**
 * Builds the README's bar chart from a table in `docs/benchmarks.md`. For one workload, it shows
 * this library's speed on each broker, relative to the client that is usually used for that broker.
 *
 * @module
 */

/** The heading of the charted column. Each cell holds two ratios, in the form "Deno / Bun". */
const COLUMN = "50 handlers wait 5 ms";

/** One broker's row. `deno` and `bun` are speed ratios: 2 is twice as fast as the other client. */
export interface Headline {
  readonly broker: string;
  /** The name of the client that this library is compared with. */
  readonly beside: string;
  readonly deno: number;
  readonly bun: number;
}

/** Parses the table's rows out of the text of `docs/benchmarks.md`. */
export function headlinesOf(page: string): Headline[] {
  const table = page.split("\n\n").find((block) => block.includes(`| ${COLUMN} `));
  if (table === undefined) throw new Error(`Cannot draw the chart: no column '${COLUMN}'`);
  const [headings = [], , ...rows] = table.trim().split("\n").map(splitCells);
  return rows.map((cells) => {
    const [broker = "", beside = ""] = cells;
    const [deno, bun] = cells[headings.indexOf(COLUMN)]?.split("/").map(Number) ?? [];
    if (!deno || !bun) throw new Error(`Cannot draw '${broker}': its cell lacks a figure`);
    return { broker, beside, deno, bun };
  });
}

function splitCells(line: string): string[] {
  return line.split("|").slice(1).map((cell) => cell.trim());
}

/** Returns the Markdown that embeds the chart, with the figures as its alt text. */
export function imageOf(headlines: readonly Headline[]): string {
  const texts = headlines.map(({ broker, beside, deno, bun }) =>
    `${broker}, beside ${beside}: ${formatRatio(deno)} on Deno, ${formatRatio(bun)} on Bun`
  );
  return `![${texts.join("; ")}](docs/headlines.svg)`;
}

/** In pixels. `LEFT` and `TOP` are the position of the first bar. */
const [LEFT, TOP, ROW_HEIGHT, MAX_BAR_WIDTH] = [200, 46, 42, 420];
const [DENO, BUN, GREY] = ["#2f81f7", "#d29922", "#59636e"];

/** Returns the SVG: two bars per broker, starting at zero, and a vertical line at a ratio of 1. */
export function chartOf(headlines: readonly Headline[]): string {
  const scale = MAX_BAR_WIDTH / Math.max(1, ...headlines.flatMap(({ deno, bun }) => [deno, bun]));
  const baselineX = LEFT + Math.round(scale);
  const bottom = TOP + ROW_HEIGHT * headlines.length;
  const bar = (ratio: number, y: number, fill: string): string => {
    const length = Math.round(ratio * scale);
    return box(LEFT, y, length, fill) +
      text(Math.max(baselineX, LEFT + length) + 6, y + 11, formatRatio(ratio));
  };
  const rows = headlines.map(({ broker, beside, deno, bun }, index) => {
    const y = TOP + ROW_HEIGHT * index;
    return text(12, y + 12, broker, ` font-size="14"`) +
      text(12, y + 28, `beside ${beside}`, ` fill="${GREY}"`) +
      bar(deno, y, DENO) + bar(bun, y + 16, BUN);
  });
  const size = `width="700" height="${bottom + 24}"`;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" ${size} font-family="system-ui, sans-serif" font-size="12" fill="#1f2328">`,
    `<rect width="100%" height="100%" rx="6" fill="#f6f8fa"/>`,
    text(12, 25, `${COLUMN}, with the broker 2 ms away`, ` font-size="14" font-weight="600"`),
    box(560, 13, 14, DENO) + text(580, 25, "Deno") + box(628, 13, 14, BUN) +
    text(648, 25, "Bun"),
    ...rows,
    `<path d="M${baselineX} ${TOP - 6}V${bottom - 4}" stroke="${GREY}"/>`,
    text(baselineX, bottom + 12, "as fast as the usual client", ` text-anchor="middle"`),
    "</svg>\n",
  ].join("\n");
}

function box(x: number, y: number, width: number, fill: string): string {
  return `<rect x="${x}" y="${y}" width="${width}" height="14" fill="${fill}"/>`;
}

function text(x: number, y: number, content: string, attributes: string = ""): string {
  return `<text x="${x}" y="${y}"${attributes}>${content}</text>`;
}

function formatRatio(ratio: number): string {
  return `${ratio.toFixed(2)} ×`;
}
