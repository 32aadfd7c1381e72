//! The page about the first week of a cluster: its commands, as they are.

use tempfile::TempDir;

use crate::harness::Process;

#[test]
fn every_command_of_the_first_week_works() {
    let page = include_str!("../../bookie/docs/first-week.md");
    let blocks = page.split("\n```sh\n").skip(1).map(|rest| rest.split("\n```").next().unwrap());
    let commands = blocks.collect::<Vec<_>>().join("\n");
    // A network of loopback for this process alone, so that the ports of the page are free.
    let [high, low] = [std::process::id() >> 8, std::process::id()].map(|id| id % 250 + 1);
    let commands = (1..=3).fold(commands, |commands, machine| {
        let name = format!("n{machine}");
        let address = format!("127.{high}.{low}.{machine}");
        let words = commands.split_inclusive(|char: char| !char.is_alphanumeric());
        let replace = |word: &str| match word.strip_prefix(&name) {
            Some(end) if end.len() <= 1 && !end.ends_with(char::is_alphanumeric) => {
                format!("{address}{end}")
            }
            _ => word.to_owned(),
        };
        words.map(replace).collect()
    });
    let home = TempDir::new().unwrap();
    let script = format!("{}\n{commands}\n", include_str!("first_week.sh"));
    let mut week = Process::start_by(&script, home.path(), None, &[]);
    let mut output = Vec::new();
    // Each command has the whole timeout.
    while let Some(line) = week.next_line() {
        output.push(String::from_utf8(line).unwrap());
    }
    week.wait().expect_success();
    assert!(output.iter().any(|line| line == "1000\n"), "{output:?}");
}
