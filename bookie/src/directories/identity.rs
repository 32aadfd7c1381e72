//! The identity files of a directory: which bookie it belongs to.
//!
//! A bookie gets its identity when its first directory is formatted. The file `bookie` in each
//! directory begins with a magic and a CRC32C of the bytes after the CRC. A protobuf message
//! follows, with the identity of the bookie, the journal of this directory and the journals of all
//! directories, so that a missing directory is noticed.
//!
//! The file `bookie.copy` has the same bytes, and either file is enough: a start rewrites a file
//! that is damaged, missing or older than the other. `bookie` is written first, and is durable
//! before the copy is written. So it is the newer one after a crash in between, and a copy without
//! it does not come from an interrupted formatting, but from a lost file.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use inkfast_disk::Disk;
use inkfast_protocol::BookieId;
use prost::Message;
use uuid::Uuid;

use crate::journal::JournalFileNumber;
use crate::proto;
use crate::{Error, index, journal};

pub(crate) const FILE: &str = "bookie";
const COPY: &str = "bookie.copy";
pub(super) const NEW_FILE: &str = "bookie.new";
/// The [mark](crate::preparation) of an empty directory. It has the id or the last address of the lost bookie, or nothing.
pub(crate) const PREPARED_EMPTY: &str = ".prepared-empty";
/// The file that counts the starts of a directory.
pub(super) const INCARNATION_FILE: &str = "incarnation";
const MAGIC: &[u8; 8] = b"INKFBOOK";
const FORMAT_VERSION: u32 = 2;
/// Programs of this version use a single directory, and ignore the list of journals.
const SINGLE_DIRECTORY_VERSION: u32 = 1;
const HEADER_BYTES: usize = 12;
/// The key of QUIC's stateless resets, see [`inkfast_wire::ServerConfig`].
const RESET_KEY_BYTES: usize = 64;

/// The identity of a bookie, which is the same in all of its directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BookieIdentity {
    pub(crate) id: BookieId,
    /// The cluster that it belongs to.
    pub(crate) cluster: Uuid,
    /// The name in the certificate that it was formatted with.
    pub(crate) name: String,
    pub(crate) reset_key: [u8; RESET_KEY_BYTES],
}

impl BookieIdentity {
    /// Creates a bookie with a new id. A bookie that has lost its directories must not get its old
    /// id back: it would call lost entries absent.
    pub(crate) fn new(cluster: Uuid, name: String) -> Self {
        let mut reset_key = [0; RESET_KEY_BYTES];
        for part in reset_key.chunks_mut(16) {
            part.copy_from_slice(Uuid::new_v4().as_bytes());
        }
        Self { id: BookieId(Uuid::new_v4()), cluster, name, reset_key }
    }
}

/// The identity of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DirectoryIdentity {
    pub(crate) bookie: BookieIdentity,
    /// The journal in the directory.
    pub(crate) journal: Uuid,
    /// The journals of all directories that the bookie had when this was written.
    pub(crate) journals: BTreeSet<Uuid>,
}

/// The contents of a directory's identity files.
pub(crate) struct IdentityFiles {
    pub(crate) identity: DirectoryIdentity,
    /// Describes the damage of one of the files.
    pub(crate) corruption: Option<String>,
    /// The file that has to be rewritten.
    outdated: Option<&'static str>,
}

/// Why an identity file cannot be used.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("is missing")]
    Missing,
    #[error("{0}")]
    Corrupt(String),
    /// The disk has failed, or is read-only.
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
    /// The file is intact, and this program must not use the directory.
    #[error("{0}")]
    Refused(String),
}

/// Returns the identity of a directory, and rewrites a file that is damaged, missing or older than
/// the other. Returns none if the directory was never formatted. Blocks.
pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<DirectoryIdentity>, Error> {
    let Some(IdentityFiles { identity, corruption, outdated }) = read(disk, dir)? else {
        return Ok(None);
    };

    let dir = dir.display();
    if let Some(corruption) = corruption {
        tracing::warn!(%dir, corruption, "identity file unusable, restoring it from its copy");
    }
    // One intact file is enough, so a failure to rewrite the other is only logged.
    if let Some(name) = outdated
        && let Err(error) = replace_file(disk, name, || encode(&identity))
    {
        tracing::warn!(%dir, file = name, %error, "cannot write the identity file");
    }
    Ok(Some(identity))
}

