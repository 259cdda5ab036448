import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { compareKeys, fromBase64, percentDecode, percentEncode, toBase64, toBytes, toText } from "../../src/bytes.js";
import { parseJson } from "../../src/rows.js";

test("every sequence of bytes survives the conversion to text", () => {
  const edges = [0, 0x7f, 0x80, 0x8f, 0x90, 0x9f, 0xa0, 0xb2, 0xbf, 0xc1, 0xc2, 0xe0, 0xed, 0xf0, 0xf4, 0xf8];
  for (const first of edges) {
    for (const second of edges) {
      for (const third of [0x41, 0x80, 0xbf]) {
        const bytes = Uint8Array.of(0xff, first, second, third, 0x80, first);
        assert.deepEqual(toBytes(toText(bytes)), bytes);
      }
    }
  }
});

test("valid text beside an invalid byte stays readable, and a byte order mark stays", () => {
  assert.equal(toText(Uint8Array.of(...toBytes("é€💀"), 0xff)), "é€💀\udcff");
  assert.equal(toText(toBytes("\ufeffa")), "\ufeffa");
});

test("the largest binary value converts to text and back within a small heap", () => {
  const program = `
    import { toBytes, toText } from "${new URL("../../src/bytes.js", import.meta.url)}";
    const bytes = Buffer.alloc(8 << 20, Uint8Array.of(0xff, 0x41, 0xf0, 0x9f, 0x92, 0x80, 0x80));
    console.log(bytes.equals(toBytes(toText(bytes))));`;
  const flags = ["--max-old-space-size=64", "--input-type=module", "--eval", program];
  assert.equal(String(spawnSync(process.execPath, flags).stdout), "true\n");
});

test("half of a surrogate pair is rejected instead of naming another key", () => {
  assert.throws(() => toBytes("💀".slice(0, 1)), TypeError);
});

test("a view of a larger buffer is copied with its bounds", () => {
  const buffer = Buffer.from("abcd");
  const bytes = toBytes(buffer.subarray(1, 3));
  buffer.fill(0);
  assert.equal(toText(bytes), "bc");
});

test("base64 and percent-encoding keep all bytes", () => {
  const bytes = Uint8Array.from({ length: 300_000 }, (_, index) => index);
  assert.equal(toBase64(bytes), Buffer.from(bytes).toString("base64"));
  assert.deepEqual(fromBase64(toBase64(bytes)), bytes);
  assert.deepEqual(percentDecode(percentEncode(bytes.subarray(0, 256))), bytes.slice(0, 256));
  assert.equal(percentEncode("a+ /&é"), "a%2B%20%2F%26%C3%A9");
});

test("keys are ordered by their bytes", () => {
  const sorted = ["a", "a\0", "\uffff", "💀", "\udcff"];
  assert.deepEqual([...sorted].reverse().sort(compareKeys), sorted);
});

test("JSON keeps all 64 bits, and leaves text that looks like a field alone", () => {
  const value = '{"version":1,"number":2}';
  const json = `{"version":18446744073709551615,"number":-9223372036854775808,"value":${JSON.stringify(value)}}`;
  assert.deepEqual(parseJson(json), { version: "18446744073709551615", number: "-9223372036854775808", value });
});
