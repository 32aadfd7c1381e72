//! Finds the logs of an archive by their folders.
//!
//! A log's folder is `logs/<name>/<id>`. The name is *escaped*, and a long one is also *cut*: truncated, with a hash as
//! its suffix. Several logs can have had one name.

use std::collections::BTreeSet;

use futures::future::FutureExt;
use futures::stream::{self, StreamExt};
use inkfast::Error;
use inkfast::internal::LogIdentity;
use uuid::Uuid;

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
        let is_renamed = |archived: &&LogIdentity| {
            archived.id == log.id && archived.cluster == log.cluster && archived.name != log.name
        };
        if let Some(renamed) = self.logs.iter().find(is_renamed) {
            let folder = names::folder(renamed);
            let name = &log.name;
            return Err(Error::Invalid(format!(
                "the folder {folder} has the id of log {name}: if it was renamed, undo that; otherwise move it out \
                 of the archive while you restore {name}"
            )));
        }

        // No log's name escapes to such a folder, so the folder may have been renamed from this log's.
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
        // Reading the id fails if there is no archive at the URL.
        self.id().await?;

        let mut combined = Contents::default();
        if let Some(name) = name {
            combined = self.contents_of(&names::escape(name), Some(name.to_owned())).await?;
        } else {
            let list = |escaped: String| {
                async move {
                    let listed = self.contents_of(&escaped, names::unescape(&escaped)).await;
                    (listed, escaped)
                }
                .boxed()
            };
            let folders = self.folders(LOGS, &mut combined.ignored).await?;
            let mut listings = stream::iter(folders).map(list).buffered(LISTINGS_MAX);
            while let Some((listed, escaped)) = listings.next().await {
                match listed {
                    Ok(Contents { logs, unreadable, ignored }) => {
                        combined.logs.extend(logs);
                        combined.unreadable.extend(unreadable);
                        combined.ignored.extend(ignored);
                    }
                    Err(error) => combined.unreadable.push((format!("{LOGS}/{escaped}"), error)),
                }
            }
        }
        combined.logs.sort();
        Ok(combined)
    }

    /// Returns the clusters whose logs have folders here. It stops at the first name that has a folder of `sought`.
    pub(crate) async fn clusters(&self, sought: Option<Uuid>) -> Result<BTreeSet<Uuid>, Error> {
        let list = |escaped: String| {
            async move { self.folders(&format!("{LOGS}/{escaped}"), &mut Vec::new()).await }.boxed()
        };
        let mut names = self.folders(LOGS, &mut Vec::new()).await?;
        // Other folders, such as `lost+found`, may be unreadable.
        names.retain(|escaped| names::unescape(escaped).is_some() || names::is_cut(escaped));

        let mut clusters = BTreeSet::new();
        let mut listings = stream::iter(names).map(list).buffered(LISTINGS_MAX);
        while let Some(folder_ids) = listings.next().await {
            let parsed = folder_ids?.into_iter().filter_map(|id| names::parse_folder_id(&id));
            clusters.extend(parsed.map(|(cluster, _)| cluster));
            if sought.is_some_and(|sought| clusters.contains(&sought)) {
                break;
            }
        }
        Ok(clusters)
    }

    /// Lists the logs in the folder `logs/<escaped>`. `name` is their unescaped name, if that is known.
    async fn contents_of(&self, escaped: &str, name: Option<String>) -> Result<Contents, Error> {
        let folder = format!("{LOGS}/{escaped}");
        let mut contents = Contents::default();
        // No archiver writes a folder name that neither can be unescaped nor was cut.
        if name.is_none() && !names::is_cut(escaped) {
            self.note_unknown(folder, &mut contents).await?;
            return Ok(contents);
        }
        let folder_ids = self.folders(&folder, &mut contents.ignored).await?;

        // If a file has the name of a log's folder, and that folder is missing, the log counts as unreadable.
        let replaces_folder = |path: &mut String| {
            // The path is `<folder>/<id>`.
            let id = &path[folder.len() + 1..];
            names::parse_folder_id(id).is_some() && !folder_ids.iter().any(|it| it == id)
        };
        for path in contents.ignored.extract_if(.., replaces_folder) {
            let why = format!(
                "{path} is no folder: if it is a symbolic link, mount its target, or remove it to give its records up"
            );
            contents.unreadable.push((path, Error::Metadata(why)));
        }

        let name = match name {
            // The folder's name was truncated, so only the objects have the whole name.
            None => self.whole_name(escaped, &folder_ids).await?,
            Some(name) => Some(name),
        };
        for id in folder_ids {
            let path = format!("{folder}/{id}");
            match names::parse_folder_id(&id) {
                Some((cluster, log_id)) => {
                    // The name is unknown only if the folders have no objects, so no record is left out.
                    if let Some(name) = &name {
                        contents.logs.push(LogIdentity { name: name.clone(), cluster, id: log_id });
                    }
                }
                None => self.note_unknown(path, &mut contents).await?,
            }
        }
        Ok(contents)
    }

    /// Notes a folder that no archiver has named. If a sample finds objects in it, or up to two levels below, it was
    /// renamed and counts as unreadable. Otherwise it belongs to another program or to the file system, and is ignored.
    async fn note_unknown(&self, path: String, contents: &mut Contents) -> Result<(), Error> {
        let mut folders_to_visit = vec![(path.clone(), 0)];
        while let Some((folder, depth)) = folders_to_visit.pop() {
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
                    folders_to_visit.push((format!("{folder}/{name}"), depth + 1));
                }
            }
        }
        contents.ignored.push(path);
        Ok(())
    }

    /// Returns the log name that was cut to `escaped`, from the first objects in its folders. Returns `None` if there
    /// is no object, and fails if no sampled object has a matching name.
    async fn whole_name(
        &self,
        escaped: &str,
        folder_ids: &[String],
    ) -> Result<Option<String>, Error> {
        let mut last_error = None;
        for folder in folder_ids.iter().map(|id| format!("{LOGS}/{escaped}/{id}")) {
            let objects = Pages::new(self, folder.clone(), SAMPLES).next_objects().await?;
            for object in objects.unwrap_or_default().into_iter().take(SAMPLES) {
                let path = format!("{folder}/{object}");
                let name = self.requests.get(&path).await?.and_then(object::log_name);
                if name.as_deref().is_some_and(|name| names::escape(name) == escaped) {
                    return Ok(name);
                }
                let flaw = object::corrupt("it lacks the name of its log");
                last_error = Some(self.unusable(&path, &flaw));
            }
        }
        match last_error {
            Some(error) => Err(error),
            None => Ok(None),
        }
    }

    /// Returns the names of the folders in a folder, and notes the paths of its files.
    async fn folders(
        &self,
        folder: &str,
        file_paths: &mut Vec<String>,
    ) -> Result<Vec<String>, Error> {
        let mut pages = Pages::new(self, folder.to_owned(), LARGE_PAGE);
        let mut folders = Vec::new();
        while let Some(page) = pages.next().await? {
            for Entry { name, bytes } in page.into_iter().filter(|entry| !entry.is_hidden()) {
                // Only a file has a size.
                match bytes {
                    None => folders.push(name),
                    Some(_) => file_paths.push(format!("{folder}/{name}")),
                }
            }
        }
        Ok(folders)
    }
}