/// Returns whether a directory of the operating system has an identity file, intact or not. Blocks.
pub(crate) fn exists_in(dir: &Path) -> bool {
    [FILE, COPY].iter().any(|name| dir.join(name).exists())
}

/// Reads the identity files of a directory. Returns none if it was never formatted. Blocks.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<IdentityFiles>, Error> {
    let refused = |name, why| Err(Error::directory(dir, format!("the file '{name}' {why}")));
    match (read_file(disk, FILE), read_file(disk, COPY)) {
        (Ok(identity), copy) => {
            let is_copy_current = copy.as_ref().is_ok_and(|copy| *copy == identity);
            let outdated = if is_copy_current { None } else { Some(COPY) };
            let corruption = match copy {
                Err(why @ (Unusable::Corrupt(_) | Unusable::Unreadable(_))) => {
                    Some(format!("the file '{COPY}' {why}"))
                }
                // Such a copy is not damaged, so there is nothing to report, even if it has to be rewritten.
                Ok(_) | Err(Unusable::Missing | Unusable::Refused(_)) => None,
            };
            Ok(Some(IdentityFiles { identity, corruption, outdated }))
        }
        // A newer release has written the main file, so we must not fall back to the copy.
        (Err(Unusable::Refused(why)), _) => refused(FILE, why),
        (Err(Unusable::Missing), Err(Unusable::Missing)) => Ok(None),
        (Err(why), Ok(identity)) => {
            let corruption = Some(format!("the file '{FILE}' {why}"));
            Ok(Some(IdentityFiles { identity, corruption, outdated: Some(FILE) }))
        }
        // In the remaining cases, neither file is usable. We report an I/O error in preference to corruption.
        (Err(Unusable::Unreadable(error)), Err(_)) | (Err(_), Err(Unusable::Unreadable(error))) => {
            Err(unusable(dir, &error))
        }
        (Err(Unusable::Corrupt(why)), Err(_)) => refused(
            FILE,
            format!("{why}, and '{COPY}' is missing or unusable too; restore one of them"),
        ),
        (Err(_), Err(Unusable::Corrupt(why) | Unusable::Refused(why))) => refused(COPY, why),
    }
}

/// Reads and decodes one of the two identity files.
fn read_file(disk: &dyn Disk, name: &str) -> Result<DirectoryIdentity, Unusable> {
    // A valid file is far smaller. The limit keeps a corrupt one from exhausting the memory.
    const READ_BYTES_MAX: u64 = 1 << 16;
    let read = || {
        let file = disk.open(name)?;
        let length = file.len_bytes()?.min(READ_BYTES_MAX);
        let mut contents = vec![0; usize::try_from(length).unwrap_or(0)];
        file.read_at(0, &mut contents)?;
        Ok::<_, io::Error>(contents)
    };
    match read() {
        Ok(contents) => decode(&contents),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Unusable::Missing),
        Err(error) => Err(Unusable::Unreadable(error)),
    }
}

/// Formats an empty directory: creates its journal, and then its identity files. Blocks.
pub(crate) fn format(
    disk: &dyn Disk,
    dir: &Path,
    identity: &DirectoryIdentity,
) -> Result<(), Error> {
    check_empty(disk, dir)?;

    let advice = "make the disk writable, with some free space, and start the bookie again";
    journal::create(disk, identity.journal)
        .map_err(|error| Error::directory(dir, format!("{error}; {advice}")))?;
    // The identity comes last, so that a directory counts as formatted only once it has a journal.
    write(disk, dir, identity)
}

