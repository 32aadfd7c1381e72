//! Lists the folder of a log, which can have millions of objects.
//!
//! A read needs a [window](FolderListing::window) around its position. Names sort by position, so a few pages find that,
//! however long the history is. A [`FolderSummary`] takes all pages, but keeps only the ranges that their objects cover.

use std::collections::{BTreeMap, VecDeque};

use futures::stream::{self, Stream, TryStreamExt};
use inkfast::Error;
use inkfast::internal::LogIdentity;

use crate::Archive;
use crate::bucket::Entry;
use crate::index::Index;
use crate::names::{self, EpochStart, ObjectName};
use crate::object::OBJECT_RECORDS_MAX;

/// The entries on a page of S3.
const PAGE: usize = 1000;
/// The entries on a page of a summary. A directory is read in full for each page.
pub(crate) const LARGE_PAGE: usize = 100_000;
/// A folder with up to this many objects is listed once, as a whole.
const SMALL_FOLDER: usize = 3000;
/// How many objects a summary keeps of each end, in case some are unusable.
pub(crate) const SAMPLES: usize = 8;

/// The beginning of a folder's listing.
pub(crate) struct FolderListing {
    archive: Archive,
    log: LogIdentity,
    starts: Vec<EpochStart>,
    /// The objects that were listed so far, in order.
    listed: Vec<ObjectName>,
    ignored: Option<(usize, String)>,
    /// The pages that are not listed yet, or `None` if the listing is complete.
    rest: Option<Pages>,
}

/// A summary of a whole folder.
#[derive(Clone, Debug)]
pub struct FolderSummary {
    /// The positions that its objects have.
    pub index: Index,
    /// The number of objects.
    pub objects: usize,
    /// Their size.
    pub bytes: u64,
    /// The number of entries that are neither objects nor hidden, and the name of one.
    pub ignored: Option<(usize, String)>,
    pub(crate) first: Vec<ObjectName>,
    pub(crate) last: VecDeque<ObjectName>,
}

/// The pages of a folder that follow a key.
pub(crate) struct Pages {
    archive: Archive,
    folder: String,
    after: String,
    limit: usize,
}

impl FolderListing {
    /// Lists the beginning of a log's folder, or all of a small one.
    pub(crate) async fn open(archive: &Archive, log: &LogIdentity) -> Result<Self, Error> {
        // Read the marker first. Its timeout is shorter than that of a listing, so a hung archive is detected sooner.
        archive.id().await?;
        let mut listing = Self {
            archive: archive.clone(),
            log: log.clone(),
            starts: Vec::new(),
            listed: Vec::new(),
            ignored: None,
            rest: Some(Pages::of(archive, log, PAGE)),
        };
        listing.extend(SMALL_FOLDER).await?;
        Ok(listing)
    }

    /// Lists the rest of the folder too. A window may omit objects that others overlap, and these are needed once a
    /// branch or an unusable object excludes the others.
    pub(crate) async fn complete(&mut self) -> Result<(), Error> {
        if let Some(pages) = &mut self.rest {
            pages.limit = LARGE_PAGE;
        }
        self.extend(usize::MAX).await
    }

    /// Lists pages until more than `objects_max` objects are listed, or the folder ends.
    async fn extend(&mut self, objects_max: usize) -> Result<(), Error> {
        while let Some(pages) = &mut self.rest
            && self.listed.len() <= objects_max
        {
            let Some(page) = pages.next().await? else {
                self.rest = None;
                break;
            };
            for entry in page {
                // `classify` notes an entry that is not an object in `starts` or `ignored`, unless it is hidden.
                if let Some(object) = classify(entry, &mut self.starts, &mut self.ignored) {
                    self.listed.push(object);
                }
            }
        }
        Ok(())
    }

    /// Returns the summary of the objects that were listed.
    pub(crate) fn into_summary(self) -> FolderSummary {
        let mut summary = FolderSummary::of(Index::new(self.log, self.listed.clone(), Vec::new()));
        for object in &self.listed {
            summary.count(object, 0);
        }
        FolderSummary { ignored: self.ignored, ..summary }
    }

