// Keys that are not UTF-8. The API has them escaped: `\xNN` is a byte, and the field `escaped` says so.
//
// The pages keep such a key as a string too. From its first byte that is not UTF-8 on, each byte is a lone surrogate,
// which no text has. So it equals no other key, and only its beginning can name a folder.

const SURROGATE = 0xdc00;
const BYTE = /[\udc00-\udcff]/u;

export const isBinary = (key) => BYTE.test(key);

/** The key in visible ASCII, as the node and vaylixctl write it. */
export function escapeKey(key) {
  const bytesOf = (letter) =>
    isBinary(letter) ? [letter.charCodeAt(0) - SURROGATE] : [...new TextEncoder().encode(letter)];
  const written = (byte) =>
    /[!#-&(-[\]-~]/.test(String.fromCharCode(byte))
      ? String.fromCharCode(byte)
      : `\\x${byte.toString(16).padStart(2, "0")}`;
  return [...key].flatMap(bytesOf).map(written).join("");
}

/** The key that an escaped one stands for. */
export function unescapeKey(escaped) {
  const bytesOf = (part, at) =>
    at % 2 === 1 ? [Number.parseInt(part, 16)] : [...new TextEncoder().encode(part)];
  const data = Uint8Array.from(escaped.split(/\\x([\da-f]{2})/i).flatMap(bytesOf));
  let [text, length] = ["", 0];
  for (const letter of new TextDecoder("utf-8", { ignoreBOM: true }).decode(data)) {
    const own = new TextEncoder().encode(letter);
    // The decoder has replaced bytes that are not UTF-8.
    if (own.some((byte, at) => byte !== data[length + at])) break;
    text += letter;
    length += own.length;
  }
  return text + Array.from(data.subarray(length), (byte) => String.fromCharCode(SURROGATE + byte)).join("");
}

/** The fields of a request that name a key. */
export const keyFields = (key) => (isBinary(key ?? "") ? { key: escapeKey(key), escaped: true } : { key });

/** Gives the escaped keys of a response the form of the pages. */
export function unescapeKeys(answer) {
  for (const item of [answer?.keys, answer?.changes, answer?.locks, answer?.entry].flat()) {
    if (item?.escaped) item.key = unescapeKey(item.key);
  }
  return answer;
}
