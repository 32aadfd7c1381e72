//! Finds the logs of an archive by their folders.

use futures::future::FutureExt;
use futures::stream::{self, StreamExt};
use inkfast::Error;
use inkfast::internal::LogIdentity;

use crate::Archive;
use crate::bucket::Entry;
use crate::listing::{LARGE_PAGE, Pages, SAMPLES};
use crate::names::{self, LOGS};
use crate::object;

/// How many names are listed at once.
const LISTINGS_MAX: usize = 16;

/// The logs of an archive, or those that have had one name.
#[derive(Debug, Default)]
pub struct Contents {
    /// The logs, in sorted order.
    pub logs: Vec<LogIdentity>,
    /// The paths of the folders that may be logs, but cannot be read. The error is [`Error::Metadata`] if their names are
    /// not understood.
    pub unreadable: Vec<(String, Error)>,
    /// The paths of the files and the foreign folders among them, except hidden ones.
    pub ignored: Vec<String>,
}

impl Contents {
    /// Returns the logs that have had a name. Fails if the name's folder, or one in it, is unreadable.
    pub(crate) fn all_named(&self, name: &str) -> Result<&[LogIdentity], Error> {
        self.check_readable(|folder| folder == names::escape(name))?;
        let start = self.logs.partition_point(|log| log.name.as_str() < name);
        let end = self.logs.partition_point(|log| log.name.as_str() <= name);
        Ok(&self.logs[start..end])
    }

    /// Fails if records of a log may be under another name: one that has the log's id, or one that no log can have.
    pub(crate) fn check_not_renamed(&self, log: &LogIdentity) -> Result<(), Error> {
        let is_renamed = |other: &&LogIdentity| {
            other.id == log.id && other.cluster == log.cluster && other.name != log.name
        };
        if let Some(renamed) = self.logs.iter().find(is_renamed) {
            let found = names::folder(renamed);
            let name = &log.name;
            return Err(Error::Invalid(format!(
                "the folder {found} has the id of log {name}: if it was renamed, undo that; otherwise move it out \
                 of the archive while you restore {name}"
            )));
        }
        self.check_readable(|folder| names::unescape(folder).is_none() && !names::is_cut(folder))
    }

    /// Fails if a folder `logs/<name>`, or one in it, is unreadable, and `is_wanted` accepts that escaped name.
    fn check_readable(&self, is_wanted: impl Fn(&str) -> bool) -> Result<(), Error> {
        for (path, error) in &self.unreadable {
            // The path is `logs/<name>`, or `logs/<name>/<id>`.
            if let Some(escaped_name) = path.split('/').nth(1)
                && is_wanted(escaped_name)
            {
                return Err(error.clone());
            }
        }
        Ok(())
    }
}

#[doc(hidden)]
impl Archive {
    /// Returns the logs that have had a name. They are sorted.
    pub async fn logs(&self, name: &str) -> Result<Vec<LogIdentity>, Error> {
        Ok(self.contents(Some(name)).await?.logs)
    }

    /// Lists the logs that have had a name, or all logs. In the latter case, a name that cannot be listed is reported
    /// as unreadable, and does not fail the call.
    pub async fn contents(&self, name: Option<&str>) -> Result<Contents, Error> {
        self.id().await?;
        let mut all = Contents::default();
        if let Some(name) = name {
            all = self.contents_of(&names::escape(name), Some(name.to_owned())).await?;
        } else {
            let list = |escaped: String| {
                async move {
                    let found = self.contents_of(&escaped, names::unescape(&escaped)).await;
                    (found, escaped)
                }
                .boxed()
            };
            let folders = self.folders(LOGS, &mut all.ignored).await?;
            let mut listings = stream::iter(folders).map(list).buffered(LISTINGS_MAX);
            while let Some((found, escaped)) = listings.next().await {
                match found {
                    Ok(Contents { logs, unreadable, ignored }) => {
                        all.logs.extend(logs);
                        all.unreadable.extend(unreadable);
                        all.ignored.extend(ignored);
                    }
                    Err(error) => all.unreadable.push((format!("{LOGS}/{escaped}"), error)),
                }
            }
        }
        all.logs.sort();
        Ok(all)
    }

