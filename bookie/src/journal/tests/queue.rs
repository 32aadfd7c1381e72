//! The queue and the task that writes: group commit, failures and retries.

use std::time::Duration;

use futures::FutureExt;
use inkfast_disk::is_full;
use rustix::io::Errno;

use super::*;

#[tokio::test]
async fn appends_queued_during_a_sync_share_the_next_one() {
    let (disk, writer) = new_journal();
    let before = disk.data_syncs();
    let (appender, mut completions) = writer.start(Executor::Yielding);
    appender.push(append(b"first", 0));
    // The writer takes the first append and starts. The others are queued without an await.
    tokio::task::yield_now().await;
    (1..=1000).for_each(|token| appender.push(append(b"later", token)));
    let first = completions.next().await.unwrap().unwrap().appends;
    assert_eq!(first.iter().map(|durable| durable.token).collect::<Vec<_>>(), [0]);
    // The executor wrote it in the same job.
    let second = completions.next().now_or_never().unwrap().unwrap().unwrap().appends;
    let tokens: Vec<_> = second.iter().map(|durable| durable.token).collect();
    assert_eq!(tokens, (1..=1000).collect::<Vec<_>>());
    assert_eq!(disk.data_syncs() - before, 2);
    drop(appender);
    assert_eq!(completions.next().await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_small_batch_is_made_once_and_each_batch_has_its_own_time() {
    const DELAY: Duration = Duration::from_millis(3);
    let (_, writer) = new_journal();
    let (appender, mut completions) = writer.start(Executor::Delayed(|| DELAY));
    appender.request_small_batch();
    for token in 0..5 {
        appender.push(append(b"record", token));
    }
    // These arrive while the small batch is written.
    tokio::time::sleep(DELAY).await;
    for token in 5..7 {
        appender.push(append(b"record", token));
    }
    for append_count in [1, 4, 2] {
        let batch = completions.next().await.unwrap().unwrap();
        assert_eq!(batch.appends.len(), append_count);
        assert_eq!(batch.took, 2 * DELAY);
    }
}

#[tokio::test]
async fn a_full_queue_waits_and_batches_are_bounded() {
    let (_, writer) = new_journal();
    let (appender, mut completions) = writer.start(Executor::Inline);
    let payload = vec![7; 2 << 20];
    (0..5).for_each(|token| appender.push(append(&payload, token)));
    tokio::select! {
        biased;
        _ = appender.ready() => panic!("a full queue is ready"),
        () = std::future::ready(()) => {}
    }
    let mut given = 0;
    while given < 5 {
        let batch = completions.next().await.unwrap().unwrap().appends;
        assert!(batch.len() <= 2);
        given += batch.len();
    }
    appender.ready().await.unwrap();
}

#[tokio::test]
async fn batches_that_wait_for_their_consumer_stay_in_order() {
    let (disk, writer) = new_journal();
    let before = disk.data_syncs();
    let (appender, mut completions) = writer.start(Executor::Inline);
    let payload = vec![7; 2 << 20];
    (0..30).for_each(|token| appender.push(append(&payload, token)));
    // Eight batches wait, and the writer holds one more.
    tokio::task::yield_now().await;
    assert_eq!(disk.data_syncs() - before, 9);
    drop(appender);
    let mut tokens = Vec::new();
    while let Some(batch) = completions.next().await.unwrap() {
        tokens.extend(batch.appends.iter().map(|durable| durable.token));
    }
    assert_eq!(tokens, (0..30).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_failed_sync_is_final() {
    for full in [false, true] {
        let (disk, writer) = new_journal();
        let (appender, mut completions) = writer.start(Executor::Inline);
        appender.push(append(b"durable", 1));
        let durable = completions.next().await.unwrap().unwrap().appends.remove(0);
        if full {
            // As on a file system that cannot allocate ahead.
            let handle = disk.open(&durable.locations[0].file.to_string()).unwrap();
            handle.set_len(handle.len_bytes().unwrap()).unwrap();
            disk.set_capacity_bytes(Some((START + BLOCK) as usize + 110))
        } else {
            disk.fail_next_sync()
        }
        appender.push(append(b"lost", 2));
        for _ in 0..2 {
            let JournalFailed(why) = completions.next().await.unwrap_err();
            assert!(why.to_string().contains("cannot write to log-0000"), "{why}");
            let JournalError::Io { source, .. } = &*why else { panic!("{why}") };
            assert_eq!(source.kind() == io::ErrorKind::StorageFull, full);
            disk.set_capacity_bytes(None);
            appender.ready().await.unwrap_err();
            appender.push(append(b"dropped", 3));
        }
        disk.crash(Unsynced::Lost);
        let (mut writer, shown, replayed) = reopen(&disk);
        assert_eq!(shown, [(durable.locations[0], b"durable".to_vec())]);
        assert_eq!(replayed.corruptions, []);
        commit(&mut writer, &payloads(&["continues"])).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_makes_writes_wait() {
    // In the growing file, and where the next one has to be created.
    for file_bytes_max in [JOURNAL_FILE_BYTES_MAX, SMALL] {
        let disk = MemoryDisk::new();
        create(&disk, JOURNAL).unwrap();
        let (mut writer, ..) = try_open(&disk, file_bytes_max).unwrap();
        let mut all = commit(&mut writer, &payloads(&["before"])).unwrap();
        let (appender, mut completions) = writer.start(Executor::Inline);
        let used = disk.list().unwrap().iter().map(|name| read(&disk, name).len()).sum::<usize>();
        disk.set_capacity_bytes(Some(used + 1000));
        let long = vec![7; 40_000];
        appender.push(append(&long, long.clone()));
        appender.push(append(b"after", b"after".to_vec()));
        let waits = tokio::time::timeout(Duration::from_secs(60), completions.next());
        waits.await.expect_err("the disk is full");
        disk.set_capacity_bytes(None);
        let batch = completions.next().await.unwrap().unwrap();
        let durable = batch.appends.into_iter();
        all.extend(durable.map(|durable| (durable.locations[0], durable.token)));
        drop(appender);
        assert_eq!(completions.next().await.unwrap(), None);
        disk.crash(Unsynced::Lost);
        let (_, shown, replayed) = reopen(&disk);
        assert_eq!((shown, replayed), (all, ReplayReport::default()));
    }
}

/// Starts a journal whose next record needs a new file, and pushes it while no file can be opened.
async fn push_without_files(
    errno: Errno,
) -> (MemoryDisk, Records, Appender<Vec<u8>>, Completions<Vec<u8>>) {
    let (disk, all) = three_files();
    let (writer, ..) = try_open(&disk, SMALL).unwrap();
    let (appender, completions) = writer.start(Executor::Inline);
    disk.fail_names(Some(errno.raw_os_error()));
    appender.push(append(b"the fourth", b"the fourth".to_vec()));
    (disk, all, appender, completions)
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_until_files_can_be_opened() {
    for (errno, lasts) in [(Errno::MFILE, 3600), (Errno::IO, 30)] {
        let (disk, mut all, appender, mut completions) = push_without_files(errno).await;
        let waits = tokio::time::timeout(Duration::from_secs(lasts), completions.next());
        waits.await.expect_err("no file can be opened");
        disk.fail_names(None);
        let batch = completions.next().await.unwrap().unwrap();
        let durable = batch.appends.into_iter();
        all.extend(durable.map(|durable| (durable.locations[0], durable.token)));
        drop(appender);
        assert_eq!(completions.next().await.unwrap(), None);
        disk.crash(Unsynced::Lost);
        let (_, shown, replayed) = try_open(&disk, SMALL).unwrap();
        assert_eq!((shown, replayed), (all, ReplayReport::default()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_permanent_error_is_not_retried_forever() {
    let (disk, all, _appender, mut completions) = push_without_files(Errno::ROFS).await;
    let ends = tokio::time::timeout(Duration::from_secs(120), completions.next());
    let JournalFailed(why) = ends.await.expect("the journal fails").unwrap_err();
    assert!(why.to_string().contains("cannot create log-0000000000000004"), "{why}");
    disk.fail_names(None);
    assert_eq!(try_open(&disk, SMALL).unwrap().1, all);
}

#[tokio::test(start_paused = true)]
async fn a_failed_sync_of_the_directory_is_final() {
    let (disk, _) = three_files();
    let (writer, ..) = try_open(&disk, SMALL).unwrap();
    let (appender, mut completions) = writer.start(Executor::Inline);
    disk.fail_next_names_sync();
    appender.push(append(b"the fourth", ()));
    completions.next().await.unwrap_err();
    assert!(!disk.list().unwrap().contains(&name(4)));
}

#[tokio::test]
async fn a_closed_journal_does_not_wait_for_disk_space() {
    let (disk, writer) = new_journal();
    disk.set_capacity_bytes(Some(START as usize));
    let (appender, mut completions) = writer.start(Executor::Inline);
    appender.push(append(b"no space", ()));
    drop(appender);
    let JournalFailed(why) = completions.next().await.unwrap_err();
    let JournalError::Io { source, .. } = &*why else { panic!("{why}") };
    assert!(is_full(source), "{why}");
}

#[test]
fn replayed_records_are_durable_even_after_a_failed_sync() {
    let (disk, mut writer) = new_journal();
    commit(&mut writer, &payloads(&["durable"])).unwrap();
    disk.fail_next_sync();
    commit(&mut writer, &payloads(&["in the cache alone"])).unwrap_err();
    // The process ends, and the page cache stays. The replay reads past it.
    let (_, shown, _) = reopen(&disk);
    assert_eq!(shown.len(), 1);
    disk.crash(Unsynced::Lost);
    assert_eq!(reopen(&disk).1, shown);
}

#[tokio::test]
async fn a_writer_that_panics_fails_the_journal() {
    let (disk, writer) = new_journal();
    let files = writer.files().clone();
    let next = JournalFileNumber(u32::MAX);
    let settings = settings(JOURNAL_FILE_BYTES_MAX);
    let writer = JournalWriter::new(Arc::new(disk), settings, files, writer.position(), next);
    let (appender, mut completions) = writer.start(Executor::Inline);
    appender.push(append(b"beyond the last file number", ()));
    let JournalFailed(why) = completions.next().await.unwrap_err();
    assert!(matches!(*why, JournalError::Stopped));
    appender.ready().await.unwrap_err();
}
