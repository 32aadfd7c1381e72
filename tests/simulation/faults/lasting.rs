//! Faults of the network that nobody repairs. The processes have to cope with them.

use std::time::Duration;

use fastrand::Rng;

use crate::cluster::{Cluster, Shape};

const LIMITED_LINK: &str = "limited link";
const SWAPPED_ADDRESSES: &str = "swapped addresses";
const DROPPED_FLOWS: &str = "dropped flows";
/// The names of all kinds.
pub(crate) const KINDS: [&str; 3] = [LIMITED_LINK, SWAPPED_ADDRESSES, DROPPED_FLOWS];

/// The rates of limited links. The lowest is the least that the manual requires.
const MEGABITS_PER_SECOND: [u64; 4] = [5, 5, 20, 50];
/// The longest time for which DNS is wrong.
const DNS_DELAY_MAX: Duration = Duration::from_secs(10);

/// A fault that lasts until the end of the run.
#[derive(Debug)]
pub(crate) enum LastingFault {
    /// The links of these machines get a limited rate.
    LimitedLink { machines: Vec<usize>, bytes_per_second: u64 },
    /// These servers are killed, and each returns at the IP address of the next. DNS follows after a delay.
    SwappedAddresses { servers: Vec<usize>, dns: WrongDns, dns_delay: Duration },
    /// The current flows of these links are dropped. Each link leads from a sender to a receiver.
    DroppedFlows { links: Vec<(usize, usize)> },
}

/// What DNS says about a server until it has the new address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WrongDns {
    OldAddress,
    NoAddress,
}

/// Returns one fault of each kind, in a random order.
pub(crate) fn plan(random: &mut Rng, shape: &Shape) -> Vec<LastingFault> {
    let mut faults = vec![
        limited_link(random, shape),
        swapped_addresses(random, shape),
        dropped_flows(random, shape),
    ];
    random.shuffle(&mut faults);
    faults
}

impl LastingFault {
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::LimitedLink { .. } => LIMITED_LINK,
            Self::SwappedAddresses { .. } => SWAPPED_ADDRESSES,
            Self::DroppedFlows { .. } => DROPPED_FLOWS,
        }
    }

    /// Injects the fault, and runs the cluster until the fault is stable.
    pub(crate) fn inject(&self, cluster: &mut Cluster) {
        match self {
            Self::LimitedLink { machines, bytes_per_second } => {
                for machine in machines {
                    cluster.limit_link(*machine, Some(*bytes_per_second));
                }
            }
            Self::SwappedAddresses { servers, dns, dns_delay } => {
                for server in servers {
                    cluster.kill(*server, None);
                    if *dns == WrongDns::NoAddress {
                        cluster.remove_dns_record(*server);
                    }
                }
                cluster.rotate_addresses(servers);
                for server in servers {
                    cluster.start(*server);
                }
                cluster.run_for(*dns_delay);
                for server in servers {
                    cluster.update_dns_record(*server);
                }
            }
            Self::DroppedFlows { links } => {
                for (from, to) in links {
                    cluster.drop_flows(*from, *to);
                }
            }
        }
    }
}

/// Limits a client, and on average one in four servers.
fn limited_link(random: &mut Rng, shape: &Shape) -> LastingFault {
    let mut machines: Vec<_> = shape.servers().filter(|_| random.u8(..4) == 0).collect();
    machines.push(random.usize(shape.clients()));
    let megabits = random.choice(MEGABITS_PER_SECOND).unwrap();
    LastingFault::LimitedLink { machines, bytes_per_second: megabits * 1_000_000 / 8 }
}

/// Moves at least two members, bookies, or servers of either role.
fn swapped_addresses(random: &mut Rng, shape: &Shape) -> LastingFault {
    let candidates = random.choice([0..shape.metastores, shape.bookies(), shape.servers()]);
    let mut servers: Vec<_> = candidates.unwrap().collect();
    random.shuffle(&mut servers);
    servers.truncate(random.usize(2..=servers.len()));
    let dns = if random.bool() { WrongDns::OldAddress } else { WrongDns::NoAddress };
    LastingFault::SwappedAddresses { servers, dns, dns_delay: DNS_DELAY_MAX.mul_f64(random.f64()) }
}

/// Drops flows between one machine and most others, in one direction or in both.
fn dropped_flows(random: &mut Rng, shape: &Shape) -> LastingFault {
    let machine = random.usize(shape.all());
    let mut links = Vec::new();
    for other in shape.all().filter(|other| *other != machine) {
        for link in [(machine, other), (other, machine)] {
            if random.bool() {
                links.push(link);
            }
        }
    }
    LastingFault::DroppedFlows { links }
}
