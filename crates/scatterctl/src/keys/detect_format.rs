//! Detects input formats that `import` does not support, to give a helpful error message.

/// The maximum number of bytes that are examined in an invalid line.
pub(super) const SAMPLE_BYTES: usize = 8 << 10;

pub(super) const EXPECTED: &str = r#"each line must be one JSON object, such as {"key":"users/1","value":"Ada"}"#;

const UNPACK: &str = "extract the JSON lines from it first";
const RECODE: &str = "save it as UTF-8";
const FROM_ETCD: &str = "export the keys with `etcdctl get '' --prefix -w json`";
const FROM_CONSUL: &str = "export the keys with `consul kv export`";

/// The recognised file formats. Each entry holds the offset of the magic bytes, those bytes, the format's name and
/// advice for the user.
const SIGNATURES: &[(usize, &[u8], &str, &str)] = &[
    (0, b"\x1f\x8b", "nested gzip data", "decompress it first"),
    (0, b"\x28\xb5\x2f\xfd", "nested zstd data", "decompress it first"),
    (0, b"\xfd7zXZ", "xz data", "pipe it through `xz -dc`"),
    (4, b"1AY&SY", "bzip2 data", "pipe it through `bzip2 -dc`"),
    (0, b"\x04\x22\x4d\x18", "lz4 data", "pipe it through `lz4 -dc`"),
    (0, b"PK\x03\x04", "a zip archive or a spreadsheet", UNPACK),
    (0, b"7z\xbc\xaf", "a 7z archive", UNPACK),
    (0, b"meta.json\0", "a Consul snapshot", FROM_CONSUL),
    (257, b"ustar\0", "a tar archive", UNPACK),
    (257, b"ustar  \0", "a tar archive", UNPACK),
    (16, b"\xed\xda\x0c\xed", "an etcd snapshot or another bbolt database", FROM_ETCD),
    (0, b"SQLite format 3", "an SQLite database", EXPECTED),
    (0, b"REDIS0", "a Redis dump", EXPECTED),
    (0, b"\xff\xfe\0\0", "UTF-32 text", RECODE),
    (0, b"\0\0\xfe\xff", "UTF-32 text", RECODE),
    (0, b"\xff\xfe", "UTF-16 text", RECODE),
    (0, b"\xfe\xff", "UTF-16 text", RECODE),
    (0, b"{\0", "UTF-16 text", RECODE),
    (0, b"\0{", "UTF-16 text", RECODE),
    (0, b"<", "HTML or XML", EXPECTED),
    (0, b"---", "YAML or PEM", EXPECTED),
    (0, b"KEY  ", "a table from `scatterctl scan`", "use `scatterctl export`"),
];

/// Describes input that failed to parse, given its bytes from the start of the invalid line.
pub(super) fn describe(sample: &[u8]) -> Option<String> {
    describe_signature(sample).or_else(|| text_format(&String::from_utf8_lossy(sample)).map(message))
}

/// Describes input that starts with the magic bytes of an unsupported format.
pub(super) fn describe_signature(sample: &[u8]) -> Option<String> {
    let signed =
        SIGNATURES.iter().find(|(at, bytes, ..)| sample.get(*at..).is_some_and(|rest| rest.starts_with(bytes)));
    signed.map(|(_, _, format, remedy)| message((format, remedy)))
}

fn message((format, remedy): (&str, &str)) -> String {
    format!("this looks like {format}, which import does not read; {remedy}")
}

fn text_format(text: &str) -> Option<(&'static str, &'static str)> {
    let has = |field: &str| text.contains(&format!("\"{field}\":"));
    Some(match text.chars().next()? {
        _ if text.contains('\0') => ("binary data", EXPECTED),
        '{' | '[' if has("kvs") || has("raft_term") || has("mod_revision") => {
            ("an etcd export among Scatter lines", "import it on its own, with --format etcd")
        }
        '{' | '[' if has("key") && has("flags") || has("LockIndex") => {
            ("a Consul export among Scatter lines", "import it on its own, with --format consul")
        }
        '{' if has("action") && has("node") => ("a response of etcd's v2 API", "convert it to JSON lines"),
        '/' if !text.starts_with("//") && !text.contains([',', ';', '\t']) => ("etcdctl's plain output", FROM_ETCD),
        '{' if has("type") && text.contains("urn:scatter:problem:") => {
            ("the error of a scan that was cut off", "repeat the scan")
        }
        '{' if has("keys") => ("a page of a scan", "pipe it through `jq -c '.keys[]'`"),
        '{' if text.contains('\n') => ("indented JSON", "pipe it through `jq -c .`"),
        '{' if text.contains("}\r{") => ("text with CR line endings", "save it with LF or CRLF"),
        '[' if text[1..].trim_start().starts_with(['{', '[', '"', ']']) => {
            ("a JSON array", "pass --format consul if its values are in base64, or else pipe it through `jq -c '.[]'`")
        }
        '{' | '#' => return None,
        _ if text.contains([',', ';', '\t']) && !text.ends_with('}') => ("CSV or TSV", EXPECTED),
        _ => return None,
    })
}
