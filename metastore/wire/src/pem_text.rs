//! Normalises PEM from the forms in which editors, PowerShell and `cat` save it.

use std::path::Path;

const BEGIN: &str = "-----BEGIN";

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

    #[test]
    fn blocks_are_found_however_they_were_saved_and_joined() {
        let with_mark = format!("\u{feff}{BLOCK}");
        let forms = [
            BLOCK.into(),
            BLOCK.trim_end().into(),
            BLOCK.replace('\n', " \r\n").into(),
            format!("\t{}", BLOCK.replace('\n', "\n\u{a0} ")).into(),
            with_mark.encode_utf16().flat_map(u16::to_le_bytes).collect(),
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
