/**
 * Builds the README's bar chart from a table in `docs/benchmarks.md`. For one workload, it shows
 * this library's speed on each broker, relative to the client that is usually used for that broker.
 *
 * @module
 */

/** The heading of the charted column. Each cell holds two ratios, in the form "Deno / Bun". */
const HEADING = "50 handlers wait 5 ms";

/** One broker's row. `deno` and `bun` are speed ratios: 2 is twice as fast as the other client. */
export interface Headline {
  readonly broker: string;
  /** The name of the client that this library is compared with. */
  readonly comparedWith: string;
  readonly deno: number;
  readonly bun: number;
}

/** Parses the text of `docs/benchmarks.md`, and returns the rows of the charted table. */
export function parseHeadlines(markdown: string): Headline[] {
  const table = markdown.split("\n\n").find((block) => block.includes(`| ${HEADING} `));
  if (table === undefined) throw new Error(`Cannot draw the chart: no column '${HEADING}'`);
  // The skipped second line is the table's `| --- |` separator.
  const [headings = [], , ...rows] = table.trim().split("\n").map(splitCells);
  return rows.map((cells) => {
    const [broker = "", beside = ""] = cells;
    const [deno, bun] = cells[headings.indexOf(HEADING)]?.split("/").map(Number) ?? [];
    if (!deno || !bun) throw new Error(`Cannot draw '${broker}': its cell lacks a figure`);
    return { broker, comparedWith: beside, deno, bun };
  });
}

function splitCells(line: string): string[] {
  return line.split("|").slice(1).map((cell) => cell.trim());
}

/** Returns the Markdown that embeds the chart, with the figures as its alt text. */
export function renderImageLink(headlines: readonly Headline[]): string {
  const descriptions = headlines.map(({ broker, comparedWith: beside, deno, bun }) =>
    `${broker}, beside ${beside}: ${formatRatio(deno)} on Deno, ${formatRatio(bun)} on Bun`
  );
  return `![${descriptions.join("; ")}](docs/headlines.svg)`;
}

/** In pixels. Every bar starts at `BAR_LEFT`, and the first row at `FIRST_ROW_TOP`. */
const [BAR_LEFT, FIRST_ROW_TOP, ROW_HEIGHT, MAX_BAR_WIDTH] = [200, 46, 42, 420];
const [DENO_COLOR, BUN_COLOR, GREY] = ["#2f81f7", "#d29922", "#59636e"];

/** Returns the SVG: two bars per broker, starting at zero, and a vertical line at a ratio of 1. */
export function renderChart(headlines: readonly Headline[]): string {
  const unitWidth = MAX_BAR_WIDTH /
    Math.max(1, ...headlines.flatMap(({ deno, bun }) => [deno, bun]));
  const baselineX = BAR_LEFT + Math.round(unitWidth);
  const bottom = FIRST_ROW_TOP + ROW_HEIGHT * headlines.length;
  const drawBar = (ratio: number, y: number, fill: string): string => {
    const width = Math.round(ratio * unitWidth);
    return drawBox(BAR_LEFT, y, width, fill) +
      drawText(Math.max(baselineX, BAR_LEFT + width) + 6, y + 11, formatRatio(ratio));
  };
  const rows = headlines.map(({ broker, comparedWith: beside, deno, bun }, index) => {
    const y = FIRST_ROW_TOP + ROW_HEIGHT * index;
    return drawText(12, y + 12, broker, ` font-size="14"`) +
      drawText(12, y + 28, `beside ${beside}`, ` fill="${GREY}"`) +
      drawBar(deno, y, DENO_COLOR) + drawBar(bun, y + 16, BUN_COLOR);
  });
  const sizeAttributes = `width="700" height="${bottom + 24}"`;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" ${sizeAttributes} font-family="system-ui, sans-serif" font-size="12" fill="#1f2328">`,
    `<rect width="100%" height="100%" rx="6" fill="#f6f8fa"/>`,
    drawText(12, 25, `${HEADING}, with the broker 2 ms away`, ` font-size="14" font-weight="600"`),
    drawBox(560, 13, 14, DENO_COLOR) + drawText(580, 25, "Deno") + drawBox(628, 13, 14, BUN_COLOR) +
    drawText(648, 25, "Bun"),
    ...rows,
    `<path d="M${baselineX} ${FIRST_ROW_TOP - 6}V${bottom - 4}" stroke="${GREY}"/>`,
    drawText(baselineX, bottom + 12, "as fast as the usual client", ` text-anchor="middle"`),
    "</svg>\n",
  ].join("\n");
}

function drawBox(x: number, y: number, width: number, fill: string): string {
  return `<rect x="${x}" y="${y}" width="${width}" height="14" fill="${fill}"/>`;
}

function drawText(x: number, y: number, content: string, attributes: string = ""): string {
  return `<text x="${x}" y="${y}"${attributes}>${content}</text>`;
}

function formatRatio(ratio: number): string {
  return `${ratio.toFixed(2)} ×`;
}
