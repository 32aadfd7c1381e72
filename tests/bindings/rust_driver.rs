//! The driver in Rust, with which the others have to agree.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::stdin;
use std::ops::Bound;
use std::time::{Duration, UNIX_EPOCH};

use futures::{StreamExt, TryStreamExt};
use inkfast::ledger::{CreateOptions, Entry, EntryId, LedgerReader, LedgerState, LedgerWriter};
use inkfast::{
    Client, Consumer, CursorVersion, Error, Items, Log, LogOptions, LogWriter, Properties, Record,
    Replication, Retention, Start, WriterStatus,
};

type Results = Result<Vec<String>, Error>;

struct State {
    client: Client,
    writers: BTreeMap<String, LogWriter>,
    ledger_writers: BTreeMap<String, LedgerWriter>,
    ledger_readers: BTreeMap<String, LedgerReader>,
    consumers: BTreeMap<String, Consumer>,
    version: CursorVersion,
    properties: Option<Properties>,
}

/// The other tests start this program again, and make this test the driver. Otherwise it does nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn run() {
    if std::env::var_os("INKFAST_DRIVER").is_none() {
        return;
    }
    let archive = inkfast_archive::Archive::from_env().unwrap();
    let client = archive.into_iter().fold(Client::from_env().await.unwrap(), Client::with_archive);
    let mut state = State {
        client,
        writers: BTreeMap::new(),
        ledger_writers: BTreeMap::new(),
        ledger_readers: BTreeMap::new(),
        consumers: BTreeMap::new(),
        version: CursorVersion::UNSET,
        properties: None,
    };
    println!();
    for line in stdin().lines().map(Result::unwrap) {
        match state.execute(&line.split(' ').collect::<Vec<_>>()).await {
            Ok(results) => println!("{}", [vec!["ok".to_owned()], results].concat().join(" ")),
            Err(Error::Trimmed { first, .. }) => println!("error ended 3 {first}"),
            // The other languages have one code for a closed client and a closed writer.
            Err(Error::RuntimeEnded { .. }) => println!("error ended 19"),
            Err(error) => println!("error {} {}", snake_case(error.kind()), error.code()),
        }
    }
}

impl State {
    async fn execute(&mut self, words: &[&str]) -> Results {
        match *words {
            ["create_ledger", name, ref options @ ..] => {
                let writer = self.client.create_ledger(create_options(options)?).await?;
                let id = writer.id();
                self.ledger_writers.insert(name.to_owned(), writer);
                one(id)
            }
            ["open_ledger", name, id] => {
                let reader = self.client.open_ledger(id.parse()?).await?;
                self.add_ledger_reader(name, reader)
            }
            ["recover_ledger", name, id] => {
                let reader = self.client.recover_ledger(id.parse()?).await?;
                self.add_ledger_reader(name, reader)
            }
            ["delete_ledger", id] => self.client.delete_ledger(id.parse()?).await.map(none),
            ["ledgers", namespace] => {
                let ledgers = self.client.list_ledgers(Some(namespace).filter(|name| *name != "-"));
                ledgers.map_ok(|metadata| metadata.ledger.to_string()).try_collect().await
            }
            ["abort", name] => {
                self.ledger_writers.remove(name);
                self.writers.remove(name);
                Ok(Vec::new())
            }
            [command, name, ref rest @ ..] if self.ledger_writers.contains_key(name) => {
                on_ledger_writer(&self.ledger_writers[name], command, rest).await
            }
            [command, name, ref rest @ ..] if self.ledger_readers.contains_key(name) => {
                on_ledger_reader(&self.ledger_readers[name], command, rest).await
            }
            _ => self.execute_for_logs(words).await,
        }
    }

    fn add_ledger_reader(&mut self, name: &str, reader: LedgerReader) -> Results {
        let state = match reader.metadata().state {
            LedgerState::Open => "open - -".to_owned(),
            LedgerState::InRecovery => "in_recovery - -".to_owned(),
            LedgerState::Closed { last, length } => format!("closed {} {length}", or_dash(last)),
        };
        self.ledger_readers.insert(name.to_owned(), reader);
        one(state)
    }

