//! Reads the files that operators write, in the encodings in which editors and PowerShell save them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The maximum size of such a file. A bundle of all public CAs is much smaller.
const FILE_BYTES_MAX: u64 = 4 << 20;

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

#[cfg(test)]
mod tests {
    use super::*;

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
}
