//! A store whose disk fails for a while.

use tokio::time::{Instant, sleep, timeout};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Waits until the store is writable, and returns how long that has taken.
async fn reopened(world: &World) -> Duration {
    let began = Instant::now();
    let mut read_only = world.store.read_only();
    assert!(*read_only.borrow());
    timeout(HOUR, read_only.wait_for(|read_only| !read_only)).await.unwrap().unwrap();
    began.elapsed()
}

async fn fail_journal(world: &World, ledger: u64) {
    world.disk.fail_next_sync();
    let refused = world.add(&writer(1), &entry(ledger, 0, "refused")).await;
    assert!(matches!(refused, Err(Refusal::ReadOnly(_))), "{refused:?}");
}

fn journal_file_name(world: &World) -> String {
    world.disk.list().unwrap().into_iter().find(|name| name.starts_with("log-")).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_reopened_store_keeps_all_that_it_has_acknowledged_or_served() {
    for is_index in [false, true] {
        let world = World::new().await;
        world.add(&writer(1), &entry(7, 0, "a")).await.unwrap();
        world.store.note_refilled(ledger(7), EntryId::FIRST).await;
        world.store.fence(ledger(6)).await.unwrap();
        if is_index {
            world.disk.fail_next_sync();
            world.store.checkpoint().await.unwrap_err();
        } else {
            fail_journal(&world, 8).await;
        }
        assert!(reopened(&world).await < Duration::from_secs(5));
        let status = world.store.status(ledger(7)).await.unwrap();
        assert_eq!(status.last_add_confirmed, Some(EntryId::FIRST));
        assert_eq!(world.add(&writer(1), &entry(6, 0, "late")).await, Err(Refusal::Fenced));
        world.add(&writer(1), &entry(7, 1, "b")).await.unwrap();
        let in_doubt = world.read(8, 0).await;

        let world = world.crash().await;
        assert_eq!(world.read(7, 0).await, Ok(entry(7, 0, "a")));
        assert_eq!(world.read(7, 1).await, Ok(entry(7, 1, "b")));
        assert_eq!(world.read(8, 0).await, in_doubt);
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_serves_reads_while_its_disk_keeps_failing() {
    let world = World::new().await;
    world.add(&writer(1), &entry(7, 0, "a")).await.unwrap();
    world.disk.fail_syncs(&journal_file_name(&world), true);
    fail_journal(&world, 8).await;
    for prognosis in [Prognosis::Reopens, Prognosis::KeepsFailing] {
        sleep(HOUR / 20).await;
        assert_eq!(world.store.prognosis(), prognosis);
        assert_eq!(world.read(7, 0).await, Ok(entry(7, 0, "a")));
    }
    world.disk.fail_syncs(&journal_file_name(&world), false);
    assert!(reopened(&world).await < Duration::from_secs(6));
}

#[tokio::test(start_paused = true)]
async fn a_file_system_that_is_read_only_or_has_shut_down_needs_a_new_mount() {
    const EIO: i32 = 5;
    const EROFS: i32 = 30;
    for errno in [EIO, EROFS] {
        let world = World::new().await;
        fail_journal(&world, 8).await;
        world.disk.fail_names(Some(errno));
        for wait in [Duration::from_secs(10), HOUR] {
            sleep(wait).await;
            assert_eq!(world.store.prognosis(), Prognosis::NeedsMount, "errno {errno}");
        }
        // A remount in place needs no restart.
        world.disk.fail_names(None);
        reopened(&world).await;
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_failures_keep_a_store_out_until_they_have_passed() {
    let world = World::new().await;
    let mut rest = Duration::ZERO;
    for ledger in 0..10 {
        fail_journal(&world, ledger).await;
        rest = reopened(&world).await;
    }
    assert!(rest > HOUR / 10, "{rest:?}");
    sleep(HOUR / 60).await;
    fail_journal(&world, 10).await;
    assert!(reopened(&world).await < Duration::from_secs(5));
    assert_eq!(world.store.prognosis(), Prognosis::KeepsFailing);
    sleep(HOUR).await;
    fail_journal(&world, 11).await;
    reopened(&world).await;
    assert_eq!(world.store.prognosis(), Prognosis::Reopens);
}

#[tokio::test(start_paused = true)]
async fn a_journal_that_has_lost_acknowledged_batches_is_not_reopened() {
    let world = World::new().await;
    world.add(&writer(1), &entry(7, 0, "a")).await.unwrap();
    let handle = world.disk.open(&journal_file_name(&world)).unwrap();
    let mut earlier = vec![0; usize::try_from(handle.len_bytes().unwrap()).unwrap()];
    handle.read_at(0, &mut earlier).unwrap();
    world.add(&writer(1), &entry(7, 1, "b")).await.unwrap();

    fail_journal(&world, 8).await;
    handle.set_len(0).unwrap();
    handle.write_at(0, &earlier).unwrap();
    handle.sync_data().unwrap();
    sleep(HOUR).await;
    assert_eq!(world.store.prognosis(), Prognosis::NeedsRestart);
    assert_ne!(world.read(7, 1).await, Err(Refusal::Absent));
}