    /// Returns an index of the objects around a position, and the later position up to which that index is complete.
    pub(crate) async fn window(&self, position: u64) -> Result<(Index, u64), Error> {
        let index_of = |objects| Index::new(self.log.clone(), objects, self.starts.clone());
        // Without remaining pages, the whole folder is listed.
        if self.rest.is_none() {
            return Ok((index_of(self.listed.clone()), u64::MAX));
        }
        // Names sort by their first position, so no unlisted object begins before the last listed one.
        let listed_end = self.listed.last().map_or(u64::MAX, |object| object.first);
        if position < listed_end {
            return Ok((index_of(self.listed.clone()), listed_end));
        }

        let (mut objects, complete_end) = self.around(listed_end, position).await?;
        if !objects.iter().any(|object| (object.first..object.end).contains(&position)) {
            // No nearby object contains the position. Objects may overlap, so a long object that begins much earlier
            // still may. Search as far back as the longest possible object.
            let mut pages = self.pages_from(position.saturating_sub(OBJECT_RECORDS_MAX));
            let window_start = objects.first().map_or(position, |object| object.first);
            while let Some(page) = pages.next_objects().await?
                && page[0].first <= window_start
            {
                let earlier = page.into_iter().filter(|object| object.first <= window_start);
                if let Some(furthest) = earlier.max_by_key(|object| object.end) {
                    objects.push(furthest);
                }
            }
        }

        // Add the folder's first object, so that a missing position counts as a hole, and not as being before the start
        // of the archive.
        objects.push(self.listed[0].clone());
        Ok((index_of(objects), complete_end))
    }

    /// Returns the objects that begin just before, at and just after `position`, and the position up to which that list
    /// is complete. The caller knows that an object begins at `low`, which is at most `position`.
    ///
    /// A bucket lists only forwards, so this searches for a position to list from, the `probe`. With `low` 0 and
    /// `position` 99999, it tries 99500, then 91500, and then 45750, until an object begins in `probe..=position`.
    async fn around(&self, mut low: u64, position: u64) -> Result<(Vec<ObjectName>, u64), Error> {
        // Invariant: no object begins in `high..=position`. The search goes back in growing steps, and then bisects.
        let mut high = position.saturating_add(1);
        let mut step = PAGE as u64 / 2;
        loop {
            let probe = high.saturating_sub(step).max(low + (high - low) / 2);
            let mut pages = self.pages_from(probe);
            let mut objects = pages.next_objects().await?.unwrap_or_default();
            // If no object begins in `probe..=position`, go further back. Stop at `low` in any case, because the object
            // there may have expired.
            let is_probe_too_late = objects.first().is_none_or(|object| position < object.first);
            if is_probe_too_late && low < probe {
                high = probe;
                step = step.saturating_mul(16);
                continue;
            }

            // Keep listing until an object begins after `probe`: whole pages may have objects with the same first
            // position.
            for extra_pages in 0.. {
                if let Some(last_start) = objects.last().map(|object| object.first) {
                    if position < last_start {
                        return Ok((objects, last_start));
                    }
                    // Two pages have not reached `position`, so search again from the last object.
                    if extra_pages > 0 && last_start > probe {
                        low = last_start;
                        // An object that was stored during the search may begin at or after `high`.
                        high = high.max(last_start + 1);
                        break;
                    }
                }
                let Some(next_page) = pages.next_objects().await? else {
                    return Ok((objects, u64::MAX));
                };
                objects.extend(next_page);
            }
        }
    }

    fn pages_from(&self, position: u64) -> Pages {
        Pages { after: ObjectName::prefix(position), ..Pages::of(&self.archive, &self.log, PAGE) }
    }
}

#[doc(hidden)]
impl Archive {
    /// Lists a whole folder, in constant memory.
    pub async fn folder_summary(&self, log: &LogIdentity) -> Result<FolderSummary, Error> {
        // Read the marker first, so that a missing or hung archive is detected before the long listing.
        self.id().await?;

        let mut pages = Pages::of(self, log, LARGE_PAGE);
        let mut starts = Vec::new();
        let mut summary = FolderSummary::of(Index::new(log.clone(), Vec::new(), Vec::new()));
        // Adjacent objects of an epoch are merged: 0..10 and 10..25 become one `ObjectName` for the range 0..25.
        // `growing_ranges` holds the latest range of each epoch.
        let mut ranges = Vec::new();
        let mut growing_ranges = BTreeMap::<u64, ObjectName>::new();
        while let Some(page) = pages.next().await? {
            for entry in page {
                let bytes = entry.bytes.unwrap_or(0);
                let Some(object) = classify(entry, &mut starts, &mut summary.ignored) else {
                    continue;
                };
                summary.count(&object, bytes);

                if let Some(range) = growing_ranges.get_mut(&object.epoch)
                    && object.first <= range.end
                {
                    range.end = range.end.max(object.end);
                    continue;
                }
                let replaced = growing_ranges.insert(object.epoch, object);
                if let Some(previous) = replaced {
                    ranges.push(previous);
                }
            }
        }
        ranges.extend(growing_ranges.into_values());
        Ok(FolderSummary { index: Index::new(log.clone(), ranges, starts), ..summary })
    }

