//! The cluster that a golden script describes.
//!
//! | Command | Effect |
//! |---|---|
//! | `bookie NAME... [rack=] [group=] [replaces=] [renew=MS] [expires=MS]` | adds running bookies at `NAME:1` |
//! | `set STATE NAME...` | see [`Cluster::set`] |
//! | `ledger NAME... [log=] [state=] [RULE]` | adds a ledger on these bookies; a closed one has ten entries, and an abandoned one is open |
//! | `options LOG [RULE]`, `seal LOG` | stores the options of a log, or seals it |
//! | `members STATES [last=HOST]` | sets the members, and the host of the last one |
//! | `reset` | begins a new cluster |
//!
//! A rule consists of `quorums=E/QW/QA`, `racks=strict|survive` and `group=`.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Debug;
use std::str::FromStr;

use goldenscript::{Argument, Command};
use inkfast::placement::Rule;
use inkfast_catalog::incomplete::{MissingEntries, ReplicaRecord};
use inkfast_catalog::repair::RepairSettings;
use inkfast_catalog::roster::RosterEntry;
use inkfast_catalog::{Cookie, Registration};
use inkfast_protocol::log::{LogMetadata, Segment};
use inkfast_protocol::{
    BookieId, EntryId, LedgerId, LedgerMetadata, LedgerState, MetadataVersion, Placement, Refusal,
    Replication, WriterId,
};
use uuid::Uuid;

use crate::bookies::{Bookie, Bookies};
use crate::health::Members;
use crate::health::members::tests::members;
use crate::logs::Logs;
use crate::open_ledgers::OpenLedgers;
use crate::test_support::bookie;
use crate::unreadable::Unreadable;
use crate::writers::{Report, judge_for_operator};

pub(super) struct Cluster {
    pub(super) members: Members,
    pub(super) ledgers: Vec<LedgerMetadata>,
    abandoned: BTreeSet<LedgerId>,
    /// The name, the registration and the states of each bookie. Its index is its id.
    bookies: Vec<(String, Registration, BTreeSet<String>)>,
    options: BTreeMap<String, Rule>,
    sealed: BTreeSet<String>,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            members: members("Lff"),
            ledgers: Vec::new(),
            abandoned: BTreeSet::new(),
            bookies: Vec::new(),
            options: BTreeMap::new(),
            sealed: BTreeSet::new(),
        }
    }
}

impl Cluster {
    pub(super) fn change(&mut self, command: &Command) -> Result<(), Box<dyn Error>> {
        let first = || first(command).to_owned();
        match command.name.as_str() {
            "bookie" => positional(command).for_each(|name| self.add_bookie(name, command)),
            "set" => positional(command).skip(1).for_each(|name| self.set(&first(), name)),
            "ledger" => self.add_ledger(command),
            "options" => drop(self.options.insert(first(), rule(command))),
            "seal" => drop(self.sealed.insert(first())),
            "members" => {
                self.members = members(&first());
                if let Some(host) = option::<String>(command, "last") {
                    self.members.all.last_mut().unwrap().address = format!("{host}:2");
                }
            }
            "reset" => *self = Self::default(),
            other => return Err(format!("unknown command {other}").into()),
        }
        Ok(())
    }

    /// Adds a state to a bookie. The state `up` removes all others.
    pub(super) fn set(&mut self, state: &str, name: &str) {
        const STATES: &str = "up down unregistered unresponsive faulty full read-only drained incomplete refilling decommissioned waiting";
        assert!(STATES.split(' ').any(|known| known == state), "unknown state {state}");
        let (.., states) = self.bookies.iter_mut().find(|it| it.0 == name).unwrap();
        if state == "up" {
            states.clear();
        }
        states.insert(state.to_owned());
    }

    fn add_bookie(&mut self, name: &str, command: &Command) {
        let replaced = option::<String>(command, "replaces");
        replaced.iter().for_each(|old| self.set("down", old));
        let registration = Registration {
            addresses: vec![format!("{}:1", replaced.as_deref().unwrap_or(name))],
            rack: option(command, "rack"),
            group: option(command, "group"),
            room_bytes: Some(1 << 40),
            certificate_renew_at_ms: option(command, "renew"),
            certificate_ends_at_ms: option(command, "expires"),
            ..Registration::default()
        };
        self.bookies.push((name.to_owned(), registration, BTreeSet::new()));
    }

    fn add_ledger(&mut self, command: &Command) {
        let Rule { replication, placement } = rule(command);
        let id = LedgerId::new(self.ledgers.len() as u64 + 1).unwrap();
        let ensemble = positional(command).map(|name| self.id(name)).collect();
        let state = match option::<String>(command, "state").as_deref() {
            None => LedgerState::Open,
            Some("abandoned") => {
                self.abandoned.insert(id);
                LedgerState::Open
            }
            Some("recovering") => LedgerState::InRecovery,
            Some("closed") => LedgerState::Closed { last: Some(EntryId::new(9)), length: 10 },
            Some("empty") => LedgerState::Closed { last: None, length: 0 },
            Some(other) => panic!("unknown state {other}"),
        };
        self.ledgers.push(LedgerMetadata {
            log: option(command, "log"),
            state,
            custom: placement.to_custom(),
            ..LedgerMetadata::new(id, WriterId(Uuid::nil()), replication, ensemble)
        });
    }

