/**
 * The chart of the README: one workload on every broker, from the table in `docs/benchmarks.md`.
 *
 * @module
 */

/** The title of the column that is drawn. Each of its cells is "Deno / Bun". */
const COLUMN = "50 handlers wait 5 ms";

/** A row of the table: how many times as fast as the usual client this library is. */
export interface Headline {
  readonly broker: string;
  readonly beside: string;
  readonly deno: number;
  readonly bun: number;
}

/** Reads the headlines from the text of `docs/benchmarks.md`. */
export function headlinesOf(page: string): Headline[] {
  const table = page.split("\n\n").find((block) => block.includes(`| ${COLUMN} `));
  if (table === undefined) throw new Error(`Cannot draw the chart: no column '${COLUMN}'`);
  const [titles = [], , ...rows] = table.trim().split("\n").map(cellsOf);
  return rows.map((cells) => {
    const [broker = "", beside = ""] = cells;
    const [deno, bun] = cells[titles.indexOf(COLUMN)]?.split("/").map(Number) ?? [];
    if (!deno || !bun) throw new Error(`Cannot draw '${broker}': its cell lacks a figure`);
    return { broker, beside, deno, bun };
  });
}

function cellsOf(line: string): string[] {
  return line.split("|").slice(1).map((cell) => cell.trim());
}

/** The image of the README, whose text has the figures. */
export function imageOf(headlines: readonly Headline[]): string {
  const texts = headlines.map(({ broker, beside, deno, bun }) =>
    `${broker}, beside ${beside}: ${times(deno)} on Deno, ${times(bun)} on Bun`
  );
  return `![${texts.join("; ")}](docs/headlines.svg)`;
}

/** In pixels: the corner where the bars begin, the height of a broker, and the longest bar. */
const [LEFT, TOP, ROW, LONGEST] = [200, 46, 42, 420];
const [DENO, BUN, GREY] = ["#2f81f7", "#d29922", "#59636e"];

/** Draws two bars for each broker, from zero, and a line at the speed of the usual client. */
export function chartOf(headlines: readonly Headline[]): string {
  const scale = LONGEST / Math.max(1, ...headlines.flatMap(({ deno, bun }) => [deno, bun]));
  const even = LEFT + Math.round(scale);
  const bottom = TOP + ROW * headlines.length;
  const bar = (ratio: number, y: number, fill: string): string => {
    const length = Math.round(ratio * scale);
    return box(LEFT, y, length, fill) +
      text(Math.max(even, LEFT + length) + 6, y + 11, times(ratio));
  };
  const rows = headlines.map(({ broker, beside, deno, bun }, at) => {
    const y = TOP + ROW * at;
    return text(12, y + 12, broker, ` font-size="14"`) +
      text(12, y + 28, `beside ${beside}`, ` fill="${GREY}"`) +
      bar(deno, y, DENO) + bar(bun, y + 16, BUN);
  });
  const size = `width="700" height="${bottom + 24}"`;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" ${size} font-family="system-ui, sans-serif" font-size="12" fill="#1f2328">`,
    `<rect width="100%" height="100%" rx="6" fill="#f6f8fa"/>`,
    text(12, 25, `${COLUMN}, with the broker 2 ms away`, ` font-size="14" font-weight="600"`),
    box(560, 13, 14, DENO) + text(580, 25, "Deno") + box(628, 13, 14, BUN) + text(648, 25, "Bun"),
    ...rows,
    `<path d="M${even} ${TOP - 6}V${bottom - 4}" stroke="${GREY}"/>`,
    text(even, bottom + 12, "as fast as the usual client", ` text-anchor="middle"`),
    "</svg>\n",
  ].join("\n");
}

function box(x: number, y: number, width: number, fill: string): string {
  return `<rect x="${x}" y="${y}" width="${width}" height="14" fill="${fill}"/>`;
}

function text(x: number, y: number, content: string, attributes: string = ""): string {
  return `<text x="${x}" y="${y}"${attributes}>${content}</text>`;
}

function times(ratio: number): string {
  return `${ratio.toFixed(2)} ×`;
}
