use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use uuid::Uuid;

use super::*;
use crate::bucket::{Bucket, BucketError};
use crate::index::tests::plan;
use crate::object::encode_marker;

/// A folder whose objects are only names. Each is its first position, its end and its epoch.
struct Names {
    starts: Vec<EpochStart>,
    objects: Vec<(u64, u64, u64)>,
    requests: AtomicUsize,
}

fn name(&(first, end, epoch): &(u64, u64, u64)) -> String {
    ObjectName { first, end, epoch, hash: "0".repeat(64) }.to_string()
}

#[async_trait]
impl Bucket for Names {
    fn is_remote(&self) -> bool {
        true
    }

    async fn put(&self, path: &str, _: Bytes) -> Result<(), BucketError> {
        panic!("{path} is written")
    }

    async fn get(&self, _: &str, _: usize) -> Result<Option<Bytes>, BucketError> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        Ok(Some(encode_marker(Uuid::nil())))
    }

    async fn list(&self, _: &str, after: &str, _: usize) -> Result<Vec<Entry>, BucketError> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let starts = self.starts.iter().map(ToString::to_string).filter(|it| it.as_str() > after);
        let rest = &self.objects[self.objects.partition_point(|it| name(it).as_str() <= after)..];
        let names = starts.chain(rest.iter().map(name)).take(PAGE);
        Ok(names.map(|name| Entry { name, bytes: Some(1) }).collect())
    }
}

fn objects(
    positions: Range<u64>,
    records: u64,
    epoch: u64,
) -> impl Iterator<Item = (u64, u64, u64)> {
    positions.step_by(usize::try_from(records).unwrap()).map(move |at| (at, at + records, epoch))
}

fn folder(objects: impl Iterator<Item = (u64, u64, u64)>, starts: &[EpochStart]) -> Arc<Names> {
    let mut objects = Vec::from_iter(objects);
    objects.sort_unstable();
    Arc::new(Names { starts: starts.to_vec(), objects, requests: AtomicUsize::new(0) })
}

/// Returns how a record would be read, and the number of requests to find that out.
async fn find(names: &Arc<Names>, position: u64) -> (String, usize) {
    let archive = Archive::new(Arc::clone(names) as _, "names");
    let listing = FolderListing::open(&archive, &crate::lineage::tests::log(1)).await.unwrap();
    let (index, end) = listing.window(position).await.unwrap();
    assert!(position < end);
    (plan(&index, position..position + 1), names.requests.swap(0, Ordering::Relaxed))
}

#[tokio::test]
async fn a_few_requests_find_a_record_among_500_000_objects() {
    const GAP: u64 = inkfast_protocol::log::GAP;
    // Single records are followed by the largest objects, and by a gap.
    let large = 400_000..400_000 + 250_000 * 50_000;
    let after = large.end + GAP..large.end + GAP + 5_000_000;
    let all = objects(0..400_000, 1, 1).chain(objects(large.clone(), 250_000, 1));
    let names = folder(all.chain(objects(after.clone(), 100, 2)), &[]);
    for (position, epoch) in [
        (0, 1),
        (3999, 1),
        (200_000, 1),
        (649_999, 1),
        (large.end - 1, 1),
        (after.start, 2),
        (after.end - 1, 2),
    ] {
        let (found, requests) = find(&names, position).await;
        assert_eq!(found, format!("{position}..{}@{epoch}", position + 1));
        assert!(requests <= 30, "{requests} requests for {position}");
    }
    let (found, requests) = find(&names, after.start - 1).await;
    assert_eq!(found, format!("lost {}..{}", after.start - 1, after.start));
    assert!(requests <= 45, "{requests} requests for a gap");
    assert_eq!(find(&names, after.end).await.0, format!("lost {}..{}", after.end, u64::MAX));
}

#[tokio::test]
async fn a_window_has_a_long_object_that_many_short_ones_follow() {
    let names = folder(objects(0..30_000, 1, 1).chain([(10_000, 90_000, 1)]), &[]);
    assert_eq!(find(&names, 80_000).await.0, "80000..80001@1");
}

#[tokio::test]
async fn a_window_shows_a_divergence_that_has_begun_far_before_it() {
    let all = || objects(0..30_000, 1, 1).chain(objects(5000..5010, 1, 2));
    let marked = folder(all(), &[EpochStart { epoch: 2, first: 5000 }]);
    assert!(find(&marked, 20_000).await.0.starts_with("diverged 20000.."));
    // Earlier releases have marked none.
    let unmarked = folder(all(), &[]);
    assert!(find(&unmarked, 5005).await.0.starts_with("diverged 5005.."));
    let archive = Archive::new(unmarked, "names");
    let summary = archive.folder_summary(&crate::lineage::tests::log(1)).await.unwrap();
    assert_eq!(
        (summary.objects, summary.index.divergences()[0].positions.clone()),
        (30_010, 5000..30_000)
    );
}

#[tokio::test]
async fn a_complete_listing_has_the_long_object_of_the_newest_history() {
    let names = folder(objects(0..30_000, 1, 1).chain([(5000, 25_000, 2)]), &[]);
    let mut listing =
        FolderListing::open(&Archive::new(names, "names"), &crate::lineage::tests::log(1))
            .await
            .unwrap();
    listing.complete().await.unwrap();
    let newest =
        listing.window(20_000).await.unwrap().0.resolve(Some(inkfast::internal::Branch::Newest));
    assert_eq!(plan(&newest, 20_000..20_001), "20000..20001@2");
}