/// Fails unless a directory is empty, apart from the leftovers of an interrupted formatting, and system files such as
/// `lost+found`. Blocks.
pub(crate) fn check_empty(disk: &dyn Disk, dir: &Path) -> Result<(), Error> {
    let is_left_over = |name: &str| is_of_journal(name) || name == NEW_FILE;
    let names = disk.list().map_err(|error| unusable(dir, &error))?;
    if let Some(name) = names.iter().find(|name| !is_left_over(name) && !is_of_system(name)) {
        let why = format!(
            "the directory contains '{name}' and does not belong to a bookie; \
                           specify an empty directory"
        );
        return Err(Error::directory(dir, why));
    }
    Ok(())
}

/// Returns the files of a bookie's directory that are not the bookie's. Blocks.
pub(crate) fn foreign_files(disk: &dyn Disk) -> io::Result<Vec<String>> {
    let own = [FILE, COPY, NEW_FILE, INCARNATION_FILE, index::FILE, index::NEW_FILE];
    let mut names = disk.list()?;
    names.retain(|name| {
        !own.contains(&name.as_str()) && !is_of_journal(name) && !is_of_system(name)
    });
    Ok(names)
}

fn is_of_journal(name: &str) -> bool {
    JournalFileNumber::parse(name).is_some() || journal::is_spare(name)
}

/// Returns whether the system may have put the file into an empty directory.
fn is_of_system(name: &str) -> bool {
    name == "lost+found" || name.starts_with('.')
}

/// Writes the identity files of a directory, durably. Each is replaced as a whole: after a crash it
/// has the old or the new identity. Blocks.
pub(crate) fn write(
    disk: &dyn Disk,
    dir: &Path,
    identity: &DirectoryIdentity,
) -> Result<(), Error> {
    for name in [FILE, COPY] {
        replace_file(disk, name, || encode(identity)).map_err(|error| unusable(dir, &error))?;
    }
    Ok(())
}

/// Replaces a small file as a whole, durably. The contents are asked for when the new file exists as
/// [`NEW_FILE`], so that they can include the id of the file itself. Blocks.
pub(crate) fn replace_file(
    disk: &dyn Disk,
    name: &str,
    contents: impl FnOnce() -> Vec<u8>,
) -> io::Result<()> {
    // An interrupted replacement may have left the temporary file behind.
    match disk.remove(NEW_FILE) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let file = disk.create(NEW_FILE)?;
    file.write_at(0, &contents())?;
    file.sync_data()?;
    disk.rename(NEW_FILE, name)?;
    disk.sync_names()
}

/// Encodes an identity file. A bookie with a single directory gets the older format, which lists no journals.
fn encode(identity: &DirectoryIdentity) -> Vec<u8> {
    let DirectoryIdentity { bookie, journal, journals } = identity;
    let is_single = journals.iter().all(|listed| listed == journal);
    // The message calls journals `log` and `logs`. `usable_from` is the format version that a reader must support.
    let message = proto::Identity {
        usable_from: if is_single { SINGLE_DIRECTORY_VERSION } else { FORMAT_VERSION },
        id: bookie.id.0.as_bytes().to_vec(),
        cluster: bookie.cluster.as_bytes().to_vec(),
        name: bookie.name.clone(),
        log: journal.as_bytes().to_vec(),
        reset_key: bookie.reset_key.to_vec(),
        logs: if is_single {
            Vec::new()
        } else {
            journals.iter().map(|journal| journal.as_bytes().to_vec()).collect()
        },
    };

    let message = message.encode_to_vec();
    let mut contents = MAGIC.to_vec();
    contents.extend_from_slice(&crc32c::crc32c(&message).to_le_bytes());
    contents.extend_from_slice(&message);
    contents
}

