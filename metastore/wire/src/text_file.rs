//! Reads configuration and PEM files in the forms in which editors, PowerShell and `cat` save them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The maximum size of such a file. A bundle of all public CAs is much smaller.
const FILE_BYTES_MAX: u64 = 4 << 20;

const BEGIN: &str = "-----BEGIN";

/// Reads a file of at most 4 MiB.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // One extra byte tells a file that is too large from one that is exactly at the limit.
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let limit_mib = FILE_BYTES_MAX >> 20;
        return Err(io::Error::other(format!(
            "it is larger than the limit of {limit_mib} MiB: check the path"
        )));
    }
    Ok(bytes)
}

/// Reads a file of at most 4 MiB in UTF-8 or UTF-16.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode(&read_bytes(path)?).map_err(io::Error::other)
}

/// Decodes text as UTF-16 if it begins with the byte order mark or an ASCII character of UTF-16, and otherwise as
/// UTF-8.
fn decode(bytes: &[u8]) -> Result<String, String> {
    // Without a byte order mark, the first character is taken to be ASCII: `A` is 41 00 or 00 41 in UTF-16.
    let decode_unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => u16::from_be_bytes,
        _ => {
            return str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
                let line_number = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
                format!("line {line_number} is not valid UTF-8: save the file as UTF-8")
            });
        }
    };

    let (pairs, odd_byte) = bytes.as_chunks();
    let units: Vec<u16> = pairs.iter().copied().map(decode_unit).collect();
    match String::from_utf16(&units) {
        Ok(text) if odd_byte.is_empty() => Ok(text),
        _ => Err("it is not valid UTF-16: save the file as UTF-8".to_owned()),
    }
}

/// Returns PEM in the form that parsers expect, and warns of each block that they will skip, unless it is a key.
pub fn normalise_pem(path: &Path, bytes: &[u8]) -> String {
    let (pem, skipped_block_lines) = split_blocks(bytes);
    for line in skipped_block_lines {
        tracing::warn!(
            "{}, line {line}: ignoring a PEM block; a certificate must begin with the line \
             `{BEGIN} CERTIFICATE-----`",
            path.display()
        );
    }
    pem
}

/// Returns the normalised text, and the numbers of the lines that begin a block of no use.
///
/// In that text, each BEGIN and END marker of a block has its own line. A block is of no use if other text precedes its
/// marker, or if it is not a key, parameters or a plain certificate.
fn split_blocks(bytes: &[u8]) -> (String, Vec<usize>) {
    // PEM is ASCII. So dropping the zero bytes decodes UTF-16, and dropping 0xfe and 0xff removes its byte order marks.
    // This works even if files of different encodings were concatenated.
    let bytes =
        Vec::from_iter(bytes.iter().copied().filter(|byte| !matches!(byte, 0 | 0xfe | 0xff)));
    let text = String::from_utf8_lossy(&bytes).replace('\u{feff}', "").replace("\r\n", "\n");

    let mut pem = String::new();
    let mut skipped_block_lines = Vec::new();
    for (line_number, line) in (1..).zip(text.split(['\n', '\r'])) {
        let (end_marker, line) = split_end_marker(line.trim());
        let label = line.strip_prefix(BEGIN).map(str::trim_start);
        if line.contains(BEGIN) && !label.is_some_and(is_used_label) {
            skipped_block_lines.push(line_number);
        }

        for part in [end_marker, line] {
            if !part.is_empty() {
                pem.push_str(part.trim());
                pem.push('\n');
            }
        }
    }
    (pem, skipped_block_lines)
}

/// Splits a line on which one block ends and the next begins. For any other line, the first part is empty.
///
/// `cat` produces `-----END CERTIFICATE----------BEGIN CERTIFICATE-----` if a file lacks its final newline.
fn split_end_marker(line: &str) -> (&str, &str) {
    if let Some(begin) = line.find(BEGIN) {
        let (before, block) = line.split_at(begin);
        // If other text than an end marker precedes the block, the block may have been commented out.
        if before.starts_with("-----END") && before.trim_end().ends_with("-----") {
            return (before, block);
        }
    }
    ("", line)
}

/// Returns whether a block's label announces a key, parameters or a plain certificate (not a `TRUSTED CERTIFICATE`).
fn is_used_label(label: &str) -> bool {
    let kinds = ["CERTIFICATE-----", "KEY-----", "PARAMETERS-----"];
    kinds.iter().any(|kind| label.contains(kind)) && !label.ends_with(" CERTIFICATE-----")
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn text_is_read_in_utf8_and_utf16() {
        for text in ["a = '\u{e4}'\n", "\u{feff}a = '\u{e4}'\n"] {
            for bytes in [text.into(), utf16(text, u16::to_le_bytes), utf16(text, u16::to_be_bytes)]
            {
                assert_eq!(decode(&bytes).as_deref(), Ok(text));
            }
        }
        assert!(decode(b"a = 1\nb = '\xe4'").unwrap_err().starts_with("line 2 is not valid UTF-8"));
        assert!(decode(b"\xff\xfea\0b").unwrap_err().contains("not valid UTF-16"));
    }

    #[test]
    fn an_endless_file_is_refused() {
        let error = read_bytes(Path::new("/dev/zero")).unwrap_err().to_string();
        assert!(error.contains("larger than the limit of 4 MiB"), "{error}");
    }

    #[test]
    fn blocks_are_found_however_they_were_saved_and_joined() {
        let with_mark = format!("\u{feff}{BLOCK}");
        let forms = [
            BLOCK.into(),
            BLOCK.trim_end().into(),
            BLOCK.replace('\n', " \r\n").into(),
            format!("\t{}", BLOCK.replace('\n', "\n\u{a0} ")).into(),
            utf16(&with_mark, u16::to_le_bytes),
            with_mark.into_bytes(),
        ];
        for (first, second) in forms.iter().flat_map(|it| forms.iter().map(move |next| (it, next)))
        {
            assert_eq!(split_blocks(&[&first[..], second].concat()), (BLOCK.repeat(2), vec![]));
        }
    }

    #[test]
    fn a_block_that_will_be_skipped_is_reported_and_not_repaired() {
        let commented = format!("\u{a7} {}", BLOCK.trim_end().replace('\n', "\n# "));
        let trusted = BLOCK.replace("CERT", "TRUSTED CERT");
        let text =
            format!("{BLOCK}{commented}\n{trusted}{}", BLOCK.replace("CERTIFICATE", "PRIVATE KEY"));
        assert_eq!(split_blocks(text.as_bytes()), (text.clone(), vec![4, 7]));
        let joined = format!("{}# {BLOCK}", BLOCK.trim_end());
        assert_eq!(split_blocks(joined.as_bytes()), (joined.clone(), vec![3]));
    }
}
