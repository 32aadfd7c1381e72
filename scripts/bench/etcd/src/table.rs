//! The table with the figures of both.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::Deserializer;

use crate::Error;
use crate::load::{Figures, Report};

/// The figures of all rounds, by operation and number of clients.
type Rounds = BTreeMap<(String, usize), Vec<Figures>>;

/// Prints the medians of the figures in a directory, and their ratios.
pub(crate) fn print(dir: &Path) -> Result<(), Error> {
    let inkfast = read(dir, "inkfast-")?;
    let etcd = read(dir, "etcd-")?;
    println!("medians; the ratio is inkfast / etcd, of operations per second");
    println!(
        "{:<8}{:>8}{:>12}{:>12}{:>8}{:>26}{:>26}",
        "", "clients", "inkfast/s", "etcd/s", "ratio", "inkfast p50/p99 us", "etcd p50/p99 us"
    );
    for ((operation, clients), figures) in inkfast {
        let key = (operation, clients);
        let other = etcd.get(&key).ok_or_else(|| format!("no figures of etcd for {key:?}"))?;
        let ours = rate(&figures);
        let theirs = rate(other);
        println!(
            "{:<8}{clients:>8}{ours:>12.0}{theirs:>12.0}{:>8.2}{:>26}{:>26}",
            key.0,
            ours / theirs,
            latency(&figures),
            latency(other),
        );
    }
    Ok(())
}

/// Reads the files `PREFIX` N `.json`, where N is the number of clients.
fn read(dir: &Path, prefix: &str) -> Result<Rounds, Error> {
    let mut rounds = Rounds::new();
    for file in fs::read_dir(dir)? {
        let path = file?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        let middle = name.and_then(|name| name.strip_prefix(prefix)?.strip_suffix(".json"));
        let Some(clients) = middle else { continue };
        let clients = clients.parse()?;
        let text = fs::read_to_string(&path)?;
        for report in Deserializer::from_str(&text).into_iter::<Report>() {
            for (operation, figures) in report? {
                rounds.entry((operation, clients)).or_default().push(figures);
            }
        }
    }
    Ok(rounds)
}

fn rate(rounds: &[Figures]) -> f64 {
    median(rounds.iter().map(|round| round.operations_per_second))
}

fn latency(rounds: &[Figures]) -> String {
    let median = |of: fn(&Figures) -> u64| median(rounds.iter().map(|round| of(round) as f64));
    format!("{} / {}", median(|round| round.latency_us.p50), median(|round| round.latency_us.p99))
}

/// Returns the median; of an even number, the upper one of the two in the middle.
fn median(figures: impl Iterator<Item = f64>) -> f64 {
    let mut figures: Vec<_> = figures.collect();
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}
