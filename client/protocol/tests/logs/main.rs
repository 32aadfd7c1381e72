//! Random schedules of a log: clients take it over, write, roll, trim and delete it, and bookies end
//! its last segment, all at once.
//!
//! Transactions take effect late, or without an answer. Each ledger has one bookie, because the
//! schedules of the ledger protocol cover quorums. The promises must hold after every step. Once there
//! are no more faults, all operations must end, and a new writer must get its records confirmed.
//!
//! `PROPTEST_CASES` sets the number of schedules.

#![expect(clippy::unwrap_used, reason = "tests")]

use proptest::prelude::*;

use restore::Past;
use world::World;

mod client;
#[path = "../fixtures/mod.rs"]
mod fixtures;
mod oracle;
mod restore;
mod store;
mod world;

/// The number of schedules, unless the environment sets another.
const CASES: u32 = 4000;
const STEPS_MAX: usize = 250;

/// A step of a schedule. Its number picks one of the possible clients, operations or ledgers.
#[derive(Clone, Debug)]
enum Step {
    TakeOver,
    /// From the present writer only.
    TakeOverAfter,
    Append(usize),
    /// A writer's record arrives at the bookie.
    Store(usize),
    /// A writer gets an acknowledgement.
    Acknowledge(usize),
    Roll(usize),
    Trim(usize),
    /// Of the log that a client knows, which may have been deleted.
    TrimKnown(usize),
    Delete,
    /// A bookie recovers the last segment or, if that is closed, ends it: now, or as a delayed transaction.
    EndSegment(bool),
    /// A request of an operation is executed and answered.
    Response(usize),
    /// A transaction is executed without an answer.
    LoseAnswer(usize),
    /// A transaction gets no answer, and may take effect later.
    Delay(usize),
    /// A delayed transaction takes effect.
    Land(usize),
    /// Re-replication changes a ledger's metadata.
    Rereplicate(usize),
    /// An operator recovers a ledger.
    Recover(usize),
    /// An operator forces the end of a ledger that has lost some entries.
    ForceEnd(usize),
    /// The metastore is restored from a backup of the current state: every log is marked.
    Restore,
}

fn pick() -> impl Strategy<Value = usize> {
    any::<u16>().prop_map(usize::from)
}

fn step(rare: u32) -> impl Strategy<Value = Step> {
    prop_oneof![
        80 * rare => pick().prop_map(Step::Response),
        20 * rare => pick().prop_map(Step::Append),
        20 * rare => pick().prop_map(Step::Store),
        20 * rare => pick().prop_map(Step::Acknowledge),
        6 * rare => Just(Step::TakeOver),
        4 * rare => Just(Step::TakeOverAfter),
        8 * rare => pick().prop_map(Step::Roll),
        6 * rare => pick().prop_map(Step::LoseAnswer),
        6 * rare => pick().prop_map(Step::Delay),
        6 * rare => pick().prop_map(Step::Land),
        4 * rare => pick().prop_map(Step::Trim),
        2 * rare => pick().prop_map(Step::TrimKnown),
        8 * rare => any::<bool>().prop_map(Step::EndSegment),
        2 * rare => pick().prop_map(Step::Rereplicate),
        2 * rare => pick().prop_map(Step::Recover),
        rare => Just(Step::Delete),
        1 => pick().prop_map(Step::ForceEnd),
        1 => Just(Step::Restore),
    ]
}

fn run(steps: Vec<Step>, mut observe: impl FnMut(&World)) -> World {
    let mut world = World::default();
    for step in steps {
        match step {
            Step::TakeOver => world.take_over(),
            Step::TakeOverAfter => world.take_over_after(),
            Step::Append(which) => world.append(which),
            Step::Store(which) => world.store_record(which),
            Step::Acknowledge(which) => world.acknowledge(which),
            Step::Roll(which) => world.roll(which),
            Step::Trim(before) => world.trim(before),
            Step::TrimKnown(which) => world.trim_known(which),
            Step::EndSegment(is_delayed) => world.end_segment(is_delayed),
            Step::Delete => world.delete(),
            Step::Response(which) => world.respond(which),
            Step::LoseAnswer(which) => world.lose_answer(which),
            Step::Delay(which) => world.delay(which),
            Step::Land(which) => world.store.land(which),
            Step::Rereplicate(which) => world.store.rereplicate(which),
            Step::Recover(which) => world.store.recover_any(which),
            Step::ForceEnd(which) => world.force_end(which),
            Step::Restore => world.restore(),
        }
        world.check();
        observe(&world);
    }
    world
}

proptest! {
    #![proptest_config(fixtures::schedules(CASES))]

    #[test]
    fn every_schedule_keeps_the_promises_of_logs(
        steps in prop::collection::vec(step(20), 0..STEPS_MAX),
    ) {
        run(steps, |_| ()).finish();
    }

    #[test]
    fn a_restore_from_any_earlier_state_keeps_every_record_at_its_position(
        steps in prop::collection::vec(step(20), 0..STEPS_MAX),
        collected: u64,
    ) {
        let mut past = Past::default();
        run(steps, |world| past.note(&world.store));
        past.check(collected);
    }

    #[test]
    fn lost_records_leave_a_gap(steps in prop::collection::vec(step(2), 0..STEPS_MAX)) {
        run(steps, |_| ()).finish();
    }
}