    async fn execute_for_logs(&mut self, words: &[&str]) -> Results {
        let log = |name| self.client.log(name);
        match *words {
            ["take", writer, name, ref options @ ..] => {
                let mut take_over = log_options(options)?
                    .into_iter()
                    .fold(log(name), Log::with_options)
                    .take_over();
                if let Some(after) = option(options, "after") {
                    take_over = take_over.after(self.writers.get(after).map(LogWriter::epoch));
                }
                if let Some(text) = option(options, "announce") {
                    take_over = take_over.announce(text.to_owned());
                }
                if option(options, "only_existing").is_some() {
                    take_over = take_over.only_existing();
                }
                self.add_writer(writer, take_over.await?)
            }
            ["campaign", writer, name, text, ref options @ ..] => {
                let mut campaign = log(name).campaign(text.to_owned());
                if option(options, "only_existing").is_some() {
                    campaign = campaign.only_existing();
                }
                self.add_writer(writer, campaign.await?)
            }
            ["outcome", name, writer, position] => one(snake_case(
                log(name).outcome(self.writers[writer].epoch(), number(position)).await?,
            )),
            ["logs"] => self.client.list_logs().await,
            ["disconnect"] => {
                self.client.close().await;
                Ok(Vec::new())
            }
            ["cursor_get", name, cursor] => {
                let (position, version) = log(name).cursor(cursor).get().await?;
                self.version = version;
                one(position)
            }
            ["cursor_set", name, cursor, position] => {
                log(name).cursor(cursor).set(number(position), self.version).await.map(none)
            }
            ["consumer", consumer, name, cursor, start] => {
                let opened = log(name)
                    .consumer(cursor, if start == "end" { Start::End } else { Start::Beginning })
                    .await?;
                let position = opened.position();
                self.consumers.insert(consumer.to_owned(), opened);
                one(position)
            }
            [command @ ("next" | "commit" | "commit_at" | "seek" | "lag"), consumer, ..] => {
                let consumer = self.consumers.get_mut(consumer).unwrap();
                match command {
                    "next" => one(or_dash(consumer.next().await.transpose()?.as_ref().map(show))),
                    "commit" => consumer.commit().await.map(none),
                    "commit_at" => consumer.commit_at(number(words[2])).await.map(none),
                    "lag" => one(consumer.lag().await?),
                    _ => {
                        consumer.seek(number(words[2]));
                        Ok(Vec::new())
                    }
                }
            }
            ["properties", name] => self.read_properties(&log(name)).await,
            ["set_property", name, key, value] => self.set_property(&log(name), key, value).await,
            [command, name, ref rest @ ..] => match self.writers.get(name) {
                Some(writer) => on_writer(writer, command, rest).await,
                None => on_log(&log(name), command, rest).await,
            },
            _ => panic!("{words:?}"),
        }
    }

    async fn read_properties(&mut self, log: &Log) -> Results {
        let values = &self.properties.insert(log.properties().await?).values;
        Ok(values.iter().map(|(name, value)| format!("{name}:{}", text(value))).collect())
    }

    async fn set_property(&self, log: &Log, name: &str, value: &str) -> Results {
        let mut properties = self.properties.clone().unwrap();
        properties.values.insert(name.to_owned(), value.to_owned().into());
        log.set_properties(&mut properties).await.map(none)
    }

    fn add_writer(&mut self, name: &str, writer: LogWriter) -> Results {
        let next = writer.status().end;
        self.writers.insert(name.to_owned(), writer);
        one(next)
    }
}