    /// Lists the logs in the folder `logs/<escaped>`. `name` is their unescaped name, if that is known.
    async fn contents_of(&self, escaped: &str, name: Option<String>) -> Result<Contents, Error> {
        let folder = format!("{LOGS}/{escaped}");
        let mut contents = Contents::default();
        if name.is_none() && !names::is_cut(escaped) {
            self.note_unknown(folder, &mut contents).await?;
            return Ok(contents);
        }
        let ids = self.folders(&folder, &mut contents.ignored).await?;

        // If a file has the name of a log's folder, and that folder is missing, the log counts as unreadable.
        let replaces_folder = |path: &mut String| {
            let id = &path[folder.len() + 1..];
            names::parse_folder_id(id).is_some() && !ids.iter().any(|it| it == id)
        };
        for path in contents.ignored.extract_if(.., replaces_folder) {
            let why = format!(
                "{path} is no folder: if it is a symbolic link, mount its target, or remove it to give its records up"
            );
            contents.unreadable.push((path, Error::Metadata(why)));
        }

        let name = match name {
            // The folder's name was truncated, so only the objects have the whole name.
            None => self.whole_name(escaped, &ids).await?,
            Some(name) => Some(name),
        };
        for id in ids {
            let path = format!("{folder}/{id}");
            match names::parse_folder_id(&id) {
                Some((cluster, log_id)) => {
                    if let Some(name) = &name {
                        contents.logs.push(LogIdentity { name: name.clone(), cluster, id: log_id });
                    }
                }
                None => self.note_unknown(path, &mut contents).await?,
            }
        }
        Ok(contents)
    }

    /// Notes a folder that no archiver has named. It was renamed if objects are in it, or up to two levels below.
    /// Otherwise it belongs to another program, or to the file system.
    async fn note_unknown(&self, path: String, contents: &mut Contents) -> Result<(), Error> {
        let mut folders = vec![(path.clone(), 0)];
        while let Some((folder, depth)) = folders.pop() {
            let entries = match Pages::new(self, folder.clone(), SAMPLES).next().await {
                // The bucket refuses to list this folder.
                Err(Error::Invalid(_)) => continue,
                page => page?.unwrap_or_default(),
            };
            for Entry { name, bytes } in entries.into_iter().take(SAMPLES) {
                if names::resembles_object(&name) {
                    let error = Error::Metadata(format!(
                        "no archiver gives a folder the name {path}: undo its renaming, or move it out of the archive \
                         to give its records up"
                    ));
                    contents.unreadable.push((path, error));
                    return Ok(());
                }
                let is_folder = bytes.is_none();
                if is_folder && depth < 2 {
                    folders.push((format!("{folder}/{name}"), depth + 1));
                }
            }
        }
        contents.ignored.push(path);
        Ok(())
    }

    /// Returns the name of a log from one of its objects. Returns none if it has no object.
    async fn whole_name(&self, escaped: &str, ids: &[String]) -> Result<Option<String>, Error> {
        let mut corrupt = None;
        for folder in ids.iter().map(|id| format!("{LOGS}/{escaped}/{id}")) {
            let objects = Pages::new(self, folder.clone(), SAMPLES).next_objects().await?;
            for object in objects.unwrap_or_default().into_iter().take(SAMPLES) {
                let path = format!("{folder}/{object}");
                let name = self.requests.get(&path).await?.and_then(object::log_name);
                if name.as_deref().is_some_and(|name| names::escape(name) == escaped) {
                    return Ok(name);
                }
                let flaw = object::corrupt("it lacks the name of its log");
                corrupt = Some(self.unusable(&path, &flaw));
            }
        }
        match corrupt {
            Some(error) => Err(error),
            None => Ok(None),
        }
    }

    /// Returns the names of the folders in a folder, and notes the paths of its files.
    async fn folders(&self, folder: &str, files: &mut Vec<String>) -> Result<Vec<String>, Error> {
        let mut pages = Pages::new(self, folder.to_owned(), LARGE_PAGE);
        let mut folders = Vec::new();
        while let Some(page) = pages.next().await? {
            for Entry { name, bytes } in page.into_iter().filter(|entry| !entry.is_hidden()) {
                match bytes {
                    None => folders.push(name),
                    Some(_) => files.push(format!("{folder}/{name}")),
                }
            }
        }
        Ok(folders)
    }
}
