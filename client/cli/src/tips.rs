//! Tips for a refused command line, where the parser's own tip would miss the cause.

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::commands::Arguments;
use crate::times::{advice_on_split_time, parse_time};

/// Each subcommand of `log` and `ledger`, with the words that are often tried for it.
const SYNONYMS: [(&str, &[&str]); 6] = [
    ("write", &["create", "append", "add", "put", "produce"]),
    ("read", &["cat", "get", "consume"]),
    ("tail", &["follow", "watch"]),
    ("show", &["describe", "info", "metadata"]),
    ("list", &["ls"]),
    ("delete", &["rm", "remove", "drop"]),
];

const END_OF_LOG_READ: &str = "`inkfast log read` ends at a position (`--to M`) or after a number of records \
                               (`--limit N`); only `inkfast archive read` ends at a time (`--until`)";

/// Replaces the parser's suggestion, which is based on spelling: for `log create`, it would be `read`.
pub(crate) fn suggest(mut error: clap::Error, arguments: &[String]) -> clap::Error {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    // The usage line, such as `inkfast log <COMMAND>`, shows under which command a word was typed.
    let usage = context(ContextKind::Usage);
    let argument = context(ContextKind::InvalidArg);
    let value = context(ContextKind::InvalidValue);
    let tip = match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let typed = context(ContextKind::InvalidSubcommand);
            for_subcommand(&typed, &usage).or_else(|| for_misplaced_command(&typed, &usage))
        }
        ErrorKind::UnknownArgument => for_argument(&argument, &usage)
            .or_else(|| for_option_of_daemon(&argument, &usage))
            .or_else(|| for_negative_age(&argument, arguments))
            .or_else(|| advice_on_split_time(arguments)),
        ErrorKind::ValueValidation => for_time_as_position(&argument, &value, arguments)
            .or_else(|| for_negative_age(&value, arguments))
            .or_else(|| advice_on_split_time(arguments)),
        _ => None,
    };
    let Some(tip) = tip else { return error };

    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

/// Returns a tip if another tool has this name for a subcommand.
fn for_subcommand(typed: &str, usage: &str) -> Option<String> {
    let parent = usage.split_whitespace().find(|word| matches!(*word, "log" | "ledger"))?;
    let (subcommand, _) = SYNONYMS.iter().find(|(_, synonyms)| synonyms.contains(&typed))?;

    let mut tip = format!("use `inkfast {parent} {subcommand}`");
    if *subcommand == "write" {
        tip += &format!(", which creates the {parent} and appends standard input");
    }
    Some(tip)
}

/// Returns a tip for a command that exists under another parent, such as `inkfast recover` or `inkfast bookie start`.
fn for_misplaced_command(typed: &str, usage: &str) -> Option<String> {
    match (parent_command(usage), typed) {
        (None, "recover") => Some(
            "use `inkfast ledger recover ID` for the ledger of a crashed writer, or `inkfast metastore recover` for a \
             lost metastore"
                .to_owned(),
        ),
        (None, "write" | "read" | "tail" | "show" | "list" | "delete") => {
            Some(format!("use `inkfast ledger {typed}` or `inkfast log {typed}`"))
        }
        (Some("ledger"), "close" | "fence") => Some("use `inkfast ledger recover ID`, which fences and closes".to_owned()),
        (Some("bookie"), "recover") => Some(
            "the cluster repairs the replicas of a lost bookie automatically: see `inkfast status`, and `inkfast bookie \
             decommission` if it will not return"
                .to_owned(),
        ),
        (Some("metastore"), "restore" | "rebuild") => Some(
            "use `inkfast metastore recover`, with --accept-loss if no bookie is left".to_owned(),
        ),
        (None, "cluster") => Some("use `inkfast start cluster`".to_owned()),
        (Some(daemon @ ("bookie" | "metastore")), "start" | "run") => Some(advise_start(daemon)),
        _ => None,
    }
}

/// Returns a tip for an option of a daemon without the word `start`, as in `inkfast bookie --dir b1`.
fn for_option_of_daemon(typed: &str, usage: &str) -> Option<String> {
    // Under a subcommand, as in `inkfast bookie list --dir b1`, the user does not want to start a daemon.
    if !usage.contains("<COMMAND>") {
        return None;
    }
    let daemon = parent_command(usage)?;
    let root = Arguments::command();
    let mut options = root.find_subcommand("start")?.find_subcommand(daemon)?.get_arguments();
    let name = typed.strip_prefix("--")?;
    options.find(|option| option.get_long() == Some(name))?;
    Some(advise_start(daemon))
}

fn advise_start(daemon: &str) -> String {
    format!("to run the daemon, use `inkfast start {daemon}`")
}

/// Returns the first command of a usage line: `bookie` for `Usage: inkfast bookie [OPTIONS] <COMMAND>`.
fn parent_command(usage: &str) -> Option<&str> {
    let word = usage.split_whitespace().nth(2)?;
    word.starts_with(char::is_alphabetic).then_some(word)
}

/// Returns a tip for an argument that `tail`, `ls` or `inkfast archive` would accept.
fn for_argument(typed: &str, usage: &str) -> Option<String> {
    let is_tail = usage.contains(" log tail ");
    let is_read = usage.contains(" log read ");
    let is_ledger_tail = usage.contains(" ledger tail ");
    let tip = if is_tail && matches!(typed, "-n" | "--lines") {
        "use `--last N` to start with the last N records"
    } else if is_ledger_tail && matches!(typed, "-n" | "--lines") {
        "use `--last N` to start with the last N entries"
    } else if is_tail && matches!(typed, "-f" | "--follow") {
        "`inkfast log tail` always follows the log, so omit this option"
    } else if (is_read || is_tail) && matches!(typed, "--until" | "--before") {
        END_OF_LOG_READ
    } else if usage.contains(" log list ") && !typed.starts_with('-') {
        "to list only some logs, use `--matching` with a pattern in quotes, such as 'orders-*'"
    } else {
        return None;
    };
    Some(tip.to_owned())
}