async fn on_ledger_writer(writer: &LedgerWriter, command: &str, rest: &[&str]) -> Results {
    let append = async |payload: Vec<u8>| writer.append(payload).await?.await;
    match (command, rest) {
        ("append", [text]) => one(append(text.as_bytes().to_vec()).await?),
        ("attempt", [text]) => attempted(append(text.as_bytes().to_vec()).await),
        ("large", [bytes]) => one(append(vec![0; bytes.parse().unwrap()]).await?),
        ("burst", [prefix, count]) => {
            let mut appends = Vec::new();
            for index in 0..number(count) {
                let Ok(append) = writer.append(format!("{prefix}{index}")).await else { break };
                appends.push(append);
            }
            let mut results = Vec::new();
            for append in appends {
                let entry = append.entry();
                let code = append.await.map_or_else(|error| error.code(), |_| 0);
                results.push(format!("{entry}:{code}"));
            }
            Ok(results)
        }
        ("replay", [from, to]) => {
            writer.read(entry_range(from, to)).map_ok(show_entry).try_collect().await
        }
        ("length", []) => one(writer.length()),
        ("flush", []) => one(EntryId::after(writer.flush().await?)),
        ("close", []) => one(EntryId::after(writer.flush_and_close().await?)),
        ("closed", []) => Err(writer.closed().await),
        ("status", []) => show_status(writer.is_closed(), &writer.status()),
        _ => panic!("{command} {rest:?}"),
    }
}

async fn on_ledger_reader(reader: &LedgerReader, command: &str, rest: &[&str]) -> Results {
    match (command, rest) {
        ("metadata", []) => {
            let metadata = reader.metadata();
            let replication = metadata.replication;
            let mut results = vec![
                metadata.ledger.to_string(),
                metadata.namespace,
                replication.ensemble().to_string(),
                replication.write_quorum().to_string(),
                replication.ack_quorum().to_string(),
            ];
            for fragment in metadata.fragments {
                results.push(format!("{}/{}", fragment.first, fragment.ensemble.len()));
            }
            for (key, value) in metadata.custom {
                results.push(format!("{key}:{}", text(&value)));
            }
            Ok(results)
        }
        ("last_confirmed", []) => one(or_dash(reader.last_add_confirmed().await?)),
        ("entries", [from, to]) => {
            reader.read(entry_range(from, to)).map_ok(show_entry).try_collect().await
        }
        ("count", []) => count(reader.read(..)).await,
        ("follow", [from, count]) => {
            let entries = reader.tail(EntryId::new(number(from))).take(count.parse().unwrap());
            entries.map_ok(show_entry).try_collect().await
        }
        _ => panic!("{command} {rest:?}"),
    }
}

async fn on_writer(writer: &LogWriter, command: &str, rest: &[&str]) -> Results {
    match (command, rest) {
        ("epoch", []) => one(writer.epoch()),
        ("append", [text]) => one(writer.append((*text).to_owned()).await?.await?),
        ("attempt", [text]) => {
            attempted(async { writer.append((*text).to_owned()).await?.await }.await)
        }
        ("large", [bytes]) => one(writer.append(vec![0; bytes.parse().unwrap()]).await?.await?),
        ("commands", texts) => {
            let encode = |text: &&str| {
                [&[b'\n', u8::try_from(text.len()).unwrap()], text.as_bytes()].concat()
            };
            one(writer.append(texts.iter().flat_map(encode).collect::<Vec<_>>()).await?.await?)
        }
        ("burst", [prefix, count]) => {
            let (mut appends, mut results) = (Vec::new(), Vec::new());
            for index in 0..number(count) {
                let Ok(append) = writer.append(format!("{prefix}{index}")).await else { break };
                appends.push(append);
            }
            for append in appends {
                results.push(format!(
                    "{}:{}",
                    append.position(),
                    append.await.map_or_else(|it| it.code(), |_| 0)
                ));
            }
            Ok(results)
        }
        ("replay", [from, to]) => {
            writer.read(number(from)..number(to)).map_ok(|it| show(&it)).try_collect().await
        }
        ("flush", []) => one(writer.flush().await?),
        ("linearize", []) => one(writer.ensure_linearizable().await?),
        ("close", []) => one(writer.close().await?),
        ("finish", []) => one(writer.seal().await?),
        ("closed", []) => Err(writer.closed().await),
        ("status", []) => show_status(writer.is_closed(), &writer.status()),
        _ => panic!("{command} {rest:?}"),
    }
}