    /// Lists the objects of a folder.
    pub fn objects(
        &self,
        log: &LogIdentity,
    ) -> impl Stream<Item = Result<ObjectName, Error>> + use<> {
        let next_page = async |mut pages: Pages| {
            let page = pages.next_objects().await?;
            let Some(page) = page else { return Ok::<_, Error>(None) };
            let objects = stream::iter(page.into_iter().map(Ok));
            Ok(Some((objects, pages)))
        };
        stream::try_unfold(Pages::of(self, log, LARGE_PAGE), next_page).try_flatten()
    }
}

impl FolderSummary {
    /// Returns a summary with this index, in which no object is counted yet.
    pub(crate) const fn of(index: Index) -> Self {
        Self {
            index,
            objects: 0,
            bytes: 0,
            ignored: None,
            first: Vec::new(),
            last: VecDeque::new(),
        }
    }

    /// Fails if the folder has no object left, but a file that was probably one.
    pub fn check_names(&self) -> Result<(), Error> {
        match &self.ignored {
            Some((_, example)) if self.objects == 0 && names::resembles_object(example) => {
                Err(Error::Invalid(format!(
                    "the folder of log {} has no object, but other files such as {example}: undo their renaming",
                    self.index.log.name
                )))
            }
            _ => Ok(()),
        }
    }

    /// Adds an object to the totals, and to the samples of the oldest and the newest objects.
    pub(crate) fn count(&mut self, object: &ObjectName, bytes: u64) {
        self.objects += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        if self.first.len() < SAMPLES {
            self.first.push(object.clone());
        }
        self.last.truncate(SAMPLES - 1);
        self.last.push_front(object.clone());
    }
}

impl Pages {
    pub(crate) fn new(archive: &Archive, folder: String, limit: usize) -> Self {
        Self { archive: archive.clone(), folder, after: String::new(), limit }
    }

    fn of(archive: &Archive, log: &LogIdentity, limit: usize) -> Self {
        Self::new(archive, names::folder(log), limit)
    }

    /// Returns the next page. Only an empty one ends a listing, because a server may cut one short without saying so.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        let page = self.archive.requests.list(&self.folder, &self.after, self.limit).await?;
        let Some(last) = page.last() else { return Ok(None) };
        self.after = last.key();
        Ok(Some(page))
    }

    /// Returns the objects of the next page that has any.
    pub(crate) async fn next_objects(&mut self) -> Result<Option<Vec<ObjectName>>, Error> {
        while let Some(page) = self.next().await? {
            let objects = Vec::from_iter(page.iter().filter_map(object));
            if !objects.is_empty() {
                return Ok(Some(objects));
            }
        }
        Ok(None)
    }
}

/// Classifies an entry of a listing. An object is returned, the start of an epoch is added to `starts`, and any other
/// entry that is not hidden is counted in `ignored`. That holds the count, and one name as an example.
fn classify(
    entry: Entry,
    starts: &mut Vec<EpochStart>,
    ignored: &mut Option<(usize, String)>,
) -> Option<ObjectName> {
    if let Some(object) = object(&entry) {
        return Some(object);
    }
    if let Some(start) = EpochStart::parse(&entry.name) {
        starts.push(start);
    } else if !entry.is_hidden() {
        let (count, example) = ignored.get_or_insert_with(|| (0, entry.name.clone()));
        *count += 1;
        // Prefer an example that looks like a renamed object, which `check_names` reports.
        if !names::resembles_object(example) {
            *example = entry.name;
        }
    }
    None
}

fn object(entry: &Entry) -> Option<ObjectName> {
    let is_file = entry.bytes.is_some();
    if is_file { ObjectName::parse(&entry.name) } else { None }
}

#[cfg(test)]
mod tests;