/// Returns a tip for an age such as `-2h`. The parser takes that for short options, and refuses only the `-2`.
fn for_negative_age(refused: &str, arguments: &[String]) -> Option<String> {
    let mut words = arguments.iter().flat_map(|argument| argument.split('='));
    let age = words.find(|word| word.starts_with(refused))?.strip_prefix('-')?;
    parse_time(age).ok()?;
    Some(format!("an age or a duration has no minus sign: use {age:?}"))
}

/// Returns a tip if an option that takes a position, such as `--from <N>`, was given a time.
fn for_time_as_position(option: &str, value: &str, arguments: &[String]) -> Option<String> {
    parse_time(value).ok()?;
    let (option, _) = option.split_once(' ')?;
    // An error about a value has no usage line, so the command is looked up in the arguments.
    let command =
        arguments.windows(2).find(|words| matches!(&*words[1], "read" | "tail" | "restore"))?;
    let advice = match (command[0].as_str(), option) {
        ("log" | "archive", "--from") => "use `--since`",
        ("archive", "--to" | "--before") => "use `--until`",
        ("log", "--to") => END_OF_LOG_READ,
        _ => return None,
    };
    Some(format!("`{option}` takes a position, not a time: {advice}"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::Arguments;

    fn refusal(line: &str) -> String {
        let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let error = Arguments::try_parse_from(&arguments).err().unwrap();
        super::suggest(error, &arguments).to_string()
    }

    #[test]
    fn the_tip_for_an_unexpected_argument_names_the_cause() {
        for (line, tip) in [
            ("tail orders -n 3", "`--last N`"),
            ("tail -f orders", "always follows"),
            ("read orders --since -2h", "no minus sign: use \"2h\""),
            ("read orders --since=-2h", "no minus sign: use \"2h\""),
            ("trim orders --before -30m", "no minus sign: use \"30m\""),
            ("read orders --until 2h ago", "`--to M`"),
            ("list orders-*", "`--matching`"),
            ("read orders --since 2h ago", "quotes: \"2h ago\""),
            ("read --since=2h ago orders", "quotes: \"2h ago\""),
            ("read orders --since 2 hours ago", "needs quotes: \"2 hours ago\""),
            ("trim orders --before 2026-12-30 21:55 -0800", "quotes: \"2026-12-30 21:55 -0800\""),
        ] {
            let text = refusal(&format!("inkfast log {line}"));
            assert!(text.contains(tip) && !text.contains("'-- "), "{line}: {text}");
        }
        assert!(!refusal("inkfast log read orders --since 2h refunds").contains("quotes"));
    }

    #[test]
    fn the_commands_of_other_tools_get_their_counterparts() {
        for (line, tip) in [
            ("ledger fence 7", "`inkfast ledger recover ID`"),
            ("ledger metadata 7", "`inkfast ledger show`"),
            ("ledger tail 7 -n 3", "`--last N`"),
            ("bookie recover n1", "automatically"),
        ] {
            let text = refusal(&format!("inkfast {line}"));
            assert!(text.contains(tip), "{line}: {text}");
        }
    }

    #[test]
    fn a_time_in_place_of_a_position_gets_the_option_for_times() {
        for (line, tip) in [
            ("log read orders --from 2h", "use `--since`"),
            ("log tail orders --from=2026-12-30", "use `--since`"),
            ("log read orders --to 2h", "`inkfast archive read`"),
            ("archive read bucket orders --to 2h", "use `--until`"),
            ("archive restore bucket orders --before 2h ago", "use `--until`"),
        ] {
            let text = refusal(&format!("inkfast {line}"));
            assert!(text.contains("not a time") && text.contains(tip), "{line}: {text}");
        }
        for line in ["inkfast ledger read 7 --from 2h", "inkfast log read orders --from x"] {
            assert!(!refusal(line).contains("--since"), "{line}");
        }
    }

    #[test]
    fn a_command_without_its_parent_gets_the_whole_command() {
        for (line, tip) in [
            ("recover 1", "`inkfast ledger recover ID`"),
            ("--config client.toml recover 1", "`inkfast ledger recover ID`"),
            ("tail 1", "`inkfast ledger tail` or `inkfast log tail`"),
            ("bookie --dir b1", "`inkfast start bookie`"),
            ("bookie --listen=127.0.0.1:0", "`inkfast start bookie`"),
            ("bookie start", "`inkfast start bookie`"),
            ("metastore --dir m1", "`inkfast start metastore`"),
        ] {
            let text = refusal(&format!("inkfast {line}"));
            assert!(text.contains(tip) && !text.contains("'archive'"), "{line}: {text}");
        }
        for line in
            ["inkfast bookie list --dir b1", "inkfast bookie --force", "inkfast log --dir b1"]
        {
            assert!(!refusal(line).contains("inkfast start"), "{line}");
        }
    }

    #[test]
    fn a_synonym_gets_the_name_of_the_subcommand() {
        for line in ["inkfast log create orders", "inkfast --log json log append orders"] {
            let text = refusal(line);
            assert!(text.contains("`inkfast log write`") && !text.contains("'read'"), "{text}");
        }
        assert!(refusal("inkfast ledger rm 7").contains("`inkfast ledger delete`"));
        assert!(!refusal("inkfast bookie add").contains("write"));
        assert!(refusal("inkfast log raed").contains("'read'"));
    }
}
