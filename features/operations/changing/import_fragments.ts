/**
 * Tracks export lines that were cut off by an interrupted write. A drop can save each message as an
 * export line before removing it. If it is interrupted in mid-line, the message stays and the next
 * run writes the whole line, so a _fragment_ that a later line repeats in full is harmless.
 *
 * @module
 */

/** The fragments of one reading of the input. */
export class Fragments {
  /** The text of each fragment that no later line has repeated in full, by line number. */
  readonly #unrepeated = new Map<number, string>();
  #lastLineNumber = 0;
  #isInputComplete = false;

  get count(): number {
    return this.#unrepeated.size;
  }

  /**
   * The first unrepeated fragment before the last line. No interrupted write explains it, so the
   * file is damaged. Undefined if `max` stopped the reading, because a later line may repeat it.
   */
  get damaged(): { readonly lineNumber: number; readonly text: string } | undefined {
    const [first] = this.#unrepeated;
    if (first === undefined || !this.#isInputComplete) return undefined;
    const [lineNumber, text] = first;
    return lineNumber < this.#lastLineNumber ? { lineNumber, text } : undefined;
  }

  /** Call it with each line that is not blank, before any `add` of that line. */
  noteLine(lineNumber: number, text: string): void {
    this.#lastLineNumber = lineNumber;
    for (const [earlierLine, prefix] of this.#unrepeated) {
      if (text.startsWith(prefix)) this.#unrepeated.delete(earlierLine);
    }
  }

  add(lineNumber: number, text: string): void {
    this.#unrepeated.set(lineNumber, text);
  }

  noteEndOfInput(): void {
    this.#isInputComplete = true;
  }
}