async fn on_log(log: &Log, command: &str, rest: &[&str]) -> Results {
    match (command, rest) {
        ("read", [from, to]) => {
            let from = from.parse::<u64>().map_or(Bound::Unbounded, Bound::Included);
            let to = to.parse::<u64>().map_or(Bound::Unbounded, Bound::Excluded);
            log.read((from, to)).map_ok(|record| show(&record)).try_collect().await
        }
        ("tail", [from, count]) => {
            log.tail(number(from))
                .take(count.parse().unwrap())
                .map_ok(|it| show(&it))
                .try_collect()
                .await
        }
        ("unpack", [position]) => {
            let record = log.read(number(position)..).next().await.unwrap()?;
            Ok(record.commands()?.iter().map(|command| text(command)).collect())
        }
        ("leader", []) => {
            let leader = log.leaders().next().await.unwrap()?;
            one(format!(
                "{} {}",
                u8::from(leader.epoch.is_some()),
                or_dash(leader.announcement.as_deref().map(text))
            ))
        }
        ("info", []) => {
            let info = log.info().await?;
            let [is_open, is_sealed] = [info.is_open, info.is_sealed].map(u8::from);
            let announcement = or_dash(info.announcement.as_deref().map(text));
            one(format!(
                "{} {} {} {} {is_open} {is_sealed} {announcement}",
                info.first, info.end, info.segments, info.bytes
            ))
        }
        ("last", []) => one(or_dash(log.last().await?.as_ref().map(show))),
        ("count", []) => {
            let mut results = count(log.read(..)).await?;
            results.push(u8::from(log.info().await?.may_be_incomplete).to_string());
            Ok(results)
        }
        ("first", []) => one(log.first().await?),
        ("end", []) => one(log.end().await?),
        ("seal", []) => one(log.seal().await?),
        ("position_at", [time]) => {
            one(log.position_at(UNIX_EPOCH + Duration::from_millis(number(time))).await?)
        }
        ("position_near", [position, micros]) => {
            let time = log.read(number(position)..).next().await.unwrap()?.time;
            one(log.position_at(time + Duration::from_micros(number(micros))).await?)
        }
        ("trim_older", [time]) => {
            one(log.trim_older(UNIX_EPOCH + Duration::from_millis(number(time))).await?)
        }
        ("roll", []) => one(log.roll().await?),
        ("trim_forced", [position]) => one(log.trim_forced(number(position)).await?),
        ("trim_consumed", [position]) => one(log.trim_consumed(number(position)).await?),
        ("trim", [position]) => one(log.trim(number(position)).await?),
        ("created", []) => log.created().await.map(none),
        ("delete", []) => log.delete().await.map(none),
        ("cursors", []) => {
            Ok(log.cursors().await?.iter().map(|(name, at)| format!("{name}:{at}")).collect())
        }
        ("cursor_delete", [cursor]) => log.cursor(cursor).delete().await.map(none),
        _ => on_settings(log, command, rest).await,
    }
}

