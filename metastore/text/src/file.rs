//! Reads the files that operators write.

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
            "the file is larger than the limit of {limit_mib} MiB: check the path"
        )));
    }
    Ok(bytes)
}

/// Reads and [decodes](decode) a file of at most 4 MiB.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode(&read_bytes(path)?).map_err(io::Error::other)
}

/// Decodes text as UTF-8, or as its byte order mark says, and removes that mark.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // Text has no NUL, but UTF-16 without a mark is valid UTF-8 with many of them.
    if is_malformed || text.contains('\0') {
        return Err(format!("the file is not text in {}: save it as UTF-8", encoding.name()));
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a = '\u{e4}'\r\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.into(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            marked.into(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT));
        }
    }

    #[test]
    fn other_encodings_are_refused() {
        for bytes in [b"b = '\xe4'".to_vec(), utf16("a = 1", u16::to_le_bytes)] {
            assert!(decode(&bytes).unwrap_err().contains("not text in UTF-8"));
        }
        assert!(decode(b"\xff\xfea\0b").unwrap_err().contains("not text in UTF-16LE"));
    }

    #[test]
    fn an_endless_file_is_refused() {
        let error = read_bytes(Path::new("/dev/zero")).unwrap_err().to_string();
        assert!(error.contains("larger than the limit of 4 MiB"), "{error}");
    }
}
