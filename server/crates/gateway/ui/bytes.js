// Keys and values are bytes, here as Uint8Array. In JSON they are base64, and on screen they are
// text.

export function fromBase64(text = "") {
  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  // Much faster than Uint8Array.from with a function.
  for (let offset = 0; offset < binary.length; offset += 1) bytes[offset] = binary.charCodeAt(offset);
  return bytes;
}

export function toBase64(bytes) {
  let binary = "";
  // Convert in chunks, because browsers limit the number of function arguments.
  for (let offset = 0; offset < bytes.length; offset += 0x8000) {
    binary += String.fromCharCode(...bytes.subarray(offset, offset + 0x8000));
  }
  return btoa(binary);
}

const strictDecoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const encoder = new TextEncoder();

// Decodes the bytes as UTF-8. Returns null if they are not valid UTF-8.
export function asText(bytes) {
  try {
    return strictDecoder.decode(bytes);
  } catch {
    return null;
  }
}

const escaped = (byte) => `\\x${byte.toString(16).padStart(2, "0")}`;
// Control characters, direction marks, invisible characters, and text that looks like an escaped
// byte.
const NEEDS_ESCAPE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]|\\(?=x[0-9a-fA-F]{2})/gu;

// Formats bytes as one line of text with \xNN escapes. `parse` is the inverse.
export function show(bytes) {
  const text = asText(bytes);
  if (text === null) {
    const isPrintable = (byte) => byte >= 0x20 && byte < 0x7f && byte !== 0x5c;
    return Array.from(bytes, (byte) => (isPrintable(byte) ? String.fromCharCode(byte) : escaped(byte))).join("");
  }
  return text.replace(NEEDS_ESCAPE, (char) => Array.from(encoder.encode(char), escaped).join(""));
}

export function parse(text) {
  const parts = text.split(/\\x([0-9a-fA-F]{2})/);
  const bytes = parts.flatMap((part, index) => (index % 2 ? [parseInt(part, 16)] : [...encoder.encode(part)]));
  return Uint8Array.from(bytes);
}

export const bytesEqual = (a, b) => a?.length === b?.length && a.every((byte, offset) => byte === b[offset]);

export const encode = (text) => encoder.encode(text);

// Returns the range end for a prefix. For an empty prefix, the range has no end.
export function prefixEnd(prefix) {
  let length = prefix.length;
  while (length > 0 && prefix[length - 1] === 0xff) length -= 1;
  if (length === 0) return Uint8Array.of(0);
  const end = prefix.slice(0, length);
  end[length - 1] += 1;
  return end;
}

export function join(...parts) {
  const bytes = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let offset = 0;
  for (const part of parts) {
    bytes.set(part, offset);
    offset += part.length;
  }
  return bytes;
}

// Returns an input field's key in the format of `show`. Escapes are interpreted only in the text
// that the UI prefilled. What the user typed is taken literally.
export function inputKey({ value, defaultValue }) {
  const prefilled = value.startsWith(defaultValue) ? defaultValue : "";
  return show(join(parse(prefilled), encode(value.slice(prefilled.length))));
}

// Keys in URLs are percent-encoded.
export const percentEncode = (bytes) => Array.from(bytes, (byte) => `%${byte.toString(16).padStart(2, "0")}`).join("");
export const percentDecode = (text) => parse(text.replaceAll("%", "\\x"));