    pub(super) fn id(&self, name: &str) -> BookieId {
        bookie(self.bookies.iter().position(|it| it.0 == name).unwrap() + 100)
    }

    /// Replaces the ids of the bookies by their names in angle brackets.
    pub(super) fn with_names(&self, text: &str) -> String {
        let replace = |text: String, (name, ..): &(String, _, _)| {
            text.replace(&self.id(name).to_string(), &format!("<{name}>"))
        };
        self.bookies.iter().fold(text.to_owned(), replace)
    }

    pub(super) fn bookies(&self) -> Bookies {
        let is_occupied = |addresses: &Vec<String>| {
            self.bookies
                .iter()
                .any(|(_, it, states)| it.addresses == *addresses && !states.contains("down"))
        };
        let build = |(name, registration, states): &(String, Registration, BTreeSet<String>)| {
            let id = self.id(name);
            let is = |state: &str| states.contains(state);
            let read_only = ["full", "read-only", "drained"].into_iter().find(|state| is(state));
            let entry = RosterEntry {
                cookie: Cookie { name: name.clone(), formatted_at_ms: 0 },
                cookie_version: 1,
                registration: Registration {
                    read_only: read_only.map(str::to_owned),
                    ..registration.clone()
                },
                is_running: !is("down") && !is("unregistered"),
                is_replaced: is("down") && is_occupied(&registration.addresses),
                is_drained: is("drained"),
                awaits_drain: false,
                is_read_only: is("read-only"),
            };
            let record = ReplicaRecord {
                version: MetadataVersion(1),
                missing: is("incomplete").then(MissingEntries::default),
            };
            let named = self.ledgers.iter().filter(|ledger| ledger.bookies().contains(&id));
            let mut bookie = Bookie::new(id, entry, named.map(|it| (it.ledger, record)).collect());
            bookie.unresponsive =
                is("unresponsive").then(|| Refusal::Unknown("timed out".to_owned()));
            bookie.faults.extend(is("faulty").then(|| "the disk hangs".to_owned()));
            bookie.why_unregistered = is("unregistered").then(|| "no leader".to_owned());
            bookie.is_decommissioned = is("decommissioned");
            bookie.awaits_metastore = is("waiting");
            bookie.is_refilling = is("refilling");
            bookie
        };
        Bookies::new(self.bookies.iter().map(build).collect(), RepairSettings::default())
    }

    pub(super) fn open(&self) -> OpenLedgers {
        let bookies = self.bookies();
        let roster = bookies.roster();
        let in_limbo = bookies.iter().filter(|it| it.is_refilling).map(|it| it.id).collect();
        let mut open = OpenLedgers::default();
        for ledger in &self.ledgers {
            let report = if self.abandoned.contains(&ledger.ledger) {
                Report::NotConnected { has_entry: true }
            } else {
                Report::Connected
            };
            open.add(ledger, judge_for_operator(ledger, &roster, |_| Some(report)), &in_limbo);
        }
        open
    }

    pub(super) fn unreadable(&self) -> Unreadable {
        let bookies = self.bookies();
        let mut unreadable = Unreadable::default();
        for ledger in &self.ledgers {
            unreadable.observe(&bookies, &bookies.serving_roster(), ledger);
        }
        unreadable
    }

    pub(super) fn log(&self, name: &str) -> LogMetadata {
        let mut ledgers =
            self.ledgers.iter().filter(|it| it.log.as_deref() == Some(name)).peekable();
        let new = LogMetadata::new(ledgers.peek().unwrap());
        let segment = |(index, ledger): (u64, &LedgerMetadata)| Segment {
            ledger: ledger.ledger,
            first: 10 * index,
            ..*new.last()
        };
        let segments = (0..).zip(ledgers).map(segment).collect();
        LogMetadata { segments, sealed: self.sealed.contains(name), ..new }
    }

    pub(super) fn logs(&self) -> Logs {
        let names: BTreeSet<_> =
            self.ledgers.iter().filter_map(|ledger| ledger.log.as_ref()).collect();
        let mut logs = Logs::default();
        for name in names {
            logs.insert(name.clone(), self.log(name), self.options.get(name).copied(), Vec::new());
        }
        self.ledgers.iter().for_each(|ledger| logs.observe(ledger));
        logs
    }
}

pub(super) fn positional(command: &Command) -> impl Iterator<Item = &str> {
    command.args.iter().filter_map(|argument| match argument {
        Argument::Positional(value) => Some(value.as_str()),
        _ => None,
    })
}

pub(super) fn first(command: &Command) -> &str {
    positional(command).next().unwrap()
}

pub(super) fn option<T: FromStr<Err: Debug>>(command: &Command, key: &str) -> Option<T> {
    command.consume_args().take_key(key).map(|value| value.parse().unwrap())
}

fn rule(command: &Command) -> Rule {
    let replication = option::<String>(command, "quorums").map_or(Replication::DEFAULT, |text| {
        let numbers: Vec<_> = text.split('/').map(|it| it.parse().unwrap()).collect();
        Replication::new(numbers[0], numbers[1], numbers[2]).unwrap()
    });
    let racks = option::<String>(command, "racks").unwrap_or_default();
    let placement = Placement {
        strict_racks: racks == "strict",
        survive_rack_loss: racks == "survive",
        group: option(command, "group"),
    };
    Rule { replication, placement }
}
