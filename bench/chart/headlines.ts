/**
 * The five headline figures of the README, and their chart. Both come from the tables of `docs/contributing/benchmarks.md`.
 *
 * @module
 */

/** The label of each headline, and the title of its row. */
const ROWS: readonly (readonly [label: string, title: string])[] = [
  ["Redis, 1 handler, beside BullMQ", "legacy, 1 handler, 2 ms away / BullMQ, 0.3 KB"],
  ["Redis, 50 handlers, beside BullMQ", "legacy, 50 handlers, 2 ms away / BullMQ, 0.3 KB"],
  ["RabbitMQ, 50 handlers, beside amqplib", "worker, 50 handlers, 2 ms away / amqplib"],
  ["Kafka, 50 handlers, beside kafkajs", "worker, empty handlers / kafkajs eachMessage, 2 ms away"],
  [
    "SQS, 50 handlers, beside loops on the SDK",
    "worker, 50 handlers, 2 ms away / SDK loops of ten",
  ],
];

/** A headline: how many times as fast this library is, on Deno. */
export interface Headline {
  readonly label: string;
  readonly ratio: number;
}

/** Reads the headlines from the text of `docs/contributing/benchmarks.md`. */
export function headlinesOf(page: string): Headline[] {
  const rows = page.split("\n").map((line) => line.split("|").map((cell) => cell.trim()));
  return ROWS.map(([label, title]) => {
    const cells = rows.find((row) => row.includes(title));
    const ratio = Number(cells?.[cells.indexOf(title) + 1]);
    if (!(ratio > 0)) throw new Error(`Cannot draw '${label}': no figure in a row '${title}'`);
    return { label, ratio };
  });
}

/** The image of the README, whose text has the figures. */
export function imageOf(headlines: readonly Headline[]): string {
  return `![${
    headlines.map(({ label, ratio }) => `${label}: ${times(ratio)}`).join("; ")
  }](docs/headlines.svg)`;
}

const ROW = 28;
/** The position of "as fast", and the length of a doubling. */
const [AXIS, DOUBLING] = [340, 45];

/** Draws bars on a logarithmic scale: to the right for faster, to the left for slower. */
export function chartOf(headlines: readonly Headline[]): string {
  const height = ROW * headlines.length + 12;
  const bars = headlines.map(({ label, ratio }, at) => {
    const length = Math.round(Math.log2(ratio) * DOUBLING);
    const y = 8 + ROW * at;
    const fill = ratio >= 1 ? "#2f81f7" : "#d29922";
    return `<text x="12" y="${y + 15}">${label}</text>` +
      `<rect x="${AXIS + Math.min(0, length)}" y="${y + 2}" width="${
        Math.abs(length)
      }" height="18" fill="${fill}"/>` +
      `<text x="${AXIS + Math.max(0, length) + 6}" y="${y + 15}" font-weight="600">${
        times(ratio)
      }</text>`;
  });
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" width="700" height="${
      height + 22
    }" font-family="system-ui, sans-serif" font-size="14" fill="#1f2328">`,
    `<rect width="100%" height="100%" rx="6" fill="#f6f8fa"/>`,
    ...bars,
    `<path d="M${AXIS} 6V${height}" stroke="#59636e"/>`,
    `<text x="${AXIS}" y="${
      height + 14
    }" text-anchor="middle" font-size="12">as fast (logarithmic scale)</text>`,
    "</svg>\n",
  ].join("\n");
}

function times(ratio: number): string {
  return `${ratio.toPrecision(2)} ×`;
}
