/**
 * Masks a secret that an error prints after its name, as in `{ password: 'x' }`, `"token":"x"` or
 * `Authorization: Bearer x`. The same place often holds a reason, as in `password: Required`, which
 * stays visible. It also masks secrets in command lines, XML and cookies, and those that have a
 * well-known prefix.
 *
 * The text may be a _cause_: an error that grouping has cut off with `…`, and in which it has
 * replaced most words that contain a digit with `<id>` or `<n>`. Backslashes and lookaheads have
 * bounds, so that the patterns take linear time.
 *
 * @module
 */

/** The end of a secret's name. */
const NAME =
  /pass(?:word|wd|phrase)|\bpass|pwd|secret|token|authorization|(?:api|access|secret|private)[-_]?key/;
/** The name's closing quote or bracket, if any, and `:`, `=` or `=>`. */
const SEPARATOR = /(?:\\{0,15}["'])?\]?\s*(?::|=>|=(?!>))\s*/;
/** A character of a value without quotes. */
const BARE = /[^\s"'`,;\\]/;

/**
 * A quoted value without a space. The second group captures its quote, with the backslashes that it
 * has inside another string. `<id>` may have been a name such as `S3_SECRET`, and `b` is the prefix
 * of Python's bytes. An empty value, or one that is only a placeholder, stays visible. The value
 * ends before the same quote without a further backslash, or at the end of the text.
 */
const QUOTED =
  pattern`((?:${NAME}|<id>)${SEPARATOR}b?(\\{0,15}["'\`]))(?!\2|<\w+>\2)\S+?(?=(?<!\\)\2|…?$)`;

/**
 * Looks ahead for a digit and for a letter in a value without quotes. A placeholder counts as a
 * digit, but not as a letter, so the lookbehind excludes the letters of `<id>` and `<n>`.
 */
const HAS_LETTER_AND_DIGIT =
  pattern`(?=${BARE}{0,200}?(?:\d|<id>|<n>))(?=${BARE}{0,200}?(?<!<|<i(?=d>))[a-z])`;
/**
 * A value without quotes that has a letter and a digit. Closing brackets at its end stay visible.
 * The form `name=value` is excluded, because `secrets.ts` masks that whatever the value is.
 */
const UNQUOTED =
  pattern`((?:${NAME})(?!=[^\s>])${SEPARATOR})${HAS_LETTER_AND_DIGIT}${BARE}*(?![)}\]])${BARE}`;

/** The start of an `Authorization` value. */
const HEADER = pattern`authorization${SEPARATOR}(?:\\{0,15}["'\`])?`;
/** The only word after a common scheme. */
const AFTER_SCHEME = pattern`(${HEADER}(?:Bearer|Basic|Token) +)${BARE}+(?!${BARE}| +[a-z])`;
/** The first or second word, if it is too long or has too many kinds of characters for prose. */
const CREDENTIAL =
  pattern`(${HEADER}(?:[\w-]{1,32} +)??)(?=${BARE}{8})(?![a-z]{1,15}[.:)]?(?!${BARE}))${BARE}+`;

/** A word that starts a reason or an explanation, and so is not taken for a secret. */
const PROSE = new RegExp(
  `(?:${
    [
      "required|requires|invalid|missing|empty|blank|expired|incorrect|wrong|mismatch|weak|unset",
      "null|nil|none|undefined|true|false|yes|no|not|string|value|option|flag|argument|too",
      "is|was|must|should|cannot|can|and|or|to|for|with|needs|expected|unknown|failed|denied",
      "short|mandatory|bad|rejected|connection|authentication|access ?denied|notfound",
      "parameter|provided|given|instead|in|(?:min|max)length",
      "timeout|unauthorized|forbidden|econn[a-z]+|etimedout|[a-z]{0,40}(?:error|exception)",
    ].join("|")
  })(?![\\w-])`,
);

/** A password's name, unless it is the object of an action, as in `Cannot reset the password`. */
const PASSWORD =
  /pass(?:word|wd|phrase)(?<!\b(?:(?:re)?set|change|update|hash|verify|check|read|get) (?:the )?\w+)/;
/** The start of a word that is neither prose, nor a number, a structure or a placeholder. */
const UNUSUAL_WORD = pattern`(?!${PROSE})(?=[a-z])`;
/** A password without a digit. A reason has more words, so this one must end its clause. */
const LAST_WORD =
  pattern`(${PASSWORD}: +)${UNUSUAL_WORD}${BARE}{0,200}[^\s"'\`,;\\)}\]:](?=[)}\]]{0,9}(?:$|[\r\n,;"']| [(}]| was ))`;
/** A word that starts with a symbol, or is a number too long for a status code. */
const SYMBOL_OR_NUMBER = /(?=[!@#$%^&_+~]|\d{6})/;
/** The first word after a name that says whose password it is. */
const SERVICE_PASSWORD =
  pattern`(\b(?:db|database|admin|root|smtp)[ _-]${PASSWORD}: +)(?:${UNUSUAL_WORD}|${SYMBOL_OR_NUMBER})${BARE}+`;
/** A password that starts with six digits, which are too many for a status code. */
const NUMERIC_PASSWORD =
  pattern`((?:${PASSWORD}|pwd)(?!=[^\s>])${SEPARATOR})(?=\d{6})${BARE}*(?![)}\]])${BARE}`;

/** A command's argument, with its quotes if it has any. */
const ARGUMENT = /(?:\\?"[^"\n]{1,200}"|'[^'\n]{1,200}'|[^\s"'`]+)/;
/** The argument after an option such as `--password`, but not a usage text's `<password>`. */
const LONG_OPTION =
  pattern`(--(?!no-)[a-z-]{0,30}(?:${NAME}) +)(?!-|${PROSE}|<(?!id>|n>))${ARGUMENT}`;
/**
 * MySQL's `-p`, which grouping may have made part of an `<id>`. `-P` is the port, so this is not
 * built with `pattern`, which ignores case.
 */
const MYSQL_OPTION = new RegExp(
  String.raw`( -(?:p|(?=<id>)))(?<=\b(?:mysql|mariadb)[^\n|&]{0,300})${ARGUMENT.source}`,
  "g",
);
/** The password in curl's `-u user:password`, also after other flags, as in `-su`. */
const CURL_LOGIN =
  pattern`( (?:-u ?|-[fiklsv]{1,6}u |--(?:proxy-)?user[ =])\\?["']?[^\s:]{0,100}:)(?<=\bcurl\b[^|]{0,600})[^\s"'\\]+`;

/** An element's attributes, in which grouping may have put placeholders. */
const XML_ATTRIBUTES = /(?: (?:[^<>]|<(?:id|n|email)>){0,200})?/;
/**
 * The content of an XML element, up to its closing tag or the place where it was cut off. Prose
 * after a placeholder, as in `expected <token> but found`, is no content.
 */
const XML_ELEMENT =
  pattern`(<[\w:.-]{0,40}(?:${NAME})${XML_ATTRIBUTES}>)(?! [a-z]+ [a-z])(?:<!\[CDATA\[[^<]{0,4096}|(?:[^<]|<(?:id|n|email)>){1,4096})(?=</|…$)`;
/** A cookie's name and `=`. */
const COOKIE_NAME = /[\w.<>-]{1,100}=/;
/** A cookie's value, which may be quoted or empty. */
const COOKIE_VALUE = pattern`(?:\\{0,15}"[\w%+/<-]${BARE}{0,4096}\\{0,15}"|${BARE}*)`;
/** A further pair or attribute of the same header. Only a date contains spaces and a comma. */
const NEXT_PAIR =
  pattern`; ?(?:expires=\w{3}, [^;"'\\\n]{1,30}GMT|${COOKIE_NAME}${COOKIE_VALUE}|${BARE}+)`;
/** The first pair of the next header in an array, which is how Node.js holds `Set-Cookie`. */
const NEXT_HEADER = pattern`\\{0,15}["'],\s{0,20}\\{0,15}["']${COOKIE_NAME}${COOKIE_VALUE}`;
/** All the pairs and attributes of a `Cookie` or `Set-Cookie` header. */
const COOKIES =
  pattern`(cookies?${SEPARATOR}(?:\[\s{0,20})?(?:\\{0,15}["'])?)${COOKIE_NAME}${COOKIE_VALUE}(?:${NEXT_PAIR}|${NEXT_HEADER}){0,100}`;
/** A key of Stripe, GitHub, GitLab, Slack, OpenAI or Anthropic. */
const PREFIXED_KEY =
  /\b([sr]k_(?:live|test)_|whsec_|gh[pousr]_|github_pat_|glpat-|xox[abprs]-|sk-(?:proj|ant)-)(?=[\w<>-]{6})[\w-]*(?:<(?:id|n)>[\w-]*){0,20}/g;
/** The path of a Slack or Discord webhook, which is all that a sender needs. */
const WEBHOOK = pattern`(hooks\.slack\.com/[a-z]{1,20}/|discord\.com/api/webhooks/)${BARE}+`;
/** A JSON Web Token. Without the lookbehind, a repeated `eyJ-` would take quadratic time. */
const JWT = /(?<![\w-])(eyJ)[\w-]+\.[\w-]+\.[\w-]*/g;
/** A character of a bearer token, or of a placeholder in it. */
const TOKEN = /[\w.~+/=<>-]/;
/** A bearer token outside a header. Its length and a digit distinguish it from prose. */
const BEARER = pattern`(\bBearer +)(?=${TOKEN}{16})(?=${TOKEN}{0,200}?(?:\d|<id>|<n>))${TOKEN}+`;
/** A character of Base64, or of a placeholder in it. */
const BASE64 = /[a-z\d+/=<>]/;
/** Looks ahead for Base64 that is too long for a word or an id, or that grouping has shortened. */
const LONG_BASE64 = pattern`(?=${BASE64}{20}|${BASE64}{0,20}<id>)`;
/** The key in an Azure connection string. */
const ACCOUNT_KEY = pattern`(AccountKey=)${LONG_BASE64}${BASE64}+`;
/** The lines of a PEM private key, whose line breaks may be escaped. */
const PRIVATE_KEY =
  pattern`(BEGIN [a-z ]{0,20}PRIVATE KEY-----(?:\s|\\[rn]?){0,40})${LONG_BASE64}[a-z\d+/=<>\s\\]*${BASE64}`;

/** The patterns in the order of use. Each captures the text that stays before its secret. */
const SECRETS: readonly RegExp[] = [
  PRIVATE_KEY,
  AFTER_SCHEME,
  CREDENTIAL,
  COOKIES,
  QUOTED,
  UNQUOTED,
  LAST_WORD,
  SERVICE_PASSWORD,
  NUMERIC_PASSWORD,
  LONG_OPTION,
  MYSQL_OPTION,
  CURL_LOGIN,
  XML_ELEMENT,
  PREFIXED_KEY,
  WEBHOOK,
  BEARER,
  JWT,
  ACCOUNT_KEY,
];

/** Joins a raw text and other patterns into one that ignores case. */
function pattern(text: TemplateStringsArray, ...parts: readonly RegExp[]): RegExp {
  return new RegExp(String.raw(text, ...parts.map(({ source }) => source)), "gi");
}

/** Replaces each printed secret with `***`. */
export function maskPrintedSecrets(text: string): string {
  return SECRETS.reduce((masked, secret) => masked.replace(secret, "$1***"), text);
}
