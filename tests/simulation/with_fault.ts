/**
 * Applies a _mutant_, a deliberate bug that the tests must detect, to a file's source code.
 *
 * A mutant names a symbol and the text to replace in it. The match compares tokens, so it ignores
 * line breaks, indentation, comments, quote style and trailing commas.
 *
 * @module
 */

/** A deliberate bug: an edit to one symbol of the runtime. */
export interface Mutant {
  /** Describes what the runtime does wrong with this edit. */
  readonly name: string;
  readonly file: string;
  /** The function, constant or class member to edit, such as `Worker.#pump`. */
  readonly symbol: string;
  /** The code to replace. It must occur exactly once in the symbol. */
  readonly text: string;
  /** The replacement code. */
  readonly instead: string;
}

/** A mutant that the simulation must detect. */
export interface SimulationMutant extends Mutant {
  /** A seed that has detected the mutant before. It is tried before a search from seed 1. */
  readonly seed?: number;
}

/** A mutant in a branch that depends on a transport's traits, such as its policy. */
export interface TraitMutant extends Mutant {
  /** The unit test file that must fail with this mutant. */
  readonly killedBy: string;
}

/** A token of source code. `from` is its start offset, and `to` its exclusive end. */
export interface Token {
  readonly text: string;
  readonly from: number;
  readonly to: number;
  /** The number of bracket pairs that enclose the token. */
  readonly depth: number;
}

/** Matches a comment, a string (group 1 is its quote), an escape, a word or another character. */
const TOKEN_PATTERN = /\/\/.*|\/\*[^]*?\*\/|(["'`])(?:\\.|(?!\1)[^\\])*\1|\\.|[\w$#]+|\S/g;
const OPENING_BRACKET = /^[([{]$/;
const CLOSING_BRACKET = /^[)\]}]$/;

/**
 * Returns `code` with the mutant applied.
 *
 * @throws {Error} If the symbol is missing, or the text does not occur exactly once in it.
 */
export function withFault(mutant: Mutant, code: string): string {
  const { from, to } = placeOfFault(mutant, code);
  return code.slice(0, from) + mutant.instead + code.slice(to);
}

/**
 * Returns the offsets of the code that a mutant replaces.
 *
 * @throws {Error} In the same cases as {@linkcode withFault}.
 */
export function placeOfFault(mutant: Mutant, code: string): { from: number; to: number } {
  const { name, file, symbol, text } = mutant;
  const createError = (why: string): Error => new Error(`Cannot make the fault '${name}': ${why}`);
  const tokens = tokensOfSymbol(code, symbol);
  if (tokens === undefined) throw createError(`${file} has no symbol ${symbol}`);
  const pattern = tokensOf(text);
  const starts = [...tokens.keys()].filter((index) =>
    pattern.every((token, offset) => tokens[index + offset]?.text === token.text)
  );
  if (starts.length !== 1) {
    throw createError(`its text stands ${starts.length} times in ${symbol} of ${file}, not once`);
  }
  const first = tokens[starts[0]!]!;
  const last = tokens[starts[0]! + pattern.length - 1]!;
  return { from: first.from, to: last.to };
}

/**
 * Returns the tokens of a symbol, from its name to the end of its declaration.
 *
 * @param symbol A name at the top level of the file, or a class and its member: `Worker.#pump`.
 * @returns The tokens, or undefined when the file has no such symbol.
 */
export function tokensOfSymbol(code: string, symbol: string): Token[] | undefined {
  const [name = "", member] = symbol.split(".");
  const outer = findDeclaration(tokensOf(code), name, 0, /^(class|function|\*|const)$/);
  if (outer === undefined || member === undefined) return outer;
  return findDeclaration(outer, member, 1, /^([{};]|static|async|readonly|override|get|set)$/);
}

/**
 * Finds the declaration of `name` at `depth`, whose preceding token matches `precededBy`. It ends
 * at the first `;` or `}` of that depth, unless the next token shows that the `}` closes a type.
 */
function findDeclaration(
  tokens: readonly Token[],
  name: string,
  depth: number,
  precededBy: RegExp,
): Token[] | undefined {
  const start = tokens.findIndex((token, index) =>
    token.text === name && token.depth === depth && precededBy.test(tokens[index - 1]?.text ?? "")
  );
  if (start < 0) return undefined;
  const end = tokens.findIndex((token, index) =>
    index > start && token.depth === depth &&
    (token.text === ";" || token.text === "}" && !/^[{>|=;]$/.test(tokens[index + 1]?.text ?? ""))
  );
  return tokens.slice(start, end + 1);
}

/** Tokenizes code, dropping comments and trailing commas. A string or template is one token. */
export function tokensOf(code: string): Token[] {
  const tokens: Token[] = [];
  let depth = 0;
  for (const { 0: rawText, 1: quote, index: from } of code.matchAll(TOKEN_PATTERN)) {
    if (/^\/[/*]/.test(rawText)) continue;
    if (CLOSING_BRACKET.test(rawText)) {
      depth--;
      if (tokens.at(-1)?.text === ",") tokens.pop();
    }
    const text = quote === undefined ? rawText : `"${rawText.slice(1, -1)}"`;
    tokens.push({ text, from, to: from + rawText.length, depth });
    if (OPENING_BRACKET.test(rawText)) depth++;
  }
  return tokens;
}
