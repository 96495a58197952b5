/**
 * Generates message bodies for property tests of the codec (`core/`). They are meant to mislead a
 * reader, with envelope-like text inside `data`, repeated fields, escaped names, unusual values,
 * whitespace and unusual field orders.
 *
 * A _canonical_ body is laid out exactly as the encoder writes it.
 *
 * @module
 */

import * as fc from "fast-check";

/** Returns one canonical body. `data` and `attempts` are inserted as text, without any check. */
export function canonicalBodies(data = '{"id":7,"tags":[]}', attempts = "0"): string {
  return `{"job":"urn:babel:shop:paid","trace_id":"11111111-2222-4333-8444-555555555555",` +
    `"data":${data},"meta":{"id":"aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee","queue":"shop",` +
    `"lang":"go","schema_version":1,"created_at":1760000000123},"attempts":${attempts}}`;
}

const ROOT_NAMES = [
  "job",
  "urn",
  "trace_id",
  "data",
  "meta",
  "attempts",
  "dead_letter",
  "timestamp",
  "JOB",
  "Meta",
  "x",
  "",
  "__proto__",
  "constructor",
  "j\\u006fb",
  "d\\u0061ta",
  "\\u006deta",
  "dead\\u005fletter",
  'x\\"job',
];

const META_NAMES = [
  "id",
  "queue",
  "lang",
  "schema_version",
  "created_at",
  "ts",
  "source",
  "attempts",
  "max_retries",
  "ext",
  "ID",
  "i\\u0064",
  "t\\u0073",
];

/** Field values, as JSON text. */
const LITERALS = [
  '"urn:babel:shop:paid"',
  '"u"',
  '""',
  '" \\t\\r"',
  '"\\u000b\\f"',
  '"\\u00a0"',
  '" padded "',
  '"a\\\\"',
  '"a\\"b"',
  '"\\\\\\""',
  '"\\ud800"',
  '"caf\u00e9 \u2615 \ud83d\ude00"',
  '"},\\"meta\\":{\\"id\\":\\""',
  '",\\"attempts\\":0}"',
  '"1e400"',
  '"12345678901234567890"',
  "0",
  "-0",
  "1",
  "2",
  "-4",
  "3.0",
  "1E2",
  "1e400",
  "-1e+400",
  "1E0400",
  "1e-400",
  "1e308",
  "123456789012345678",
  "9007199254740991",
  "9007199254740993",
  "-9007199254740992",
  "1760000000123456",
  "0.30000000000000004",
  "9223372036854775807",
  "9223372036854775808",
  "-9223372036854775808",
  "1" + "0".repeat(320),
  "1" + "0".repeat(250) + "e99",
  "null",
  "true",
  "false",
  "[]",
  "{}",
  "[1]",
  canonicalBodies(),
];

const space = fc.constantFrom("", "", "", "", " ", "\n", "\t\r\n ");
const literal = fc.constantFrom(...LITERALS);

/** Generates the text of an object with up to `maxLength` fields, whose names may repeat. */
function objectText(
  names: readonly string[],
  value: fc.Arbitrary<string>,
  maxLength: number,
): fc.Arbitrary<string> {
  const member = fc.tuple(space, fc.constantFrom(...names), space, space, value, space)
    .map(([beforeName, name, beforeColon, afterColon, json, afterValue]) =>
      `${beforeName}"${name}"${beforeColon}:${afterColon}${json}${afterValue}`
    );
  return fc.array(member, { maxLength }).map((members) => `{${members.join(",")}}`);
}

const fieldValue = fc.oneof(
  literal,
  literal,
  objectText(META_NAMES, literal, 5),
  objectText(ROOT_NAMES, literal, 3),
  fc.array(literal, { maxLength: 4 }).map((items) => `[${items.join(",")}]`),
);

/** A JSON object with random fields, which need not be a valid envelope. */
export const anyObject: fc.Arbitrary<string> = fc.tuple(
  space,
  objectText(ROOT_NAMES, fieldValue, 8),
  space,
)
  .map((parts) => parts.join(""));

/** A canonical body, but it may have extra fields after `data`, or unusual values. */
export const nearlyCanonicalBodies: fc.Arbitrary<string> = fc.tuple(
  fc.oneof(objectText(ROOT_NAMES, fieldValue, 4), literal),
  fc.array(fc.tuple(fc.constantFrom(...ROOT_NAMES), fieldValue), { maxLength: 2 }),
  fc.constantFrom("0", "1", "-3", "1.0", "12345678901234567", '"1"', "null"),
).map(([data, extraFields, attempts]) =>
  canonicalBodies(
    data + extraFields.map(([name, value]) => `,"${name}":${value}`).join(""),
    attempts,
  )
);

/** A body that is usually not JSON, because it is truncated or one character is changed. */
export const damagedBodies: fc.Arbitrary<string> = fc.tuple(
  fc.oneof(nearlyCanonicalBodies, anyObject),
  fc.nat(),
  fc.constantFrom("", "{", "}", '"', "\\", ",", ":", "[", "0", "\u0001", " ", "e"),
  fc.boolean(),
).map(([text, position, replacement, isTruncated]) => {
  const at = position % (text.length + 1);
  return text.slice(0, at) + replacement + (isTruncated ? "" : text.slice(at + 1));
});

/** A body from any of the generators above. */
export const documents: fc.Arbitrary<string> = fc.oneof(
  anyObject,
  nearlyCanonicalBodies,
  nearlyCanonicalBodies,
  damagedBodies,
);

/** A valid, compact body with shuffled fields, and unusual literals wherever they are allowed. */
export const acceptedBodies: fc.Arbitrary<{ readonly body: string; readonly attempts: number }> = fc
  .tuple(
    fc.nat({ max: 1000 }),
    literal,
    literal,
    literal,
    fc.constantFrom("1e-400", "1.0", "-0", "7"),
  )
  .chain(([attempts, unknown, extension, label, number]) => {
    const text = JSON.stringify(label);
    const members = [
      '"job":"urn:babel:shop:paid"',
      `"trace_id":${text}`,
      `"data":{"2":${text},"1":[${number}],"a":{},"a":[{"b":${text}}]}`,
      `"meta":{"id":${text},"schema_version":1,"ext":${extension},"lang":null}`,
      `"attempts":${attempts}`,
      `"x":${unknown}`,
      `"x":[${unknown},{"y":${extension}}]`,
    ];
    return fc.shuffledSubarray(members, { minLength: members.length })
      .map((shuffled) => ({ body: `{${shuffled.join(",")}}`, attempts }));
  });
