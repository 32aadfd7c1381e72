//! Standard input: splitting it into entries.

use std::io;
use std::ops::RangeInclusive;

use bytes::Bytes;
use inkfast::{Error, PAYLOAD_BYTES_MAX};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader, stdin};

use crate::error::CommandError;

const BUFFER_BYTES: usize = 64 << 10;

/// Parses the size of an entry.
pub(crate) fn parse_size(text: &str) -> Result<usize, String> {
    let bytes = inkfast_disk::parse_bytes(text)?;
    usize::try_from(bytes).map_err(|_| format!("{text} is too large"))
}

/// Returns the arguments of this process as they were typed, for advice on a mistake in them.
pub(crate) fn typed_arguments() -> Vec<String> {
    std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect()
}

/// Splits a stream of bytes into entries. The entries in order are the same bytes as the input.
pub(crate) struct InputEntries<R> {
    input: BufReader<R>,
    by_line: bool,
    bytes_max: u64,
    /// Whether a longer line is an error, instead of several entries.
    rejects_longer: bool,
    /// How many entries were returned.
    returned: u64,
}

/// Rejects the value of an option if it is out of range.
pub(crate) fn check_range(
    flag: &str,
    value: usize,
    range: RangeInclusive<usize>,
) -> Result<(), CommandError> {
    if range.contains(&value) {
        return Ok(());
    }
    let (min, max) = range.into_inner();
    Err(CommandError::Usage(format!("--{flag} {value} is out of range: use {min} to {max}")))
}

/// Rejects a `--chunk-bytes` that no entry can have.
pub(crate) fn check_chunk_bytes(bytes: Option<usize>) -> Result<(), CommandError> {
    let Some(bytes) = bytes else { return Ok(()) };
    check_range("chunk-bytes", bytes, 1..=PAYLOAD_BYTES_MAX)
}

/// Appends standard input in chunks of `chunk_bytes` or, with `None`, in lines.
///
/// Returns `Err` as soon as an append fails. Returns `Ok(Err(why))` if the input cannot be read to its end, so that the
/// caller can still await the earlier appends.
pub(crate) async fn append_stdin(
    chunk_bytes: Option<usize>,
    append: impl AsyncFn(Bytes) -> Result<(), Error>,
) -> Result<Result<(), String>, CommandError> {
    let mut input = match chunk_bytes {
        Some(bytes) => InputEntries::chunks(stdin(), bytes),
        None => InputEntries::whole_lines(stdin(), PAYLOAD_BYTES_MAX),
    };
    loop {
        match input.next().await {
            Ok(Some(entry)) => append(entry).await?,
            Ok(None) => return Ok(Ok(())),
            Err(error) => return Ok(Err(format!("cannot read standard input: {error}"))),
        }
    }
}

impl<R: AsyncRead + Unpin> InputEntries<R> {
    /// Splits after each newline, and inside of lines longer than `bytes_max`. The newline belongs
    /// to the entry. The last line need not have one.
    pub(crate) fn lines(input: R, bytes_max: usize) -> Self {
        Self { by_line: true, ..Self::chunks(input, bytes_max) }
    }

    /// Splits after each newline, as [`lines`](Self::lines) does. A line longer than `bytes_max` is an error.
    pub(crate) fn whole_lines(input: R, bytes_max: usize) -> Self {
        Self { rejects_longer: true, ..Self::lines(input, bytes_max) }
    }

    /// Splits into chunks of `bytes`. The last one may be shorter.
    pub(crate) fn chunks(input: R, bytes: usize) -> Self {
        let input = BufReader::with_capacity(BUFFER_BYTES, input);
        let bytes_max = bytes as u64;
        Self { input, by_line: false, bytes_max, rejects_longer: false, returned: 0 }
    }

    /// Returns the next entry, or `None` at the end of the input.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let mut entry = Vec::new();
        let mut limited_input = (&mut self.input).take(self.bytes_max);
        if self.by_line {
            limited_input.read_until(b'\n', &mut entry).await?;
        } else {
            limited_input.read_to_end(&mut entry).await?;
        }

        let may_be_cut_off = entry.len() as u64 == self.bytes_max && !entry.ends_with(b"\n");
        if self.rejects_longer && may_be_cut_off {
            self.check_line_end().await?;
        }

        self.returned += 1;
        if entry.is_empty() { Ok(None) } else { Ok(Some(entry.into())) }
    }

    /// Fails if a line continues after `bytes_max` bytes without a newline.
    async fn check_line_end(&mut self) -> io::Result<()> {
        if self.input.fill_buf().await?.is_empty() {
            // The input ends here, so its last line fits exactly.
            return Ok(());
        }

        let Self { bytes_max, returned, .. } = *self;
        let line_number = returned + 1;
        Err(io::Error::other(format!(
            "line {line_number} is longer than the limit of {bytes_max} bytes; --chunk-bytes splits the input by size, \
             not by line"
        )))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    async fn all(mut entries: InputEntries<&[u8]>) -> Vec<Bytes> {
        let mut all = Vec::new();
        while let Some(entry) = entries.next().await.unwrap() {
            all.push(entry);
        }
        all
    }

    #[tokio::test]
    async fn lines_keep_their_newline() {
        assert_eq!(
            all(InputEntries::lines(b"one\n\ntwo\r\nthree", 9)).await,
            ["one\n", "\n", "two\r\n", "three"]
        );
        assert_eq!(all(InputEntries::lines(b"one\n", 9)).await, ["one\n"]);
        assert!(all(InputEntries::lines(b"", 9)).await.is_empty());
    }

    #[tokio::test]
    async fn long_lines_are_split_without_reading_them_whole() {
        assert_eq!(
            all(InputEntries::lines(b"123456789\n12\n", 4)).await,
            ["1234", "5678", "9\n", "12\n"]
        );
        let mut endless = InputEntries::lines(tokio::io::repeat(b'x'), 1000);
        assert_eq!(endless.next().await.unwrap().unwrap().len(), 1000);
    }

    #[tokio::test]
    async fn a_line_over_the_limit_is_an_error() {
        let mut entries = InputEntries::whole_lines(&b"1234\n123\n12345678\n1\n"[..], 5);
        assert_eq!(entries.next().await.unwrap().unwrap(), "1234\n");
        assert_eq!(entries.next().await.unwrap().unwrap(), "123\n");
        let error = entries.next().await.unwrap_err().to_string();
        assert!(error.starts_with("line 3 is longer than the limit of 5 bytes;"), "{error}");
        assert_eq!(all(InputEntries::whole_lines(b"12345", 5)).await, ["12345"]);

        // The line has no end yet.
        let (mut writer, reader) = tokio::io::duplex(100);
        writer.write_all(b"123456").await.unwrap();
        let error = InputEntries::whole_lines(reader, 5).next().await.unwrap_err().to_string();
        assert!(error.starts_with("line 1 is longer than the limit"), "{error}");
    }

    #[tokio::test]
    async fn chunks_ignore_newlines() {
        assert_eq!(all(InputEntries::chunks(b"a\nb\nc", 2)).await, ["a\n", "b\n", "c"]);
        assert_eq!(all(InputEntries::chunks(b"abcd", 2)).await, ["ab", "cd"]);
    }
}
