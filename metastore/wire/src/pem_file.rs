//! Reads certificates and keys from PEM.
//!
//! The parser's errors are dropped, because they quote the text, and any file may hold a private key.

use std::path::Path;

use inkfast_text::file::{decode, read_bytes};
use pem::Pem;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::IdentityError;
use crate::names::check_no_key;

const BEGIN: &str = "-----BEGIN";

/// The contents of a PEM file, and its path for errors.
#[derive(Clone, Copy)]
pub(crate) struct PemFile<'a> {
    pub(crate) path: &'a Path,
    pub(crate) bytes: &'a [u8],
}

impl PemFile<'_> {
    /// Returns all certificates, and warns of any other block that is not part of a key. Fails if there is none.
    pub(crate) fn certificates(self) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
        let mut certificates = Vec::new();
        for block in self.blocks()? {
            let label = block.tag();
            if label == "CERTIFICATE" {
                certificates.push(block.into_contents().into());
            } else if !label.ends_with("KEY") && !label.ends_with("PARAMETERS") {
                tracing::warn!(
                    "{}: ignoring a PEM block; a certificate must begin with the line `{BEGIN} CERTIFICATE-----`",
                    self.path.display()
                );
            }
        }
        if certificates.is_empty() {
            return Err(self.error("no PEM certificate found"));
        }
        Ok(certificates)
    }

    /// Returns the first private key.
    pub(crate) fn key(self) -> Result<PrivateKeyDer<'static>, IdentityError> {
        let blocks = self.blocks()?;
        let Some(key) = blocks.into_iter().find(|block| block.tag().ends_with("PRIVATE KEY"))
        else {
            return Err(self.error("no PEM private key found"));
        };
        // PKCS #8 marks an encrypted key in its label, and the older formats do so in a header.
        if key.tag().starts_with("ENCRYPTED") || key.headers().get("Proc-Type").is_some() {
            return Err(self.error("the key is encrypted: decrypt it with `openssl pkey`"));
        }
        PrivateKeyDer::try_from(key.into_contents()).map_err(|why| self.error(why))
    }

    /// Returns every block, or fails. The parser alone would skip a block whose first or last line is damaged, and read one whose
    /// first line is commented out.
    fn blocks(self) -> Result<Vec<Pem>, IdentityError> {
        let text = decode(self.bytes).map_err(|why| {
            self.error(format!(
                "{why}, or convert it from DER to PEM with `openssl x509` or `openssl pkey`"
            ))
        })?;
        let starts: Vec<usize> = text.match_indices(BEGIN).map(|(start, _)| start).collect();
        let has_comment = starts.iter().any(|start| !is_start_of_block(&text[..*start]));
        let marker_counts = [starts.len(), text.matches("-----END").count()];
        match pem::parse_many(&text) {
            Ok(blocks) if marker_counts == [blocks.len(); 2] && !has_comment => Ok(blocks),
            _ => Err(self.error(
                "invalid PEM: check that each block is complete and unchanged, and delete any that is commented out",
            )),
        }
    }

    fn error(self, why: impl ToString) -> IdentityError {
        IdentityError::bad(self.path, why.to_string())
    }
}

/// Returns whether a block may follow this text: only indentation or the end of another block is on its line.
fn is_start_of_block(before: &str) -> bool {
    let before = before.trim_end_matches([' ', '\t', '\u{feff}']);
    before.is_empty() || before.ends_with(['\n', '\r']) || before.ends_with("-----")
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, IdentityError> {
    check_no_key("the path of the certificates", path)?;
    read_bytes(path)
        .map_err(|error| IdentityError::Read { path: path.into(), why: error.to_string() })
}

/// Reads the certificates of a PEM file. Fails if there is none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    PemFile { path, bytes: &read(path)? }.certificates()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

    fn count(bytes: impl AsRef<[u8]>) -> Result<usize, String> {
        let file = PemFile { path: Path::new("ca.pem"), bytes: bytes.as_ref() };
        file.certificates().map(|found| found.len()).map_err(|error| error.to_string())
    }

    #[test]
    fn blocks_are_found_however_they_were_saved_and_joined() {
        let forms = [
            BLOCK.to_owned(),
            BLOCK.trim_end().to_owned(),
            BLOCK.replace('\n', " \r\n"),
            format!("\t{}", BLOCK.replace('\n', "\n  ")),
            format!("\u{feff}{BLOCK}"),
        ];
        for first in &forms {
            for second in &forms {
                assert_eq!(count(format!("{first}{second}")), Ok(2), "{first}{second}");
            }
        }
    }

    #[test]
    fn a_bundle_with_an_unreadable_block_is_refused() {
        let unreadable: [Vec<u8>; 7] = [
            format!("# {BLOCK}").into(),
            format!("# {}", BLOCK.replace('\n', "\n# ")).into(),
            BLOCK[..BLOCK.len() / 2].into(),
            BLOCK.replace("BEGIN ", "BEGIN").into(),
            BLOCK[1..].into(),
            BLOCK.replace("AAAA", "secret!").into(),
            BLOCK.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ];
        for block in unreadable {
            for bundle in [[BLOCK.as_bytes(), &block].concat(), [&block, BLOCK.as_bytes()].concat()]
            {
                let error = count(bundle).unwrap_err();
                assert!(error.contains("ca.pem") && !error.contains("secret"), "{error}");
            }
        }
    }
}