/// Decodes the contents of an identity file. The text of an error continues the sentence "the file ...".
fn decode(contents: &[u8]) -> Result<DirectoryIdentity, Unusable> {
    let corrupt = |why: &str| Unusable::Corrupt(why.to_owned());
    let (header, message) =
        contents.split_at_checked(HEADER_BYTES).ok_or_else(|| corrupt("is too short"))?;
    if &header[..MAGIC.len()] != MAGIC {
        return Err(corrupt("is not a bookie identity file"));
    }
    if crc32c::crc32c(message).to_le_bytes() != header[MAGIC.len()..] {
        return Err(corrupt("is corrupt"));
    }

    let message = proto::Identity::decode(message).map_err(|_| corrupt("is corrupt"))?;
    if message.usable_from > FORMAT_VERSION {
        return Err(Unusable::Refused(format!(
            "has format version {}, but this release supports up to {FORMAT_VERSION}; upgrade \
             Inkfast",
            message.usable_from
        )));
    }
    message.into_identity().ok_or_else(|| corrupt("is corrupt"))
}

impl proto::Identity {
    /// Converts the stored message. Returns `None` if an id or the key has the wrong length.
    fn into_identity(self) -> Option<DirectoryIdentity> {
        let parse_uuid = |bytes: &[u8]| Uuid::from_slice(bytes).ok();
        // The message calls journals `log` and `logs`. The list is empty for a bookie with a single directory.
        let journal = parse_uuid(&self.log)?;
        let mut journals = BTreeSet::from([journal]);
        for listed in &self.logs {
            journals.insert(parse_uuid(listed)?);
        }

        let bookie = BookieIdentity {
            id: BookieId(parse_uuid(&self.id)?),
            cluster: parse_uuid(&self.cluster)?,
            name: self.name,
            reset_key: self.reset_key.try_into().ok()?,
        };
        Some(DirectoryIdentity { bookie, journal, journals })
    }
}

/// Makes the error of a directory whose disk fails.
pub(crate) fn unusable(dir: &Path, error: &io::Error) -> Error {
    let mut why = inkfast_disk::describe(error);
    if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
        why += "; under systemd, the unit's `ReadWritePaths` must list the directory";
    }
    Error::directory(dir, why)
}

#[cfg(test)]
mod tests {
    use inkfast_disk::MemoryDisk;

    use super::*;

    fn identity(journals: impl IntoIterator<Item = u128>) -> DirectoryIdentity {
        let bookie = BookieIdentity {
            id: BookieId(Uuid::from_u128(1)),
            cluster: Uuid::from_u128(2),
            name: "b1".to_owned(),
            reset_key: [7; RESET_KEY_BYTES],
        };
        let journals = journals.into_iter().map(Uuid::from_u128).collect();
        DirectoryIdentity { bookie, journal: Uuid::from_u128(3), journals }
    }

    #[test]
    fn formatted_directory_has_its_identity() {
        let disk = MemoryDisk::new();
        assert_eq!(load(&disk, Path::new("d")).unwrap(), None);
        format(&disk, Path::new("d"), &identity([3])).unwrap();
        assert_eq!(load(&disk, Path::new("d")).unwrap(), Some(identity([3])));
        write(&disk, Path::new("d"), &identity([3, 4, 5])).unwrap();
        assert_eq!(load(&disk, Path::new("d")).unwrap(), Some(identity([3, 4, 5])));
    }

    #[test]
    fn a_disk_that_became_read_only_is_to_be_checked() {
        const EROFS: i32 = 30;
        let disk = MemoryDisk::new();
        format(&disk, Path::new("d"), &identity([3])).unwrap();
        disk.fail_names(Some(EROFS));
        let error = load(&disk, Path::new("d")).unwrap_err().to_string();
        assert!(error.contains("check it, and mount it again"), "{error}");
        assert!(error.contains("ReadWritePaths") && !error.contains("restore"), "{error}");
    }

    #[test]
    fn only_a_single_directory_is_usable_by_the_first_version() {
        let message = |identity: &DirectoryIdentity| {
            proto::Identity::decode(&encode(identity)[HEADER_BYTES..]).unwrap()
        };
        let single = message(&identity([3]));
        assert_eq!((single.usable_from, single.logs.len()), (1, 0));
        let one_of_two = message(&identity([3, 4]));
        assert_eq!((one_of_two.usable_from, one_of_two.logs.len()), (2, 2));
    }

