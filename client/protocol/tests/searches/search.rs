//! Visits every state of a situation, depth first.
#![expect(clippy::print_stdout, reason = "a search prints its size, and the steps to a failure")]

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::fingerprint::Fingerprint;
use crate::messages::Message;
use crate::situation::{Machine, Situation, State, Step};
use crate::world::World;

/// A search that finds more states fails, because it is not complete.
const STATES_MAX: usize = 3_000_000;

/// Something that must happen in at least one state, so that a search is about what it claims.
pub(crate) type Goal = (&'static str, fn(&World) -> bool);

struct Search<'a> {
    /// The fingerprints of the states that were found. Among ten million, two collide with a probability of 3 in a million.
    found: BTreeSet<u64>,
    /// Most responses cause no action, and change at most their machine, which is deterministic. This maps the
    /// fingerprints of such a response and of the machine to the machine's next fingerprint.
    silent_inputs: BTreeMap<(u64, u64), u64>,
    /// The steps from the first state to the current one.
    path: Vec<Step>,
    unreached: Vec<&'a Goal>,
}

/// Checks the invariants in every state of a situation. If one fails, prints the steps that lead there.
pub(crate) fn search(situation: Situation, goals: &[Goal]) {
    let first = State::new(situation);
    let unreached = goals.iter().collect();
    let mut search = Search {
        found: BTreeSet::new(),
        silent_inputs: BTreeMap::new(),
        path: Vec::new(),
        unreached,
    };
    if let Err(failure) =
        catch_unwind(AssertUnwindSafe(|| search.visit(&first, &first.fingerprint())))
    {
        print_path(first, &search.path);
        resume_unwind(failure);
    }

    println!("{} states of {situation:?}", search.found.len());
    let unreached = Vec::from_iter(search.unreached.iter().map(|(name, _)| name));
    assert!(unreached.is_empty(), "it never happens that {unreached:?}");
}

impl Search<'_> {
    fn visit(&mut self, state: &State, fingerprint: &Fingerprint) {
        if !self.found.insert(fingerprint.combined()) {
            return;
        }
        assert!(
            self.found.len() <= STATES_MAX,
            "the search is not complete after {STATES_MAX} states"
        );
        state.world.check();
        self.unreached.retain(|(_, is_reached)| !is_reached(&state.world));

        for step in state.steps() {
            self.path.push(step);
            if let Some((response, machine)) = state.bookie_response(step) {
                self.deliver_response(state, fingerprint, step, (response, machine));
            } else {
                let next = state.after(step);
                self.visit(&next, &next.fingerprint());
            }
            self.path.pop();
        }
    }

    /// Takes a step that delivers a bookie's response, unless it is known to lead to a state that was found before.
    fn deliver_response(
        &mut self,
        state: &State,
        fingerprint: &Fingerprint,
        step: Step,
        (response, machine): (&Message, Machine),
    ) {
        let input = (state.fingerprint_of(response), fingerprint.of_machine(machine));
        if let Some(&after) = self.silent_inputs.get(&input)
            && self.found.contains(&fingerprint.with_machine(machine, after).combined())
        {
            return;
        }

        let next = state.after(step);
        let next_fingerprint = next.fingerprint();
        if next.world.action_count == state.world.action_count {
            self.silent_inputs.insert(input, next_fingerprint.of_machine(machine));
        }
        self.visit(&next, &next_fingerprint);
    }
}

/// Replays a path, and prints each step. The last one is not taken, because it may fail again.
fn print_path(mut state: State, path: &[Step]) {
    for (index, step) in path.iter().enumerate() {
        println!("{index:3}  {}", state.describe(*step));
        if index + 1 < path.len() {
            state = state.after(*step);
        }
    }
}