async fn on_settings(log: &Log, command: &str, rest: &[&str]) -> Results {
    match (command, rest) {
        ("set_options", options) => {
            log.set_options(log_options(options)?.unwrap_or_default()).await.map(none)
        }
        ("options", []) => {
            let LogOptions { replication: it, strict_racks, segment_bytes, segment_age, .. } =
                log.options().await?;
            let (strict_racks, age) = (u8::from(strict_racks), segment_age.as_millis());
            one(format!(
                "{} {} {} {strict_racks} {segment_bytes} {age}",
                it.ensemble(),
                it.write_quorum(),
                it.ack_quorum()
            ))
        }
        ("retain", [age, bytes]) => {
            let mut retention = Retention::default();
            (retention.age, retention.bytes) =
                (age.parse().ok().map(Duration::from_millis), bytes.parse().ok());
            log.set_retention(retention).await.map(none)
        }
        ("retention", []) => {
            let Retention { age, bytes, ignores_cursors, .. } = log.retention().await?;
            one(format!(
                "{} {} {}",
                or_dash(age.map(|age| age.as_millis())),
                or_dash(bytes),
                u8::from(ignores_cursors)
            ))
        }
        _ => panic!("{command} {rest:?}"),
    }
}

async fn count<T>(items: Items<T>) -> Results {
    let mut items = items.allow_incomplete();
    let count = items.by_ref().try_collect::<Vec<_>>().await?.len();
    one(format!("{count} {}", u8::from(items.may_be_incomplete())))
}

fn create_options(options: &[&str]) -> Result<CreateOptions, Error> {
    let size = |name, default| option(options, name).map_or(default, |size| size.parse().unwrap());
    let replication =
        Replication::new(size("ensemble", 3), size("write_quorum", 3), size("ack_quorum", 2))?;
    let custom =
        options.iter().filter_map(|option| option.strip_prefix("custom.")?.split_once('='));
    let custom = custom.map(|(key, value)| (key.to_owned(), value.to_owned().into()));
    Ok(CreateOptions::default()
        .with_replication(replication)
        .with_namespace(option(options, "namespace").unwrap_or("default"))
        .with_custom_metadata(custom.collect()))
}

fn entry_range(from: &str, to: &str) -> (Bound<EntryId>, Bound<EntryId>) {
    let entry = |word: &str| word.parse().map(EntryId::new);
    (
        entry(from).map_or(Bound::Unbounded, Bound::Included),
        entry(to).map_or(Bound::Unbounded, Bound::Excluded),
    )
}

fn log_options(options: &[&str]) -> Result<Option<LogOptions>, Error> {
    let given = ["ensemble", "ack_quorum", "segment_bytes"]
        .map(|name| option(options, name).map(|it| it.parse().unwrap()));
    let mut options = LogOptions::default();
    if given[..2] != [None; 2] {
        let replication = Replication::new(given[0].unwrap_or(3), 3, given[1].unwrap_or(2));
        options = options.with_replication(replication.map_err(Error::Invalid)?);
    }
    if let Some(bytes) = given[2] {
        options = options.with_segment_bytes(bytes as u64);
    }
    Ok((given != [None; 3]).then_some(options))
}

fn option<'a>(options: &[&'a str], name: &str) -> Option<&'a str> {
    options.iter().find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
}

fn number(word: &str) -> u64 {
    word.parse().unwrap()
}

fn one(result: impl Display) -> Results {
    Ok(vec![result.to_string()])
}

fn none<T>(_: T) -> Vec<String> {
    Vec::new()
}

fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn show(record: &Record) -> String {
    format!("{}:{}", record.position, text(&record.bytes))
}

fn show_entry(entry: Entry) -> String {
    format!("{}:{}", entry.id(), text(&entry.payload()))
}

fn show_status(is_closed: bool, status: &WriterStatus) -> Results {
    one(format!("{} {} {}", u8::from(is_closed), status.end, status.unconfirmed_records))
}

fn attempted<T>(append: Result<T, Error>) -> Results {
    match append {
        Ok(_) => one("0 1"),
        Err(error) => one(format!("{} {}", error.code(), u8::from(error.may_have_happened()))),
    }
}

fn snake_case(value: impl std::fmt::Debug) -> String {
    let split =
        |letter: char| [letter.is_uppercase().then_some('_'), Some(letter.to_ascii_lowercase())];
    format!("{value:?}").chars().flat_map(split).flatten().skip(1).collect()
}