    #[test]
    fn directory_with_other_files_is_not_formatted() {
        for name in ["photos.zip", "log-old", "spare-key", "spare-log-7", "bookie~"] {
            let disk = MemoryDisk::new();
            disk.create(name).unwrap();
            let error = format(&disk, Path::new("d"), &identity([3])).unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
            assert_eq!(disk.list().unwrap(), [name]);
        }
    }

    #[test]
    fn new_file_system_is_formatted() {
        let disk = MemoryDisk::new();
        for name in ["lost+found", ".DS_Store"] {
            disk.create(name).unwrap();
        }
        format(&disk, Path::new("d"), &identity([3])).unwrap();
        assert_eq!(load(&disk, Path::new("d")).unwrap(), Some(identity([3])));
        assert_eq!(foreign_files(&disk).unwrap(), [""; 0]);
        disk.create("log-old").unwrap();
        assert_eq!(foreign_files(&disk).unwrap(), ["log-old"]);
    }

    #[test]
    fn either_file_is_enough_and_the_other_is_rewritten() {
        let dir = Path::new("d");
        for (bad, good) in [(FILE, COPY), (COPY, FILE)] {
            let corruptions: [&dyn Fn(&MemoryDisk); 4] = [
                &|disk| disk.flip_bit(bad, 50, 1),
                &|disk| disk.open(bad).unwrap().set_len(0).unwrap(),
                &|disk| disk.fail_reads(bad, true),
                &|disk| disk.remove(bad).unwrap(),
            ];
            for (number, corruption) in corruptions.iter().enumerate() {
                let disk = MemoryDisk::new();
                format(&disk, dir, &identity([3, 4])).unwrap();
                corruption(&disk);
                // A missing copy is not corruption: a directory of an early release has none.
                let is_expected = bad == COPY && number == 3;
                let found = read(&disk, dir).unwrap().unwrap().corruption;
                let is_found = found.is_some_and(|found| found.contains(bad));
                assert_eq!(is_found, !is_expected, "{bad}, {number}");
                assert_eq!(load(&disk, dir).unwrap(), Some(identity([3, 4])), "{bad}, {number}");
                assert!(read(&disk, dir).unwrap().unwrap().corruption.is_none(), "{bad}, {number}");
                disk.flip_bit(good, 50, 1);
                assert_eq!(load(&disk, dir).unwrap(), Some(identity([3, 4])), "{bad}, {number}");
                disk.flip_bit(FILE, 50, 1);
                disk.flip_bit(COPY, 50, 1);
                assert!(load(&disk, dir).unwrap_err().to_string().contains("is corrupt"));
            }
        }
    }

    #[test]
    fn directory_with_a_damaged_copy_alone_counts_as_formatted() {
        let disk = MemoryDisk::new();
        format(&disk, Path::new("d"), &identity([3])).unwrap();
        disk.remove(FILE).unwrap();
        disk.flip_bit(COPY, 50, 1);
        assert!(load(&disk, Path::new("d")).unwrap_err().to_string().contains(COPY));
    }

    #[test]
    fn newer_format_is_refused_although_the_copy_is_older() {
        let disk = MemoryDisk::new();
        format(&disk, Path::new("d"), &identity([3])).unwrap();
        let mut newer = proto::Identity::decode(&encode(&identity([3]))[HEADER_BYTES..]).unwrap();
        newer.usable_from = FORMAT_VERSION + 1;
        let message = newer.encode_to_vec();
        let contents = [&MAGIC[..], &crc32c::crc32c(&message).to_le_bytes(), &message].concat();
        disk.open(FILE).unwrap().write_at(0, &contents).unwrap();
        let error = load(&disk, Path::new("d")).unwrap_err().to_string();
        assert!(error.contains("upgrade"), "{error}");
    }

    #[test]
    fn damaged_bytes_are_never_decoded() {
        let good = encode(&identity([3, 4]));
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&bad).is_err(), "bit {bit}");
        }
        for length in 0..good.len() {
            assert!(decode(&good[..length]).is_err(), "cut to {length}");
        }
    }
}
