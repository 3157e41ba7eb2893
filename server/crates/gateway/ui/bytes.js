// Keys and values are bytes, here as Uint8Array. In JSON they are base64, and on screen they are text.

export function fromBase64(text = "") {
  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  // Much faster than Uint8Array.from with a function.
  for (let at = 0; at < binary.length; at += 1) bytes[at] = binary.charCodeAt(at);
  return bytes;
}

export function toBase64(bytes) {
  let binary = "";
  // Not all at once: a call has a limited number of arguments.
  for (let at = 0; at < bytes.length; at += 0x8000) {
    binary += String.fromCharCode(...bytes.subarray(at, at + 0x8000));
  }
  return btoa(binary);
}

const strictDecoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const encoder = new TextEncoder();

// Decodes the bytes as UTF-8. Null: they are invalid.
export function asText(bytes) {
  try {
    return strictDecoder.decode(bytes);
  } catch {
    return null;
  }
}

const escaped = (byte) => `\\x${byte.toString(16).padStart(2, "0")}`;
// Control characters, direction marks, invisible characters, and text that looks like an escaped byte.
const HIDDEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]|\\(?=x[0-9a-fA-F]{2})/gu;

// Returns one readable line, which `parse` turns back into the same bytes.
export function show(bytes) {
  const text = asText(bytes);
  if (text === null) {
    const plain = (byte) => byte >= 0x20 && byte < 0x7f && byte !== 0x5c;
    return Array.from(bytes, (byte) => (plain(byte) ? String.fromCharCode(byte) : escaped(byte))).join("");
  }
  return text.replace(HIDDEN, (char) => Array.from(encoder.encode(char), escaped).join(""));
}

export function parse(text) {
  const parts = text.split(/\\x([0-9a-fA-F]{2})/);
  const bytes = parts.flatMap((part, number) => (number % 2 ? [parseInt(part, 16)] : [...encoder.encode(part)]));
  return Uint8Array.from(bytes);
}

export const isSame = (a, b) => a?.length === b?.length && a.every((byte, at) => byte === b[at]);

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
  let at = 0;
  for (const part of parts) {
    bytes.set(part, at);
    at += part.length;
  }
  return bytes;
}

// Returns the key in an input field, as `show` writes it. Typed text is literal: only the prefilled part can have escaped bytes.
export function inputKey({ value, defaultValue }) {
  const written = value.startsWith(defaultValue) ? defaultValue : "";
  return show(join(parse(written), encode(value.slice(written.length))));
}

// Keys in URLs are percent-encoded.
export const toPercent = (bytes) => Array.from(bytes, (byte) => `%${byte.toString(16).padStart(2, "0")}`).join("");
export const fromPercent = (text) => parse(text.replaceAll("%", "\\x"));
